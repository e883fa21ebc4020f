# Django, Celery and PostgreSQL. Logins and the job queue are in Holdfast's session store.
name: orders

x-app: &app
  working_dir: /srv
  user: nobody
  restart: always
  environment: {PYTHONPYCACHEPREFIX: /tmp, PYTHONUNBUFFERED: "1"}
  configs: [{source: app, target: /srv/app.py}]

x-image: &image
  packages: [gunicorn, python3-django, python3-celery, python3-django-redis, python3-psycopg2, tzdata]

services:
  web:
    <<: *app
    x-holdfast:
      debian: *image
      sessions: shared
      route: {path: /, port: 8000}
    command: [gunicorn, --bind=:8000, --threads=16, --preload, "app:wsgi"]
    deploy: {replicas: 3}

  worker:
    <<: *app
    x-holdfast:
      debian: *image
      sessions: {keyspace: web}
    command: [python3, -m, celery, --app=app:queue, worker, --concurrency=1]
    deploy: {mode: global}

  db:
    image: postgres:17
    x-holdfast: {database: postgres}
    environment: {POSTGRES_USER: orders, POSTGRES_PASSWORD: secret}
    volumes: [data:/var/lib/postgresql/data]
    deploy: {replicas: 3}

configs:
  app: {file: ./app.py}

volumes:
  data:
