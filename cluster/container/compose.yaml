# Three nodes with TLS and a gateway on one host. See docs/operating/containers.md.
name: ringfence

x-common: &common
  image: localhost/ringfence
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-node: &node
  <<: *common
  restart: unless-stopped
  stop_grace_period: 30s
  depends_on:
    init: { condition: service_completed_successfully }
  healthcheck:
    test: [CMD, ringfence, health, --config, /etc/ringfence/node.toml, --ready]
    interval: 5s
    timeout: 5s
    start_period: 30s

services:
  # Each node's directory is a volume of its own, so that only this service has the CA key.
  init:
    <<: *common
    build: .
    command: >-
      cluster init --dir /cluster --if-missing
      --node 1=node-1:7101 --node 2=node-2:7102 --node 3=node-3:7103
    healthcheck: { disable: true }
    volumes:
      - ca:/cluster
      - operator:/cluster/client
      - config-1:/cluster/node-1
      - config-2:/cluster/node-2
      - config-3:/cluster/node-3

  node-1:
    <<: *node
    ports: ["127.0.0.1:7101:7101"]
    volumes: ["config-1:/etc/ringfence:ro", "data-1:/var/lib/ringfence"]

  node-2:
    <<: *node
    ports: ["127.0.0.1:7102:7102"]
    volumes: ["config-2:/etc/ringfence:ro", "data-2:/var/lib/ringfence"]

  node-3:
    <<: *node
    ports: ["127.0.0.1:7103:7103"]
    volumes: ["config-3:/etc/ringfence:ro", "data-3:/var/lib/ringfence"]

  # Waits for the cluster to form. Podman cannot start the gateway if this depends on running containers.
  tenant:
    <<: *common
    command: tenant create default --dir /profile --if-missing
    environment: { RINGFENCE_DIR: /cluster/client }
    depends_on:
      init: { condition: service_completed_successfully }
    healthcheck: { disable: true }
    volumes: ["operator:/cluster/client:ro", "profile:/profile"]

  gateway:
    <<: *common
    command: gateway --config /etc/ringfence/gateway.toml
    # Large bodies go to the image's writable directory.
    environment: { RINGFENCE_DIR: /profile, TMPDIR: /var/lib/ringfence }
    restart: unless-stopped
    # Longer than limits.drain_ms: the writes of a killed gateway become unknown.
    stop_grace_period: 90s
    depends_on:
      tenant: { condition: service_completed_successfully }
    healthcheck:
      test: [CMD, ringfence, health, --url, "http://127.0.0.1:7100", --ready]
      interval: 5s
      timeout: 5s
      start_period: 30s
    ports: ["127.0.0.1:7100:7100"]
    volumes: ["./gateway:/etc/ringfence:ro,z", "profile:/profile:ro", "spool:/var/lib/ringfence"]

  # For `compose --profile cli run --rm cli COMMAND`. The operator's profile is at /cluster/client.
  cli:
    <<: *common
    profiles: [cli]
    command: cluster status
    environment: { RINGFENCE_DIR: /profile }
    healthcheck: { disable: true }
    volumes: ["operator:/cluster/client:ro", "profile:/profile:ro"]

volumes:
  ca:
  operator:
  profile:
  spool:
  config-1:
  config-2:
  config-3:
  data-1:
  data-2:
  data-3:
