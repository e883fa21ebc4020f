name: compare
services:
  web:
    x-holdfast:
      go: {dir: ../../../.., package: ./test/e2e/server}
      health: {readiness: {http: {port: 8080, path: /healthz}, interval: 1s, timeout: 5s}}
    ports: [{target: 8080, published: "8081", app_protocol: http}]
    environment: {VERSION: "${VERSION:-1}"}
    deploy: {replicas: 3}
  solo:
    x-holdfast:
      go: {dir: ../../../.., package: ./test/e2e/server}
      health: {readiness: {http: {port: 8080, path: /healthz}, interval: 1s, timeout: 5s}}
    ports: [{target: 8080, published: "8082", app_protocol: http}]
    environment: {VERSION: "${MARK:-}"}
