name: rehearsal

services:
  db:
    image: postgres:17
    environment:
      POSTGRES_DB: gallery
      POSTGRES_PASSWORD: ${DB_PASSWORD:?set it in .env}
    volumes: ["pgdata:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, -U, postgres, -h, 127.0.0.1]
      interval: 2s
      start_period: 1m

volumes:
  pgdata:
