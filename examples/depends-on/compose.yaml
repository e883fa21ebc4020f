# Startup order: `migrate` runs to completion once `db` is healthy, then `web` starts.
#
#   holdfast up -f examples/depends-on/compose.yaml
#   holdfast events                             # shows the order
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: depends-on
services:
  db:
    x-holdfast:
      go: ../hello
      kind: stateful
      health: {readiness: {http: {port: 8080, path: /healthz}}}
    environment: {GREETING: database, READY_AFTER: 2s}
  migrate:                       # a one-shot, because web waits for it to complete
    x-holdfast: {go: ../hello}
    command: [check, "http://db:8080/"]
    depends_on:
      db: {condition: service_healthy}
  web:
    x-holdfast: {go: ../hello}
    environment: {PEER: "http://db:8080/"}
    ports: ["18009:8080"]
    depends_on:
      migrate: {condition: service_completed_successfully}
      db: {condition: service_started}
