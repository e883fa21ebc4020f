# HTTP routing by host and path. Both services share the gateway's port.
#
#   holdfast up -f examples/routes/compose.yaml
#   curl -H 'Host: shop.example' localhost/       # web
#   curl -H 'Host: shop.example' localhost/api/x  # api, which sees /x
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: routes
services:
  web:
    x-holdfast: {go: ../hello, route: shop.example}
    expose: ["8080"]
    environment: {GREETING: web}
  api:
    x-holdfast:
      go: ../hello
      route: {host: shop.example, path: /api, port: 8080, strip: true}
    environment: {GREETING: api}
    deploy: {replicas: 2}
