# Rolling updates: one replica at a time, start-first, each monitored for three seconds. A failed release is rolled
# back automatically.
#
#   holdfast up -f examples/rollout/compose.yaml
#   VERSION=2 holdfast up -f examples/rollout/compose.yaml       # curl localhost:18014 keeps working
#   READY_AFTER=1h holdfast up -f examples/rollout/compose.yaml  # never ready: rolled back after its deadline
#   holdfast service history -p rollout web
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: rollout
services:
  web:
    x-holdfast:
      go: ../hello
      health:
        readiness: {http: {port: 8080, path: /healthz}, start_period: 0s, interval: 1s, retries: 5}
    environment:
      VERSION: ${VERSION:-1}
      READY_AFTER: ${READY_AFTER:-0s}
    ports: ["18014:8080"]
    stop_grace_period: 10s
    deploy:
      replicas: 4
      update_config: {order: start-first, parallelism: 1, monitor: 3s, failure_action: rollback}
      rollback_config: {parallelism: 2}
