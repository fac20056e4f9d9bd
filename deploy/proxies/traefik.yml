# Traefik in front of a peer on the same machine. Copy this file and traefik-routes.yml to /etc/traefik/.
# See docs/guides/proxies.md.
global: {checkNewVersion: false, sendAnonymousUsage: false}

entryPoints:
  https:
    address: ":443"
    transport:
      # By default, an upload must end within a minute. The peer itself ends uploads that stand still.
      respondingTimeouts: {readTimeout: 0}

providers:
  file: {filename: /etc/traefik/traefik-routes.yml}
