# Nearly every key that the export translates or reports. make run SUITE=kube has an API server validate the result.
name: everything
services:
  web:
    image: web:1
    entrypoint: [serve]
    command: [--price, $$(five)]
    working_dir: /srv
    user: "1000:2000"
    group_add: ["3000"]
    hostname: front
    init: true
    read_only: true
    tty: true
    stdin_open: true
    pull_policy: always
    cap_add: [NET_ADMIN]
    cap_drop: [ALL]
    security_opt: [no-new-privileges, "apparmor:web"]
    sysctls: {net.core.somaxconn: 1024, net.ipv4.tcp_syncookies: 0}
    ulimits: {nofile: 4096}
    shm_size: 128m
    tmpfs: ["/tmp:size=8m"]
    dns_search: [corp.example]
    dns_opt: ["ndots:2", rotate]
    extra_hosts: ["legacy=192.0.2.7", "node=host-gateway"]
    labels: {team: shop, "not valid": x}
    expose: ["8080", "9000-9001/udp"]
    ports: ["80:8080", "5353:53/udp", "127.0.0.1:9090:9090"]
    networks: {front: {aliases: [www]}, back: {}}
    volumes: ["./conf:/etc/app:ro", "./conf/app.ini:/etc/app.ini", "/etc/localtime:/etc/localtime:ro", "media:/media", /cache]
    configs: [{source: motd, target: /etc/motd, mode: 0440, gid: "2000"}, site]
    depends_on: {Main_DB: {condition: service_healthy, restart: true}, agent: {condition: service_started}}
    pre_start: [{command: [prepare], image: "tools:1", user: root}]
    post_start: [{command: [warm, it's], environment: {A: b}}]
    deploy:
      labels: {owner: me}
      resources: {limits: {cpus: "1.5", memory: 64m}, reservations: {cpus: "0.25"}}
      update_config: {parallelism: 2, delay: 1500ms}
      placement: {constraints: [node.labels.disk == ssd, node.role == manager], preferences: [{spread: node.labels.zone}]}
    x-holdfast:
      kind: stateless
      sessions: {mode: shared, store: "redis://cache:6379"}
      scale: {min: 0, max: 6, target: {cpu: 80%, memory: 50%, in_flight: 10}}
      health:
        readiness: {http: {port: 8080, path: /ready}}
        liveness: {tcp: 8080}
      route:
        - {host: shop.example, path: /api, port: 8080, strip: true, tls: auto, timeout: 5s, request_headers: {set: {X-A: b}}, mirror: {service: shadow, port: 80, percent: 5}}
        - {host: shop.example, path: /old, port: 8080, redirect: {code: 301, path: /new}}
        - {path: /ping, exact: true, port: 8080, methods: [GET, HEAD], headers: {X-Probe: "1"}, rate_limit: {requests: 5}}
  shadow:
    image: web:2
    expose: ["80"]
    networks: [front]
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
  admin:
    image: web:1
    networks: [front]
    x-holdfast:
      route:
        - {path: /admin, port: 80, allow: [10.0.0.0/8]}
        - {path: /admin/help, port: 80}
  Main_DB:
    image: postgres:17
    expose: ["5432"]
    stop_signal: SIGINT
    healthcheck: {test: [CMD-SHELL, pg_isready], interval: 5s}
    volumes: ["db_data:/var/lib/postgresql/data", /var/log/postgresql]
    networks: [back]
  agent:
    image: agent:1
    privileged: true
    pid: host
    ports: [{target: 9100, published: "9100", mode: host}]
    volumes: ["/var/log:/logs", {type: bind, source: /sys, target: /host/sys, bind: {propagation: rslave}}]
    networks: [back]
    depends_on: [Main_DB]
    deploy: {mode: global}
  sealed:
    image: batch:1
    network_mode: none
    restart: "no"
jobs:
  report:
    image: batch:1
    volumes: ["reports:/out"]
    triggers: {schedule: [{cron: "0 3 * * *", timezone: Europe/Berlin, missed_fires: one}, "@hourly"]}
  manual:
    image: batch:1
    volumes: ["reports:/out"]
    triggers: {manual: true}
networks:
  front:
  back: {internal: true}
volumes:
  db_data:
  reports:
  media: {driver_opts: {type: nfs, o: "addr=192.0.2.9,nfsvers=4", device: ":/media"}}
configs:
  motd: {content: "Welcome\n  to the shop\n"}
  site: {external: true, name: site_v2}
