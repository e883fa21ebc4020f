# Autoscaling, including scale to zero.
#
#   holdfast up -f examples/scale/compose.yaml
#   curl localhost/                               # starts the first replica, and waits for it
#   holdfast scale --why                          # shows the targets and the last decision
#   holdfast scale simulate web -f examples/scale/compose.yaml --trace examples/scale/monday.csv
#   holdfast scale web=3                          # manual override; web=auto resumes autoscaling
#   holdfast top --advice                         # shows usage and suggests reservations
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
