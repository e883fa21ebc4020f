# Readiness and liveness probes. `slow` takes three seconds to become ready, and gets no requests until then.
#
#   holdfast up -f examples/healthcheck/compose.yaml
#   holdfast ps                                 # starting, then ready
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: healthcheck
services:
  slow:
    x-holdfast:
      go: ../hello
      health:
        readiness: {http: {port: 8080, path: /healthz}, interval: 1s}
        liveness: {tcp: 8080, interval: 5s, retries: 3}
    environment: {READY_AFTER: 3s}
    ports: ["18008:8080"]
  classic:                       # Compose's healthcheck: one command for readiness and liveness
    x-holdfast: {go: ../hello}
    healthcheck:
      test: [CMD, /hello, check, "http://localhost:8080/healthz"]
      interval: 2s
      timeout: 1s
      retries: 3
      start_period: 10s
      start_interval: 200ms
