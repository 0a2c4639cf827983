name: hello

services:
  web:
    image: busybox:1
    init: true
    restart: always
    command: [httpd, -f, -p, "8080", -h, /site]
    volumes: ["./site:/site:ro"]
    x-goat:
      routes: [hello.example.org=8080]
