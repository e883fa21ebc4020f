# Configs are files mounted into the container. They come from a file, inline text or an environment variable.
#
#   NAME=you holdfast up -f examples/configs/compose.yaml
#   curl localhost:18007/files
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: configs
services:
  web:
    x-holdfast: {go: ../hello}
    environment: {SHOW: "/etc/motd:/etc/site.conf"}
    ports: ["18007:8080"]
    configs:
      - {source: motd, target: /etc/motd}
      - {source: site, target: /etc/site.conf, mode: 0440, gid: "65532"}
configs:
  motd:
    file: ./motd
  site:
    content: |
      name = ${NAME:-nobody}
      price = 5 $$
