# Django's admin site, with sessions in a replicated PostgreSQL.
name: django

x-app: &app
  environment: {PYTHONPATH: /srv, DJANGO_SETTINGS_MODULE: settings, DJANGO_SUPERUSER_PASSWORD: secret}

x-image: &image
  packages: [gunicorn, python3-django, python3-psycopg2, tzdata]
  copy: {/srv/settings.py: ./settings.py, /srv/urls.py: ./urls.py}

services:
  migrate:
    <<: *app
    x-holdfast: {debian: *image}
    command: [sh, -c, python3 -m django migrate && python3 -m django createsuperuser --noinput --username admin --email admin@example.com]
    restart: "no"
    depends_on:
      db: {condition: service_healthy}

  web:
    <<: *app
    x-holdfast:
      debian: *image
      route: {path: /, port: 8000}
    command: [gunicorn, --bind=:8000, --threads=4, "django.core.wsgi:get_wsgi_application()"]
    depends_on:
      migrate: {condition: service_completed_successfully}
    deploy: {replicas: 3}

  db:
    image: postgres:17
    x-holdfast: {database: postgres}
    environment: {POSTGRES_USER: django, POSTGRES_PASSWORD: secret}
    volumes: [data:/var/lib/postgresql/data]
    deploy: {replicas: 3}

volumes:
  data:
