name: cache
x-holdfast: {volumes: {replicas: 3}}
services:
  server:
    x-holdfast: {debian: {packages: [redis-server]}}
    command: redis-server --dir /data --appendonly yes --appendfsync always --protected-mode no
    ports: ["16379:6379"]
    volumes: [data:/data]
volumes:
  data:
