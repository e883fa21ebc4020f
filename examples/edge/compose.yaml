# Route rules: redirects, compression, rate limits, basic auth and custom error pages.
#
#   holdfast up -f examples/edge/compose.yaml
#   curl -i localhost/old/page                    # 301 to /page
#   curl -i localhost/admin                       # 401; with -u ann:correct-horse 200
#   curl -i -H 'X-Canary: 1' localhost/           # served by canary
#   for i in $(seq 20); do curl -s -o /dev/null -w '%{http_code} ' localhost/api; done   # 429 after a burst of ten
#   holdfast route test localhost/admin           # shows the matching route and its rules
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: edge
services:
  web:
    expose: ["8080"]
    environment: {GREETING: web}
    x-holdfast:
      go: ../hello
      route:
        - path: /
          compress: {min: 512}
          response_headers: {set: {X-Content-Type-Options: nosniff}, remove: [Server]}
          error_pages: {"404": missing.html, 5xx: sorry.html}
          max_body: 1m
        - {path: /old, strip: true, redirect: {code: 301}}
        - path: /admin
          allow: [127.0.0.0/8, 10.0.0.0/8]
          basic_auth: {users: admins, realm: Edge}
        - path: /api
          rate_limit: {requests: 5, per: 1s, burst: 10}
          cors: {origins: ["https://*.example.com"], max_age: 1h}
          timeout: 5s
          retries: {attempts: 2}
  canary:
    expose: ["8080"]
    environment: {GREETING: canary}
    x-holdfast:
      go: ../hello
      route: {path: /, headers: {X-Canary: "1"}}
secrets:
  admins: {file: admins.txt}
configs:
  missing.html: {content: "<h1>There is nothing here</h1>"}
  sorry.html: {content: "<h1>We will be back in a moment</h1>"}
