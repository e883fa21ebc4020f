# Arcade: two unmodified web servers, a REST API with its database, and a game whose rooms are owned
# sessions.
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: arcade

services:
  # nginx from Debian's package, serving static pages. Stateless: any replica can handle any request.
  web:
    x-holdfast:
      debian:
        packages: [nginx-light]
        copy: {/srv/www: ./web/www, /etc/nginx/nginx.conf: ./web/nginx.conf}
      route: {path: /, port: 80}
    command: [nginx, -g, daemon off;]
    stop_signal: SIGQUIT
    deploy: {replicas: 3}

  # Apache httpd, also from Debian's package.
  site:
    x-holdfast:
      debian:
        packages: [apache2]
        copy: {/srv/site: ./site/www, /etc/apache2/arcade.conf: ./site/apache2.conf}
      route: {path: /site, port: 80}
    command: [apache2, -f, /etc/apache2/arcade.conf, -DFOREGROUND]
    stop_signal: SIGWINCH
    deploy: {replicas: 2}

  # A stateless REST API. Each request carries a JWT.
  api:
    x-holdfast:
      go: ./api
      route: {path: /api, port: 8080, strip: true}
      health:
        readiness: {http: {port: 8080, path: /healthz}, interval: 2s}
    environment:
      DB_HOST: db
      DB_PASSWORD_FILE: /run/secrets/db_password
      JWT_KEY_FILE: /run/secrets/jwt_key
    secrets: [db_password, jwt_key]
    depends_on:
      db: {condition: service_healthy}
    deploy: {replicas: 3}

  # A multiplayer WebSocket game. Each room is an owned session, so the game continues if its replica is killed.
  arena:
    x-holdfast:
      go: ./arena
      route: {path: /arena, port: 8080}
      sessions: {mode: owned, by: {query: room}, ttl: 1h, resume: true}
      health:
        readiness: {http: {port: 8080, path: /healthz}, interval: 500ms, timeout: 1s, retries: 2}
    deploy: {replicas: 2}

  # PostgreSQL: a primary, and on a cluster two synchronous standbys with automatic failover.
  db:
    x-holdfast:
      database: postgres
      debian:
        packages: [postgresql-15]
        copy: {/usr/local/bin/start-postgres: ./db/start-postgres}
        users: {postgres: 999}
        run: [install -d -o postgres -g postgres -m 700 /var/lib/postgresql/data]
    entrypoint: [/usr/local/bin/start-postgres]
    command: [postgres]
    environment:
      PATH: /usr/lib/postgresql/15/bin:/usr/bin:/bin
      PGDATA: /var/lib/postgresql/data/15
      PGHOST: /tmp
    user: postgres
    volumes: [data:/var/lib/postgresql/data]
    secrets: [db_password]
    ports: ["15432:5432"]
    stop_grace_period: 30s
    deploy: {replicas: 3}

volumes:
  data:

secrets:
  db_password:
    file: ./secrets/db_password
  jwt_key:
    file: ./secrets/jwt_key
