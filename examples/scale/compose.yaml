# As many replicas as the load asks for, and none while nobody asks.
#
#   holdfast up -f examples/scale/compose.yaml
#   curl localhost/                               # starts the first replica, and waits for it
#   holdfast scale --why                          # what each service is scaled by, and what was last decided
#   holdfast scale simulate web -f examples/scale/compose.yaml --trace examples/scale/monday.csv
#   holdfast scale web=3                          # by hand; web=auto gives it back to the load
#   holdfast top --advice                         # what replicas used, and what to reserve for them
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: scale
services:
  web:
    expose: ["8080"]
    x-holdfast:
      go: ../hello
      route: /
      scale:
        min: 0
        max: 10
        target: {in_flight: 20, cpu: 80%, latency: 250ms}
        down: 5s
        idle: 10s
        schedule:
          - {cron: "0 8 * * 1-5", timezone: Europe/Berlin, for: 10h, min: 2}
    deploy:
      resources:
        reservations: {cpus: "0.1", memory: 32M}
