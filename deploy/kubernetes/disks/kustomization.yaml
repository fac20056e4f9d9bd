# Gives each embedded node two volumes for its content. The volume `ipfs` keeps the index.
# For a further volume, extend the options, the mounts and the claims.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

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
                  # Only the first start uses these options. --index must equal CLUSTER_EMBEDDED_FOLDER.
                  - name: PINFOLD_NEW_PEER
                    value: --ipfs embedded --index /blocks/embedded --data /disks/a/embedded --data /disks/b/embedded
                # `ctl init` labels the disks.
                volumeMounts:
                  - {name: ipfs, mountPath: /blocks}
                  - {name: disk-a, mountPath: /disks/a}
                  - {name: disk-b, mountPath: /disks/b}
            containers:
              - name: pinfold
                volumeMounts:
                  - {name: disk-a, mountPath: /disks/a}
                  - {name: disk-b, mountPath: /disks/b}
  # A patch like the one above would replace the list of claims.
  - target: {kind: StatefulSet, name: pinfold}
    patch: |
      - op: add
        path: /spec/volumeClaimTemplates/-
        value:
          metadata: {name: disk-a}
          spec:
            accessModes: [ReadWriteOnce]
            resources: {requests: {storage: 100Gi}}
      - op: add
        path: /spec/volumeClaimTemplates/-
        value:
          metadata: {name: disk-b}
          spec:
            accessModes: [ReadWriteOnce]
            resources: {requests: {storage: 100Gi}}
