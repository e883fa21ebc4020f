name: superseded

x-busybox: &busybox
  image: busybox:1.37-musl
  stop_grace_period: 1s

services:
  db:
    <<: *busybox
    command: sleep 1000
    healthcheck: {test: [CMD, "${CHECK}"], interval: 1s}

  migrate:
    <<: *busybox
    command: sh -c 'echo ${RELEASE} >>/log/runs; chown 1234 /empty'
    volumes: ["log:/log", "data:/empty"]
    depends_on:
      db: {condition: service_healthy}

  app:
    <<: *busybox
    command: sleep 1000
    volumes: ["log:/log", "data:/srv/owned", "./site:/site:ro", /site/cache]
    depends_on:
      migrate: {condition: service_completed_successfully}

volumes:
  log:
  data:
