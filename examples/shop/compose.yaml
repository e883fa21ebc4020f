# A web shop whose carts survive the loss of any server. It is a Go program with unmodified session middleware (scs with
# its Redis store). Holdfast stores the sessions and passes the store's address in REDIS_URL.
#
#   holdfast up -f examples/shop/compose.yaml
#   curl -c jar -d user=ada localhost/login
#   curl -b jar -d article=tea localhost/cart        # {"cart":{"tea":1},"server":"web-2","user":"ada"}
#   holdfast kill web.1; holdfast kill web.2         # kill any or all replicas
#   curl -b jar localhost/cart                       # the same cart
#   holdfast sessions ls
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: shop
services:
  web:
    deploy: {replicas: 2}
    x-holdfast:
      go: ./server
      sessions: {mode: shared, max_bytes: 64m}
      route: {path: /, port: 8080}
      health:
        readiness: {http: {port: 8080, path: /healthz}}

  # The same shop in Express, with express-session and connect-redis.
  #
  #   curl -c jar1 -d user=ada localhost/express/login
  #   curl -b jar1 -d article=tea localhost/express/cart
  express:
    deploy: {replicas: 2}
    environment:
      SESSION_SECRET: ${SESSION_SECRET:-only to try it out}  # signs the cookies
    x-holdfast:
      node: ./express
      sessions: shared
      route: {path: /express, port: 8080, strip: true}
      health:
        readiness: {http: {port: 8080, path: /healthz}}

  # The same shop in PHP, from Debian's packages, with PHP's own sessions.
  #
  #   curl -c jar2 -d user=ada localhost/classic/login
  #   curl -b jar2 -d article=tea localhost/classic/cart
  classic:
    deploy: {replicas: 2}
    command: [php8.2, -c, /srv/shop/php.ini, -S, "0.0.0.0:8080", /srv/shop/index.php]
    x-holdfast:
      debian: {packages: [php8.2-cli, php8.2-redis], copy: {/srv/shop: ./classic}}
      sessions: shared
      route: {path: /classic, port: 8080, strip: true}
      health:
        readiness: {http: {port: 8080, path: /healthz}}
