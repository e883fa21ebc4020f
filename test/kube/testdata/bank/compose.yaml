name: bank
services:
  db:
    image: postgres:17
    x-holdfast: {database: postgres}
    environment: {POSTGRES_USER: teller, POSTGRES_PASSWORD: secret, POSTGRES_DB: bank, PGUSER: teller, PGPASSWORD: secret, PGDATABASE: bank}
    volumes: [data:/var/lib/postgresql/data]
    ports: ["15432:5432"]
    deploy: {replicas: 3}
volumes:
  data:
