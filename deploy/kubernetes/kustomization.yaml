# Three Pinfold peers, each with its own Kubo daemon:
#   ./create-secret.sh && kubectl apply -k .
# For a new cluster, prefer ../kubernetes-embedded, which builds on these files and needs no Kubo.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - statefulset.yaml
  - services.yaml
  - disruption-budget.yaml

# Without the #, this folder equals ../kubernetes-embedded. Never change this line for an existing cluster: embedded
# nodes and Kubo do not read what the other has stored.
#components: [embedded]

# The image is built with the Dockerfile of this repository. Enter the registry to which you have pushed it.
images:
  - name: pinfold
    newName: pinfold
    newTag: 0.6.0

configMapGenerator:
  - name: pinfold
    envs: [pinfold.env]
  - name: pinfold-kubo
    files: [kubo-addresses.sh, kubo-storage.sh]

secretGenerator:
  - name: pinfold
    envs: [secret/pinfold.env]
  - name: pinfold-first-peer
    files: [secret/identity.json]
