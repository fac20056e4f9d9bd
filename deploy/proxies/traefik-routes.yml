# The routes for traefik.yml. Enter your domains and your certificate, and delete the routers that you do not need.
tls:
  certificates:
    - certFile: /etc/ssl/pinfold/fullchain.pem
      keyFile: /etc/ssl/pinfold/privkey.pem

http:
  routers:
    # The REST API, gRPC and the web page
    api: {rule: "Host(`api.example.org`)", service: api, tls: {}}
    # The API of Kubo
    rpc: {rule: "Host(`rpc.example.org`)", service: rpc, tls: {}}
    # The Pinning Service API
    pinning: {rule: "Host(`pinning.example.org`)", service: pinning, tls: {}}
    # The IPFS gateway, and the domains of your sites
    gateway: {rule: "Host(`gateway.example.org`) || Host(`www.example.org`)", service: gateway, tls: {}}

  services:
    api: {loadBalancer: {servers: [{url: "h2c://127.0.0.1:9094"}]}}
    rpc: {loadBalancer: {servers: [{url: "http://127.0.0.1:9095"}]}}
    pinning: {loadBalancer: {servers: [{url: "http://127.0.0.1:9097"}]}}
    gateway: {loadBalancer: {servers: [{url: "http://127.0.0.1:8080"}]}}
