name: refused
services:
  web:
    image: web:1
    user: nobody-knows
    environment: {DB_HOST: my_db}
    devices: [/dev/fuse]
    volumes:
      - ./missing:/missing:ro
      - .:/src
      - /srv/uploads:/uploads
    x-holdfast:
      sessions: shared
      route: {path: /, port: 80}
  my_db:
    image: postgres:17
    volumes: ["data:/var/lib/postgresql/data"]
    x-holdfast: {database: postgres}
    deploy: {replicas: 3}
  my-db:
    image: web:1
  site:
    x-holdfast: {static: ., route: site.example}
  cache:
    image: redis:8
  pinned:
    image: web:1
    volumes: ["/srv/pinned:/data"]
    post_start: [{command: [warm], user: "1000"}]
    deploy: {placement: {constraints: [node.id == abc]}}
  spread:
    image: web:1
    volumes: ["other:/data"]
    x-holdfast: {kind: stateless}
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
volumes:
  data:
  other: {name: data}
