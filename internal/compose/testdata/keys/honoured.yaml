# Every honoured key, with a value that changes what is deployed. Taking any of them out must change the deployment.
name: everything
include:
  - path: included.yaml
    project_directory: elsewhere
    env_file: included.env
services:
  shell:
    image: shell
    annotations: {a: b}
    cap_add: [NET_ADMIN]
    command: [run]
    configs:
      - {source: text, target: /etc/text, uid: "1", gid: "2", mode: 0400}
      - {source: from_file}
      - {source: theirs}
      - {source: old}
      - {source: from_env}
    cpu_shares: 512
    cpus: 0.5
    cpuset: "0"
    device_cgroup_rules: ["c 1:3 mr"]
    devices: [{source: /dev/fuse, target: /dev/fuse2, permissions: r}]
    dns: [1.1.1.1]
    dns_opt: ["ndots:1"]
    dns_search: [example.com]
    domainname: example.com
    entrypoint: [/entry]
    env_file:
      - {path: quoted.env, format: raw}
      - {path: missing.env, required: false}
    environment: {A: "1"}
    extra_hosts: {a: 10.0.0.1}
    group_add: ["44"]
    hostname: host
    init: true
    ipc: host
    label_file: [labels.env]
    labels: {a: b}
    logging: {driver: none, options: {max-size: 1m, max-file: "2"}}
    mem_limit: 128m
    mem_reservation: 64m
    memswap_limit: 256m
    networks:
      front: {aliases: [alias], ipv4_address: 10.5.0.5, priority: 5}
      theirs: {}
      old: {}
    oom_kill_disable: true
    oom_score_adj: 100
    pid: host
    pids_limit: 99
    privileged: true
    pull_policy: refresh
    pull_refresh_after: 6h
    read_only: true
    runtime: crun
    secrets:
      - {source: token, target: renamed, uid: "1", gid: "2", mode: 0400}
      - {source: from_file}
      - {source: theirs}
      - {source: old}
    security_opt: ["seccomp=unconfined"]
    shm_size: 128m
    stop_grace_period: 3s
    stop_signal: SIGINT
    sysctls: {net.core.somaxconn: "10"}
    tmpfs: [/run]
    ulimits: {nofile: {soft: 10, hard: 20}, nproc: 5}
    umask: "027"
    user: "33"
    userns_mode: host
    uts: host
    volumes:
      - {type: volume, source: data, target: /data, read_only: true, volume: {nocopy: true, subpath: a}}
      - {type: bind, source: ./src, target: /src, bind: {propagation: rslave, create_host_path: false, recursive: disabled}}
      - {type: tmpfs, target: /tmp, tmpfs: {size: 1m, mode: 0o700}}
      - {type: image, source: files, target: /files, image: {subpath: a}}
      - {type: volume, source: nfs, target: /nfs}
      - {type: volume, source: theirs, target: /theirs}
      - {type: volume, source: old, target: /old}
    working_dir: /srv
    expose: ["80"]
    healthcheck: {test: [CMD, check], interval: 1s, timeout: 2s, retries: 9, start_period: 3s, start_interval: 4s}
    ports:
      - {name: web, target: 80, published: "8080", host_ip: 127.0.0.1, protocol: udp, mode: host, app_protocol: http}
    stdin_open: true
    tty: true
    depends_on:
      other: {condition: service_healthy, restart: true, required: false}
  quota:
    cap_drop: [MKNOD]
    image: quota
    cpu_period: 100000
    cpu_quota: 50000
    network_mode: host
    healthcheck: {test: [CMD, check], disable: true}
    blkio_config:
      weight: 100
      weight_device: [{path: /dev/sda, weight: 200}]
      device_read_bps: [{path: /dev/sda, rate: 1m}]
      device_read_iops: [{path: /dev/sda, rate: 10}]
      device_write_bps: [{path: /dev/sda, rate: 1m}]
      device_write_iops: [{path: /dev/sda, rate: 10}]
  built:
    platform: linux/amd64
    build:
      context: app
      dockerfile: Containerfile
      args: {A: "1"}
      labels: {a: b}
      target: prod
      tags: ["example.com/tag:1"]
      cache_from: [example.com/cache]
      no_cache: true
      pull: true
      network: host
      shm_size: 1m
      extra_hosts: {a: 10.0.0.1}
      secrets: [{source: token, target: id}]
  inline:
    volumes_from: [other]
    build: {dockerfile_inline: FROM scratch, platforms: [linux/amd64]}
  other: {image: other, volumes: ["data:/data:ro"]}
x-service-only: &only
  scaled: {image: scaled, scale: 3}
  hidden: {image: hidden, profiles: [off]}
  based: {extends: {file: base.yaml, service: base}}
  restarted: {image: restarted, restart: always}
  named: {image: named, container_name: the-name, links: ["other:another"]}
  developed:
    image: developed
    develop:
      watch:
        - {path: src, action: sync, target: /src, include: ["*.js"], ignore: [vendor], initial_sync: true}
        - path: elsewhere
          action: sync+exec
          target: /elsewhere
          exec: {command: [reload], user: root, privileged: true, working_dir: /srv, environment: {A: "1"}}
  hooked:
    image: hooked
    pre_start:
      - image: init
        entrypoint: [sh]
        command: [init]
        user: root
        privileged: true
        working_dir: /srv
        environment: {A: "1"}
        env_file: [{path: quoted.env, format: raw}, {path: missing.env, required: false}]
        per_replica: true
    post_start: [{command: [hi], user: root, privileged: true, working_dir: /srv, environment: {A: "1"}}]
    pre_stop: [{command: [bye], user: root, privileged: true, working_dir: /srv, environment: {A: "1"}}]
  deployed:
    image: deployed
    deploy:
      mode: replicated
      replicas: 3
      endpoint_mode: dnsrr
      labels: {a: b}
      placement:
        constraints: ["node.labels.a == b"]
        preferences: [{spread: node.labels.zone}]
        max_replicas_per_node: 2
      resources:
        limits: {cpus: "1", memory: 128m, pids: 5}
        reservations: {cpus: "0.5", memory: 64m}
      restart_policy: {condition: any, delay: 2s, max_attempts: 7, window: 3s}
      update_config: {parallelism: 2, delay: 1s, failure_action: continue, monitor: 2s, max_failure_ratio: 0.5, order: stop-first}
      rollback_config: {parallelism: 2, delay: 1s, failure_action: continue, monitor: 3s, max_failure_ratio: 0.5, order: start-first}
  global: {image: global, deploy: {mode: global}}
jobs:
  nightly:
    image: nightly
    triggers:
      schedule: [{cron: "@daily", timezone: Europe/Berlin, concurrency: queue, missed_fires: one}]
  manual: {image: manual, triggers: {manual: true}}
  hidden-job: {image: hidden, profiles: [off], triggers: {manual: true}}
networks:
  front:
    driver_opts: {encrypted: "true"}
    name: named-network
    driver: overlay
    internal: true
    labels: {a: b}
    ipam: {driver: default, config: [{subnet: 10.5.0.0/24}]}
  theirs: {external: true}
  old: {external: {name: old-network}}
volumes:
  data: {name: named-volume, labels: {a: b}}
  nfs: {driver: local, driver_opts: {type: nfs, o: addr=10.0.0.1, device: ":/x"}}
  theirs: {external: true}
  old: {external: {name: old-volume}}
secrets:
  theirs: {external: true, name: their-secret}
  old: {external: {name: old-secret}}
  token: {environment: TOKEN}
  from_file: {file: content}
configs:
  theirs: {external: true, name: their-config}
  old: {external: {name: old-config}}
  text: {content: text}
  from_file: {file: content}
  from_env: {environment: TOKEN}
