# Profiles: services that start only when their profile is active.
#
#   holdfast up -f examples/profiles/compose.yaml                   # web
#   holdfast up -f examples/profiles/compose.yaml --profile debug   # web and debug
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: profiles
services:
  web:
    x-holdfast: {go: ../hello}
    ports: ["18018:8080"]
  debug:
    x-holdfast: {go: ../hello}
    environment: {PEER: "http://web:8080/"}
    ports: ["18019:8080"]
    profiles: [debug]
