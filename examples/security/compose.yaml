# A container that may do as little as possible: read-only, no capabilities, no new privileges, a user of its own.
# Seccomp, masked paths and a user namespace are there without asking.
#
#   holdfast up -f examples/security/compose.yaml
#   holdfast exec -p security web /hello append /etc/x y    # read-only file system
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: security
services:
  web:
    x-holdfast: {go: ../hello}
    ports: ["18023:8080"]
    user: "1000:1000"
    read_only: true
    tmpfs: ["/tmp:size=8m"]
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    sysctls: {net.ipv4.ip_unprivileged_port_start: 1024}
    init: true
