# A local cluster of three peers: `docker compose up` (or docker-compose 1.29). Each peer consists of four services with
# an embedded IPFS node. To run a Kubo node beside each peer instead:
#   docker compose -f docker-compose.yml -f deploy/compose.kubo.yml up
# Only the API and the IPFS gateway of the first peer are published, and only on this machine: http://localhost:9094 and
# http://localhost:8080
#
# If a peer has lost its volume, let the new one take its place. For peer0:
#   docker compose exec peer1-gateway ctl peers invite --replace peer0
#   docker compose exec peer0-gateway ctl init --if-missing --join <invitation>
#   docker compose restart peer0-consensus

x-service: &service
  image: pinfold
  build:
    context: .
    args:
      BUILD_IMAGE: ${BUILD_IMAGE:-rust:1-bookworm}
      RUNTIME_IMAGE: ${RUNTIME_IMAGE:-debian:bookworm-slim}
      PROFILE: ${PROFILE:-release}
      CARGO_FLAGS: ${CARGO_FLAGS:-}
  restart: unless-stopped
  logging: {driver: json-file, options: {max-size: 20m, max-file: "5"}}
  stop_grace_period: 25s
  depends_on:
    init:
      condition: service_completed_successfully

# In a container, the gateway must listen on all addresses to be reachable. Without credentials it refuses to, unless
# this variable allows it. That is safe here: only the first peer's port is published, and only on 127.0.0.1. Before you
# publish it to other machines, create a user (`ctl user add`), set up TLS, and remove this variable.
x-gateway-environment: &gateway-environment
  CLUSTER_API_ALLOWINSECURELISTEN: "true"

x-health: &health
  test: ["CMD", "ctl", "--timeout", "3", "health", "ready"]
  interval: 2s
  timeout: 5s
  retries: 60
  start_period: 5s

services:
  init:
    <<: *service
    restart: "no"
    depends_on: []
    command: ["sh", "/init-peers.sh"]
    volumes:
      - ./deploy/init-peers.sh:/init-peers.sh:ro
      - shared:/shared
      - peer0:/peers/0
      - peer1:/peers/1
      - peer2:/peers/2

  peer0-consensus:
    <<: *service
    command: ["consensus-svc"]
    volumes: ["peer0:/data", "shared:/shared:ro"]
  peer0-monitor:
    <<: *service
    command: ["monitor-svc"]
    volumes: ["peer0:/data"]
  peer0-connector:
    <<: *service
    command: ["ipfs-connector"]
    volumes: ["peer0:/data"]
    ports: ["127.0.0.1:${PINFOLD_GATEWAY_PORT:-8080}:8080"]
  peer0-gateway:
    <<: *service
    command: ["api-gateway"]
    environment: *gateway-environment
    healthcheck: *health
    volumes: ["peer0:/data"]
    ports: ["127.0.0.1:${PINFOLD_PORT:-9094}:9094"]

  peer1-consensus:
    <<: *service
    command: ["sh", "-c", "exec consensus-svc --bootstrap \"$$(cat /shared/bootstrap)\""]
    volumes: ["peer1:/data", "shared:/shared:ro"]
  peer1-monitor:
    <<: *service
    command: ["monitor-svc"]
    volumes: ["peer1:/data"]
  peer1-connector:
    <<: *service
    command: ["ipfs-connector"]
    volumes: ["peer1:/data"]
  peer1-gateway:
    <<: *service
    command: ["api-gateway"]
    environment: *gateway-environment
    healthcheck: *health
    volumes: ["peer1:/data"]

  peer2-consensus:
    <<: *service
    command: ["sh", "-c", "exec consensus-svc --bootstrap \"$$(cat /shared/bootstrap)\""]
    volumes: ["peer2:/data", "shared:/shared:ro"]
  peer2-monitor:
    <<: *service
    command: ["monitor-svc"]
    volumes: ["peer2:/data"]
  peer2-connector:
    <<: *service
    command: ["ipfs-connector"]
    volumes: ["peer2:/data"]
  peer2-gateway:
    <<: *service
    command: ["api-gateway"]
    environment: *gateway-environment
    healthcheck: *health
    volumes: ["peer2:/data"]

volumes:
  shared:
  peer0:
  peer1:
  peer2:
