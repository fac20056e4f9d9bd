# Three Pinfold peers with embedded IPFS nodes. The image, the settings and the secrets are those of ../kubernetes:
#   ../kubernetes/create-secret.sh && kubectl apply -k .
# Always apply the folder with which the cluster was created.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources: [../kubernetes]
components:
  - ../kubernetes/embedded
  # Several volumes for the content of each peer: see docs/guides/kubernetes.md.
  #- ../kubernetes/disks
