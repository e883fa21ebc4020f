# Lifecycle hooks: pre_start runs before the first start, in its own container. post_start runs after each start.
# pre_stop runs before the stop signal, after the gateways have drained the replica.
#
#   holdfast up -f examples/hooks/compose.yaml
#   curl localhost:18013/files                  # what the hooks wrote
#   holdfast restart -p hooks web && curl localhost:18013/files
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: hooks
services:
  web:
    x-holdfast: {go: ../hello}
    user: "0"
    environment: {SHOW: /data/log}
    ports: ["18013:8080"]
    volumes: ["log:/data"]
    pre_start:
      - command: [/hello, append, /data/log, prepared]
    post_start:
      - command: [/hello, append, /data/log, started]
    pre_stop:
      - command: [/hello, append, /data/log, stopping]
volumes:
  log:
