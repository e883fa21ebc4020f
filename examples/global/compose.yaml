# A global service runs one replica on each node, for example a metrics collector.
#
#   holdfast up -f examples/global/compose.yaml
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: global
services:
  collector:
    x-holdfast: {go: ../hello}
    deploy: {mode: global}
    environment: {GREETING: one for each node}
