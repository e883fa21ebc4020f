# Reusing configuration with include, extends and a YAML anchor.
#
#   holdfast config -f examples/reuse/compose.yaml
#   holdfast up -f examples/reuse/compose.yaml && curl localhost:18021/peer
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: reuse
include:
  - backend.yaml
x-small: &small
  deploy: {resources: {limits: {memory: 64M}}}
services:
  web:
    <<: *small
    extends: {file: base.yaml, service: base}
    environment: {PEER: "http://backend:8080/"}
    ports: ["18021:8080"]
    depends_on: [backend]
  other:
    <<: *small
    extends: web
    ports: !override ["18022:8080"]
