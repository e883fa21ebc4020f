# A hardened container: read-only file system, no capabilities, no new privileges, and a non-root user.
# Seccomp, masked paths and a user namespace are on by default.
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
