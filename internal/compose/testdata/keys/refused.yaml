# Every refused key, with a value that Compose takes.
services:
  web:
    image: web
    credential_spec: {config: a}
    cgroup_parent: /x
    gpus: all
    isolation: hyperv
    models: [model]
    networks:
      net:
        driver_opts: {a: b}
        link_local_ips: [169.254.8.8]
        use_service_name_alias: false
    storage_opt: {size: 1g}
    use_api_socket: true
    volumes:
      - {type: volume, source: data, target: /data, volume: {labels: {a: b}}}
    build:
      dockerfile_inline: FROM scratch
      additional_contexts: {a: .}
      entitlements: [network.host]
      isolation: hyperv
      privileged: true
      ssh: [default]
      ulimits: {nofile: 10}
x-service-only:
  only:
    image: only
    external_links: [a]
    provider: {type: a}
    pre_start: [{image: init, command: [a], cap_add: [KILL]}]
    deploy:
      resources:
        reservations:
          devices: [{capabilities: [gpu]}]
          generic_resources: [{discrete_resource_spec: {kind: ssd, value: 1}}]
networks:
  net:
    enable_ipv4: false
    ipam:
      config: [{subnet: 10.5.0.0/24, aux_addresses: {a: 10.5.0.9}}]
      options: {a: b}
volumes: {data: }
secrets:
  token: {environment: TOKEN}
  driven: {driver: a, driver_opts: {a: b}}
  template: {environment: TOKEN, template_driver: golang}
configs:
  template: {content: a, template_driver: golang}
models: {model: {model: a}}
