# One peer with an embedded IPFS node, for a cluster with one peer on each machine. See docs/guides/containers.md.

services:
  pinfold:
    image: pinfold
    build:
      context: ..
    restart: unless-stopped
    logging: {driver: json-file, options: {max-size: 20m, max-file: "5"}}
    stop_grace_period: 90s
    environment:
      CLUSTER_PEERNAME: ${PEERNAME:-}
      # The address of this machine, at which the other peers reach it
      CLUSTER_ANNOUNCEMULTIADDRESS: ${ANNOUNCE:?set it to the address of this machine, such as /ip4/10.0.0.1/tcp/9096}
      # From `ctl peers invite` on a member. Without it, the first start creates a new cluster.
      PINFOLD_INVITATION: ${INVITATION:-}
      # Only for the first start of a new cluster: two copies of each pin
      PINFOLD_NEW_CLUSTER: --replication 2
      # Only for the first start: further options of `ctl init`, such as --zone, --data and --capacity
      PINFOLD_NEW_PEER: --ipfs embedded ${OPTIONS:-}
      # Existing peers depend on this variable: their service.json may name Kubo.
      CLUSTER_IPFS_BACKEND: embedded
      # "public" serves and announces the pins of all users on the IPFS network, which cannot be undone.
      CLUSTER_EMBEDDED_NETWORK: ${NETWORK:-fetch}
      CLUSTER_IPFS_GATEWAY_HTTPLISTENMULTIADDRESS: /ip4/0.0.0.0/tcp/8080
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
    volumes:
      - peer:/data
      # For data disks, which are mounted below this folder. With rslave, the peer sees them come and go.
      #- /srv/pinfold:/srv/pinfold:rslave
    ports: ["4001:4001", "127.0.0.1:8080:8080", "127.0.0.1:9094:9094", "9096:9096", "9098:9098", "9099:9099"]
    healthcheck:
      test: ["CMD", "ctl", "--timeout", "4", "health", "ready"]
      interval: 10s
      timeout: 5s

volumes:
  peer:
