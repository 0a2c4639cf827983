name: notes

services:
  web:
    build: .
    init: true
    secrets: [db-password]
    healthcheck:
      test: [CMD, python, -c, "import socket; socket.create_connection(('127.0.0.1', 8000))"]
      start_period: 1m
    depends_on:
      migrate: {condition: service_completed_successfully}
    deploy:
      replicas: 2
      update_config: {order: start-first, failure_action: rollback, monitor: 2s}
    x-goat:
      routes: [notes.example.org=8000]

  migrate:
    build: .
    command: [python, notes.py, migrate]
    secrets: [db-password]
    depends_on:
      db: {condition: service_healthy}

  db:
    image: postgres:17
    restart: always
    environment:
      POSTGRES_DB: notes
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes: ["pgdata:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, -U, postgres, -h, 127.0.0.1]
      start_period: 1m

volumes:
  pgdata:

secrets:
  db-password: {external: true, name: notes-db-password}
