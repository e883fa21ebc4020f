# Every noted key.
version: "3"
services:
  web:
    image: web
    build:
      {dockerfile_inline: FROM scratch, cache_to: [example.com/cache], no_cache_filter: [a], provenance: "true", sbom: "true", secrets: [{source: token, uid: "1", gid: "1", mode: 0400}]}
    mac_address: "02:42:ac:11:00:02"
    cgroup: host
    cpu_count: 1
    cpu_percent: 50
    cpu_rt_period: 1000
    cpu_rt_runtime: 1000
    mem_swappiness: 10
    networks: {net: {ipv6_address: "fd00::5", gw_priority: 1, interface_name: eth7, mac_address: "02:42:ac:11:00:03"}}
    configs: [text]
    secrets: [token]
    volumes:
      - {type: bind, source: ./src, target: /src, read_only: true, consistency: cached, bind: {selinux: z}}
x-service-only:
  only: {image: only, attach: false}
networks:
  net: {labels: {a: b}, attachable: true, enable_ipv6: true, ipam: {config: [{subnet: 10.5.0.0/24, gateway: 10.5.0.1, ip_range: 10.5.0.0/25}]}}
secrets:
  token: {environment: TOKEN, labels: {a: b}}
configs:
  text: {content: text, labels: {a: b}}
