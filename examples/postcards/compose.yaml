# A plain Compose app without x-holdfast keys; `docker compose up` also runs it. Users post cards, a worker stamps
# them, and the page shows each stamp live.
#
#   holdfast up -f examples/postcards/compose.yaml
#   curl -F text='Greetings from the coast' -F picture=@photo.jpg localhost:18024/cards
#   curl localhost:18024/cards                  # or open it in a browser
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: postcards

x-app: &app
  build: ./app
  image: postcards-app
  init: true
  restart: unless-stopped
  environment: &environment
    DB_PASSWORD_FILE: /run/secrets/db_password
  secrets: [db_password]
  networks: [back]

services:
  proxy:
    image: nginx:1.28
    restart: unless-stopped
    environment:
      MAX_PICTURE: ${MAX_PICTURE:-5m}
    ports:
      # app_protocol: http makes the gateway pass the client's address in X-Forwarded-For.
      - {target: 80, published: "${HTTP_PORT}", app_protocol: http}
    volumes:
      - ./nginx/templates:/etc/nginx/templates:ro
      - ./nginx/pages:/srv/pages:ro
      - pictures:/srv/pictures:ro
    networks: [front, back]
    depends_on: [web, live]

  web:
    <<: *app
    environment:
      <<: *environment
      GREETING: ${GREETING}
    volumes: ["pictures:/srv/pictures"]
    depends_on:
      migrate: {condition: service_completed_successfully}
      redis: {condition: service_started}

  worker:
    <<: *app
    command: python worker.py
    healthcheck: {disable: true}
    depends_on:
      migrate: {condition: service_completed_successfully}
      redis: {condition: service_started}

  live:
    <<: *app
    command: python live.py
    healthcheck: {disable: true}
    depends_on: [redis]

  cleaner:
    <<: *app
    command: sh -c 'while :; do find /srv/pictures -type f -mtime +$$KEEP_DAYS -delete; sleep 3600; done'
    environment: {KEEP_DAYS: 30}
    healthcheck: {disable: true}
    volumes: ["pictures:/srv/pictures"]

  migrate:
    <<: *app
    command: python migrate.py
    restart: "no"
    depends_on:
      db: {condition: service_healthy}

  db:
    image: postgres:${POSTGRES_VERSION}
    restart: unless-stopped
    environment:
      POSTGRES_USER: postcards
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes:
      - data:/var/lib/postgresql/data
      - ./db:/docker-entrypoint-initdb.d:ro
    healthcheck:
      test: [CMD-SHELL, pg_isready -U postcards]
      interval: 5s
      timeout: 5s
      retries: 5
    networks: [back]

  redis:
    image: redis:8
    restart: unless-stopped
    command: redis-server --appendonly yes
    volumes: ["queue:/data"]
    networks: [back]

networks:
  front:
  back:

volumes:
  data:
  queue:
  pictures:

secrets:
  db_password:
    file: ./secrets/db_password.txt
