name: pitfalls

x-busybox: &busybox
  image: busybox:1.37-musl
  stop_grace_period: 3s

services:
  my_db:                             # not a valid DNS name, and neither is its alias
    <<: *busybox
    command: sh -c 'sleep 3; exec httpd -f -p 8080 -h /srv/owned'
    expose: ["8080"]
    networks: {default: {aliases: [db.internal]}}
    healthcheck: {test: [CMD, wget, -qO-, "http://my_db:8080/seed"], interval: 1s}   # its own name resolves before it is ready

  no-ports:
    <<: *busybox
    command: httpd -f -p 9000 -h /srv/owned

  migrate:                           # fails if it starts too early
    <<: *busybox
    user: www
    command: sh -c 'wget -qO- http://my_db:8080/seed && sleep 2 && echo migrated ${RELEASE:-1} >>/srv/owned/log'
    volumes: ["files:/srv/owned"]    # starts with the image's files and owner
    depends_on:
      my_db: {condition: service_healthy}

  web:
    <<: *busybox
    user: www
    command: sh -c 'trap "echo got USR1 >>/srv/owned/log; exit" USR1; httpd -f -p 8080 -h /site & wait'
    environment: {PRICE: $$(HOME) $$$$5, SWITCH: "off", ZIP: "01234"}
    ports: ["80:8080"]
    volumes: ["files:/srv/owned", "./site:/site:ro"]
    secrets: [token]
    stop_signal: SIGUSR1
    stop_grace_period: 20s
    post_start: [{command: [sh, -c, echo started >>log], working_dir: /srv/owned}]
    pre_stop: [{command: [sh, -c, echo $$WHAT >>/srv/owned/log], environment: {WHAT: stopping}}]
    x-holdfast: {kind: stateless}
    deploy: {update_config: {order: stop-first}}
    depends_on:
      migrate: {condition: service_completed_successfully}
      no-ports: {condition: service_started}

volumes:
  files:

secrets:
  token: {file: ./token}
