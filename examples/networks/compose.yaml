# Network isolation: `web` reaches `api` and `api` reaches `db`, but `web` cannot reach `db`. `db` has no
# internet access.
#
#   holdfast up -f examples/networks/compose.yaml
#   curl localhost:18011/peer                   # web → api
#   holdfast exec -p networks web /hello check http://db:8080/    # no such host
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: networks
services:
  web:
    x-holdfast: {go: ../hello}
    environment: {PEER: "http://backend:8080/peer"}
    ports: ["18011:8080"]
    networks: [front]
  api:
    x-holdfast: {go: ../hello}
    environment: {PEER: "http://db:8080/"}
    networks:
      front: {aliases: [backend]}
      back:
    extra_hosts: ["node=host-gateway"]
  db:
    x-holdfast: {go: ../hello}
    environment: {GREETING: data}
    networks:
      back: {ipv4_address: 10.77.0.10}
networks:
  front:
  back:
    internal: true
    ipam: {config: [{subnet: 10.77.0.0/24}]}
