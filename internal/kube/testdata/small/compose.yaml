name: small
services:
  web:
    image: web:1
    ports: ["80:8080"]
    deploy: {replicas: 2}
