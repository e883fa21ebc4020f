# Jobs run to completion, on a schedule or on demand.
#
#   holdfast up -f examples/jobs/compose.yaml
#   holdfast logs -p jobs -f                    # a line each minute
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: jobs
services:
  web:
    x-holdfast: {go: ../hello}
    ports: ["18010:8080"]
jobs:
  ping:
    x-holdfast: {go: ../hello}
    command: [check, "http://web:8080/healthz"]
    depends_on: [web]
    triggers:
      schedule:
        - "* * * * *"
        - {cron: "@daily", timezone: Europe/Berlin, concurrency: forbid, missed_fires: one}
  report:
    x-holdfast: {go: ../hello}
    command: [say, all is well]
    triggers: {manual: true}
