services:
  web:
    image: busybox:1
    init: true
    command: [httpd, -f, -p, "8080", -h, /site]
    ports: ["8080:8080"]
    configs: [{source: page, target: /site/index.html}]

  db:
    image: postgres:17
    environment:
      POSTGRES_DB: shop
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes: ["pgdata:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, -U, postgres, -h, 127.0.0.1]
      interval: 2s
      timeout: 2s
      start_period: 1m

volumes:
  pgdata:

configs:
  page: {file: index.html}

secrets:
  db-password: {external: true}
