# The echo API: answers a POST with its body. `testcluster up` builds the image.
name: hello

services:
  api:
    image: goat-echo:1
    pull_policy: never
    ports:
      # An ingress port answers on every node.
      - { published: 8000, target: 8080, mode: ingress }
    deploy:
      replicas: 2
      update_config: { order: start-first, failure_action: rollback }
