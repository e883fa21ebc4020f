name: documents
x-holdfast: {volumes: {replicas: 3}}
services:
  server:
    x-holdfast:
      debian: {packages: [libc6], copy: {/opt/mongodb/bin/mongod: /opt/holdfast-mongodb/bin/mongod, /opt/mongodb/lib: /opt/holdfast-mongodb/lib}}
    command: /opt/mongodb/bin/mongod --dbpath /data --bind_ip_all --wiredTigerCacheSizeGB 0.25
    ports: ["27017:27017"]
    volumes: [data:/data]
volumes:
  data:
