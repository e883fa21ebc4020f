# One service of each kind, all from test/e2e/server.
name: servers
services:
  web:
    x-holdfast: &server
      go: {dir: ../../../.., package: ./test/e2e/server}
      health: {readiness: {http: {port: 8080, path: /healthz}, interval: 1s, timeout: 5s}}
      route: {path: /web, port: 8080, strip: true}
      sessions: shared
    environment: {VERSION: "${VERSION:-1}", EXIT: "${EXIT:-}"}
    deploy: {replicas: 3}
  room:
    x-holdfast: {<<: *server, sessions: owned, route: {path: /room, port: 8080, strip: true}}
    deploy: {replicas: 2}
  notes:
    x-holdfast:
      go: {dir: ../../../.., package: ./test/e2e/server}
      route: {path: /notes, port: 8080, strip: true}
    expose: ["8080"]
    volumes: [notes:/data]
    user: "0"
  rare:
    x-holdfast:
      go: {dir: ../../../.., package: ./test/e2e/server}
      route: [{path: /rare, port: 8080, strip: true}, {path: /public, port: 8080, strip: true, auth: off}]
      auth: {jwt: {issuer: tests, secret: key}}
      scale: {min: 0, max: 2, target: {in_flight: 50}, window: 1s, down: 2s, idle: 2s}
    secrets: [key]
volumes:
  notes:
secrets:
  key: {file: key}
