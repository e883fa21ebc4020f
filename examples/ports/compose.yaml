# Ways to publish a port: through the gateway, which balances and loses no request, or by the kernel of the replica's node.
#
#   holdfast up -f examples/ports/compose.yaml
#   curl localhost:18015; curl localhost:18016; holdfast ps      # the port that was chosen for 8080
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: ports
services:
  web:
    x-holdfast: {go: ../hello}
    ports:
      - "127.0.0.1:18015:8080"   # on one address
      - {target: 8080, published: "18016", mode: host}
      - {target: 8080, app_protocol: http}   # a free port, and single requests are balanced
