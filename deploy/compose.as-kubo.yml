# One peer in place of a Kubo service named `ipfs`. Copy the service into the Compose file of your application.
# See docs/guides/replace-kubo.md.
#   docker compose -f deploy/compose.as-kubo.yml up -d
services:
  ipfs:
    image: pinfold
    build:
      context: ..
    restart: unless-stopped
    logging: {driver: json-file, options: {max-size: 20m, max-file: "5"}}
    stop_grace_period: 90s
    environment:
      # Only for the first start. With `--network public`, other IPFS nodes get your content, as they do from Kubo.
      PINFOLD_NEW_PEER: --as-kubo
      # As with Kubo's image, the other containers use these two ports without credentials.
      CLUSTER_IPFSPROXY_HTTPLISTENMULTIADDRESS: /ip4/0.0.0.0/tcp/5001
      CLUSTER_IPFS_GATEWAY_HTTPLISTENMULTIADDRESS: /ip4/0.0.0.0/tcp/8080
      CLUSTER_API_ALLOWINSECURELISTEN: "true"
      CLUSTER_API_ALLOWEDHOSTS: ipfs
    volumes: ["pinfold:/data"]
    ports: ["4001:4001", "127.0.0.1:5001:5001", "127.0.0.1:8080:8080"]
    healthcheck:
      test: ["CMD", "ctl", "--timeout", "4", "health", "ready"]
      interval: 10s
      timeout: 5s

volumes:
  pinfold:
