# A fleet of Teeworlds servers, as Debian ships them. See docs/guides/fleets.md.
#
#   holdfast up -f examples/teeworlds/compose.yaml
#   holdfast fleet allocate    prints the address of a server for one match
#   holdfast fleet ls
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: teeworlds
services:
  ctf:
    x-holdfast:
      debian: {packages: [teeworlds-server]}
      fleet:
        buffer: 2
        capacity: 16
        labels: {mode: ctf}
    command: [/usr/games/teeworlds-server, "sv_register 0", "sv_max_clients 16", "sv_gametype ctf", "sv_map ctf1"]
    user: nobody
    environment: {HOME: /tmp}
    init: true
    ports: ["8310-8319:8303/udp"]
