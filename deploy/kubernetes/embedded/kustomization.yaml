# Gives each peer an embedded IPFS node instead of a Kubo daemon.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

configMapGenerator:
  - name: pinfold
    behavior: merge
    literals:
      - CLUSTER_IPFS_BACKEND=embedded
      - CLUSTER_EMBEDDED_FOLDER=/blocks/embedded
      - CLUSTER_IPFS_GATEWAY_HTTPLISTENMULTIADDRESS=/ip4/0.0.0.0/tcp/8080

patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: pinfold}
      spec:
        template:
          spec:
            initContainers:
              - name: init
                env:
                  # Only the first start uses these options.
                  - {name: PINFOLD_NEW_PEER, value: --ipfs embedded}
            containers:
              - {name: kubo, $patch: delete}
              - name: pinfold
                ports:
                  - {name: swarm, containerPort: 4001}
                  - {name: gateway, containerPort: 8080}
                volumeMounts:
                  - {name: ipfs, mountPath: /blocks}
            volumes:
              - {name: kubo, $patch: delete}
