# Variables come from the environment, then from .env beside this file.
#
#   holdfast config -f examples/variables/compose.yaml
#   GREETING=hi holdfast up -f examples/variables/compose.yaml && curl localhost:18020
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: variables
services:
  web:
    x-holdfast: {go: ../hello}
    environment:
      GREETING: ${GREETING}
      VERSION: ${VERSION:?say which in .env}
    env_file:
      - web.env
      - {path: local.env, required: false}
    ports: ["${PORT:-18020}:8080"]
