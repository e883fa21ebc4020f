# Published ports: ingress mode is load-balanced by the gateway; host mode is forwarded by the kernel on the replica's node.
#
#   holdfast up -f examples/ports/compose.yaml
#   curl localhost:18015; curl localhost:18016; holdfast ps      # ps shows the port chosen for 8080
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: ports
services:
  web:
    x-holdfast: {go: ../hello}
    ports:
      - "127.0.0.1:18015:8080"   # on one address
      - {target: 8080, published: "18016", mode: host}
      - {target: 8080, app_protocol: http}   # any free port, balanced per request
