# Three nodes on one machine; see docs/deployment.md.
# No node is healthy before all three have met, so they must not depend on each other.
# On machines in different zones, add `--set, node.zone=NAME` to each command.
name: piccolo

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  environment:
    PICCOLO_DISCOVERY_HOSTS: piccolo-1,piccolo-2,piccolo-3
    PICCOLO_DISCOVERY_BIND_HOST: 0.0.0.0
    PICCOLO_DISCOVERY_SECRET: ${CLUSTER_SECRET:?set it to 16 or more random characters}
    PICCOLO_REDIS_PASSWORD: ${PICCOLO_PASSWORD:?set it to the password for clients}
    # For `docker compose exec piccolo-1 piccolo status`.
    PICCOLO_PASSWORD: ${PICCOLO_PASSWORD}
  restart: unless-stopped
  stop_grace_period: 60s
  # Hence the volume at /tmp, where `piccolo import -` keeps its input.
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 16384

services:
  piccolo-1:
    <<: *node
    hostname: piccolo-1
    command: [--set, node.name=piccolo-1]
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:8379:8379"]
    volumes: ["data-1:/data", /tmp]
  piccolo-2:
    <<: *node
    hostname: piccolo-2
    command: [--set, node.name=piccolo-2]
    ports: ["127.0.0.1:6380:6379", "127.0.0.1:8380:8379"]
    volumes: ["data-2:/data", /tmp]
  piccolo-3:
    <<: *node
    hostname: piccolo-3
    command: [--set, node.name=piccolo-3]
    ports: ["127.0.0.1:6381:6379", "127.0.0.1:8381:8379"]
    volumes: ["data-3:/data", /tmp]

volumes:
  data-1:
  data-2:
  data-3:
