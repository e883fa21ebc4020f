# Commands around a replica's life: before its first start (as a container of its own), right after each start, and
# before the stop signal, once no gateway sends it requests any more.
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
