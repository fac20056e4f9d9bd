# Extends docker-compose.yml: each peer uses its own Kubo daemon instead of the embedded node.
#   docker compose -f docker-compose.yml -f deploy/compose.kubo.yml up

x-kubo: &kubo
  image: ${KUBO_IMAGE:-ipfs/kubo:v0.42.0}
  restart: unless-stopped
  logging: {driver: json-file, options: {max-size: 20m, max-file: "5"}}
  # No IPFS_PROFILE: "server" forbids connections to private addresses, such as those of other containers.

x-storage: &storage ./deploy/kubernetes/kubo-storage.sh:/container-init.d/storage.sh:ro

services:
  peer0-kubo:
    <<: *kubo
    # Port 8080 of this machine belongs to the gateway of the embedded node.
    ports: ["127.0.0.1:${KUBO_GATEWAY_PORT:-8081}:8080"]
    volumes: ["kubo0:/data/ipfs", *storage]
  peer0-connector:
    environment:
      CLUSTER_IPFS_BACKEND: kubo
      CLUSTER_IPFSHTTP_NODEMULTIADDRESS: /dns4/peer0-kubo/tcp/5001
    depends_on:
      init:
        condition: service_completed_successfully
      peer0-kubo:
        condition: service_started
  peer0-gateway:
    environment:
      CLUSTER_IPFS_BACKEND: kubo

  peer1-kubo:
    <<: *kubo
    volumes: ["kubo1:/data/ipfs", *storage]
  peer1-connector:
    environment:
      CLUSTER_IPFS_BACKEND: kubo
      CLUSTER_IPFSHTTP_NODEMULTIADDRESS: /dns4/peer1-kubo/tcp/5001
    depends_on:
      init:
        condition: service_completed_successfully
      peer1-kubo:
        condition: service_started
  peer1-gateway:
    environment:
      CLUSTER_IPFS_BACKEND: kubo

  peer2-kubo:
    <<: *kubo
    volumes: ["kubo2:/data/ipfs", *storage]
  peer2-connector:
    environment:
      CLUSTER_IPFS_BACKEND: kubo
      CLUSTER_IPFSHTTP_NODEMULTIADDRESS: /dns4/peer2-kubo/tcp/5001
    depends_on:
      init:
        condition: service_completed_successfully
      peer2-kubo:
        condition: service_started
  peer2-gateway:
    environment:
      CLUSTER_IPFS_BACKEND: kubo

volumes:
  kubo0:
  kubo1:
  kubo2:
