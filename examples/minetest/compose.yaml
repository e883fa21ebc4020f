# A persistent Minetest world, as Debian 12 ships it. See docs/guides/game-servers.md.
#
#   holdfast up -f examples/minetest/compose.yaml    then connect to port 30000 of any node
#   holdfast node drain NODE    moves the world once its players have left, and loses nothing
#   holdfast safety             shows whether the world would survive a dead node
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: minetest
services:
  server:
    x-holdfast:
      debian: {suite: bookworm, packages: [minetest-server]}
      drain: 30m
    command: [/usr/lib/minetest/minetestserver, --config, /etc/world.conf, --world, /data/world, --gameid, minetest, --logfile, ""]
    ports: ["30000:30000/udp"]
    configs: [{source: settings, target: /etc/world.conf}]
    volumes: ["world:/data"]
    stop_grace_period: 1m

configs:
  settings:
    content: |
      server_name = Holdfast
      server_map_save_interval = 5

volumes:
  world:
    x-holdfast:
      replicas: 3
