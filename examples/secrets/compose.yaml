# Secrets are files mounted into the container. They are read when this file is loaded, and never appear in the
# environment, in logs or in `holdfast config`. Changing a secret creates a new release.
#
#   API_TOKEN=abc holdfast up -f examples/secrets/compose.yaml
#   curl localhost:18006/files                  # sizes and digests
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: secrets
services:
  web:
    x-holdfast: {go: ../hello}
    environment: {SHOW: "/run/secrets/password:/run/secrets/api-token"}
    ports: ["18006:8080"]
    secrets:
      - password
      - {source: token, target: api-token, uid: "65532", mode: 0400}
secrets:
  password:
    file: ./password.txt
  token:
    environment: API_TOKEN
