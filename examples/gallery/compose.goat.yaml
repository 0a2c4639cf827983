# Published ports answer on all addresses of the server, and on machines that you add later.
x-goat:
  ports: ingress

services:
  web:
    volumes: ["uploads:/uploads"]

volumes:
  uploads:
