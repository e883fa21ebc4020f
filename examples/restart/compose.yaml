# Restart policies. Servers are kept running; a one-shot that succeeded is not restarted.
#
#   holdfast up -f examples/restart/compose.yaml
#   curl localhost:18017/crash                  # replaced at once
#   holdfast ps                                 # broken backs off, then gives up
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: restart
services:
  web:
    x-holdfast: {go: ../hello}
    ports: ["18017:8080"]
  once:
    x-holdfast: {go: ../hello}
    command: [say, done]
    restart: on-failure
  broken:
    x-holdfast: {go: ../hello}
    command: [fail]
    deploy:
      restart_policy: {condition: on-failure, delay: 200ms, max_attempts: 3}
