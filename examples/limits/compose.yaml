# Resource limits. A replica that exceeds its memory limit is killed and replaced; `holdfast ps` shows the reason.
#
#   holdfast up -f examples/limits/compose.yaml
#   curl localhost:18012/eat?mb=32              # fine
#   curl localhost:18012/eat?mb=128             # out of memory
#   holdfast top
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: limits
services:
  web:
    x-holdfast: {go: ../hello}
    ports: ["18012:8080"]
    deploy:
      resources:
        limits: {cpus: "0.5", memory: 64M, pids: 64}
        reservations: {memory: 16M}
    ulimits: {nofile: 1024}
    logging:
      options: {max-size: 1m, max-file: "2"}
