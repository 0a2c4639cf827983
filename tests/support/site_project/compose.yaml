name: site

x-app: &app
  build: .
  env_file: .env
  restart: unless-stopped

services:
  web:
    <<: *app
    volumes: ["media:/app/media"]
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8000/health"]
      interval: 10s
      start_period: 60s
    depends_on:
      migrate: {condition: service_completed_successfully}
      redis: {condition: service_started}
    x-goat: {routes: ["${SITE_HOST}=8000"]}

  worker:
    <<: *app
    command: [python, manage.py, rqworker]
    volumes: ["media:/app/media"]
    depends_on:
      migrate: {condition: service_completed_successfully}
      redis: {condition: service_started}

  migrate:
    <<: *app
    restart: "no"
    command: [python, manage.py, migrate, --noinput]
    depends_on:
      db: {condition: service_healthy}

  db:
    image: registry.invalid/postgres:debian
    restart: unless-stopped
    environment: {POSTGRES_DB: app, POSTGRES_PASSWORD: "${DB_PASSWORD}"}
    volumes: ["pgdata:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, -U, postgres, -h, 127.0.0.1]
      interval: 10s
      start_period: 60s

  redis:
    image: registry.invalid/redis:debian
    restart: unless-stopped

volumes:
  pgdata:
  media:
