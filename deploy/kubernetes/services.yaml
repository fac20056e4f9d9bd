# The REST and gRPC API and the IPFS gateways, for clients in the Kubernetes cluster.
apiVersion: v1
kind: Service
metadata:
  name: pinfold
  labels: {app.kubernetes.io/name: pinfold}
spec:
  selector: {app.kubernetes.io/name: pinfold}
  ports:
    - {name: api, port: 9094, targetPort: api}
    - {name: gateway, port: 8080, targetPort: gateway}
---
# The IPFS gateways, for websites. A peer without a majority is not ready, but still serves content.
apiVersion: v1
kind: Service
metadata:
  name: pinfold-gateway
  labels: {app.kubernetes.io/name: pinfold}
spec:
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: pinfold}
  ports:
    - {name: gateway, port: 8080, targetPort: gateway}
---
# Gives each peer a name, through which the other peers reach it.
apiVersion: v1
kind: Service
metadata:
  name: pinfold-peers
  labels: {app.kubernetes.io/name: pinfold}
spec:
  clusterIP: None
  # A peer becomes ready only after it has reached the others.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: pinfold}
  ports:
    - {name: consensus, port: 9096}
    - {name: monitor, port: 9098}
    - {name: connector, port: 9099}
