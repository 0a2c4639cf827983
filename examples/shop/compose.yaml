# A small shop: proxy -> app -> db, and a migration that must complete before the app starts.
# Each part is BusyBox with a script, so that nothing has to be built.
name: shop

x-busybox: &busybox
  image: busybox:1
  # BusyBox's httpd ignores SIGTERM as process 1.
  init: true

x-server: &server
  <<: *busybox
  command: [sh, /serve.sh]
  healthcheck:
    test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8080/health"]
    interval: 5s

services:
  proxy:
    <<: *server
    configs: [&serve { source: serve, target: /serve.sh }, { source: proxy, target: /handler.sh }]
    ports:
      - { published: 80, target: 8080, mode: ingress }
    depends_on:
      app: { condition: service_healthy }
    deploy:
      replicas: 2

  app:
    <<: *server
    environment:
      GREETING: ${GREETING:-Welcome}
    configs: [*serve, { source: app, target: /handler.sh }]
    depends_on:
      migrate: { condition: service_completed_successfully }
    deploy:
      replicas: 2
      update_config: { order: start-first, failure_action: rollback }

  migrate:
    <<: *busybox
    command: [wget, -q, -O, "-", "http://db:8080/?create"]
    depends_on:
      db: { condition: service_healthy }
    deploy:
      mode: replicated-job

  db:
    <<: *server
    configs: [*serve, { source: db, target: /handler.sh }]
    volumes: ["data:/data"]
    deploy:
      placement:
        constraints: [node.labels.storage == yes]

volumes:
  data:

configs:
  serve: { file: serve.sh }
  proxy: { file: proxy.sh }
  app: { file: app.sh }
  db: { file: db.sh }
