# One peer and its Kubo daemon, for a cluster with one peer on each machine. compose.embedded.yml needs no Kubo, but
# an existing peer must keep its file. docs/guides/containers.md describes how to add the other machines.
#   cd deploy
#   echo ANNOUNCE=/ip4/10.0.0.1/tcp/9096 > .env
#   echo PEERNAME=$(hostname) >> .env
#   docker compose -f compose.peer.yml up -d

services:
  kubo:
    image: ${KUBO_IMAGE:-ipfs/kubo:v0.42.0}
    restart: unless-stopped
    logging: {driver: json-file, options: {max-size: 20m, max-file: "5"}}
    environment:
      # Set it to "server" if all machines have public addresses. That profile forbids connections to private ones.
      IPFS_PROFILE: ${IPFS_PROFILE:-}
      ANNOUNCE: ${ANNOUNCE:?set it to the address of this machine, such as /ip4/10.0.0.1/tcp/9096}
    volumes:
      - kubo:/data/ipfs
      - ./kubo-announce.sh:/container-init.d/announce.sh:ro
      - ./kubernetes/kubo-storage.sh:/container-init.d/storage.sh:ro
    ports: ["4001:4001", "4001:4001/udp", "127.0.0.1:8080:8080"]

  pinfold:
    image: pinfold
    build:
      context: ..
    restart: unless-stopped
    logging: {driver: json-file, options: {max-size: 20m, max-file: "5"}}
    stop_grace_period: 90s
    depends_on: [kubo]
    environment:
      CLUSTER_PEERNAME: ${PEERNAME:-}
      # The address of this machine, at which the other peers reach it
      CLUSTER_ANNOUNCEMULTIADDRESS: ${ANNOUNCE:?set it to the address of this machine, such as /ip4/10.0.0.1/tcp/9096}
      # From `ctl peers invite` on a member. Without it, the first start creates a new cluster.
      PINFOLD_INVITATION: ${INVITATION:-}
      # Only for the first start of a new cluster: two copies of each pin
      PINFOLD_NEW_CLUSTER: --replication 2
      # Only for the first start: further options of `ctl init`, such as --zone
      PINFOLD_NEW_PEER: ${OPTIONS:-}
      CLUSTER_IPFSHTTP_NODEMULTIADDRESS: /dns4/kubo/tcp/5001
      # These come from .env, if it has them. An empty default would override service.json.
      CLUSTER_MONITOR_NOTIFYURL:
      CLUSTER_BACKUP_TARGET:
      CLUSTER_BACKUP_TARGETKEEPWEEKLY:
      CLUSTER_BACKUP_TARGETKEEPMONTHLY:
      # For a target in S3. With the names AWS_… in .env, the credentials of your shell would take precedence.
      AWS_ENDPOINT_URL: ${S3_ENDPOINT_URL:-}
      AWS_REGION: ${S3_REGION:-}
      AWS_ACCESS_KEY_ID: ${S3_ACCESS_KEY_ID:-}
      AWS_SECRET_ACCESS_KEY: ${S3_SECRET_ACCESS_KEY:-}
      # Only this machine reaches the published port of the API, so it needs neither credentials nor TLS.
      CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS: /ip4/0.0.0.0/tcp/9094
      CLUSTER_API_ALLOWINSECURELISTEN: "true"
    volumes: ["peer:/data"]
    ports: ["127.0.0.1:9094:9094", "9096:9096", "9098:9098", "9099:9099"]
    healthcheck:
      test: ["CMD", "ctl", "--timeout", "4", "health", "ready"]
      interval: 10s
      timeout: 5s

volumes:
  kubo:
  peer:
