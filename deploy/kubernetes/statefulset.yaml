apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pinfold
  labels: {app.kubernetes.io/name: pinfold}
spec:
  replicas: 3
  serviceName: pinfold-peers
  # After an outage, all peers must start at once: none becomes ready without a majority.
  podManagementPolicy: Parallel
  # An update waits this long after each pod, because DNS may still give its old address to some peers.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: pinfold}
  template:
    metadata:
      labels: {app.kubernetes.io/name: pinfold}
    spec:
      # Kubernetes would set variables such as PINFOLD_PORT.
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 95
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: pinfold}

      initContainers:
        # Creates the configuration. The first peer gets the identity that the other peers expect.
        - name: init
          image: pinfold
          command:
            - sh
            - -ec
            - |
              if [ "$POD_NAME" = pinfold-0 ] && [ ! -e /data/identity.json ]; then
                install -m 600 /first-peer/identity.json /data/identity.json.new
                sync /data/identity.json.new
                mv /data/identity.json.new /data/identity.json
              fi
              exec ctl init --if-missing $PINFOLD_NEW_PEER
          envFrom:
            - secretRef: {name: pinfold}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: first-peer, mountPath: /first-peer, readOnly: true}

      containers:
        - name: pinfold
          image: pinfold
          # The init container has written the secret to service.json. While the variable is set, the secret cannot be
          # changed.
          command: [env, --unset=CLUSTER_SECRET, ctl, daemon]
          envFrom:
            - configMapRef: {name: pinfold}
            - secretRef: {name: pinfold}
          env:
            - name: CLUSTER_PEERNAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Pods on one node share as few copies and votes as possible.
            - name: CLUSTER_MACHINE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: CLUSTER_ANNOUNCEMULTIADDRESS
              value: /dns4/$(CLUSTER_PEERNAME).pinfold-peers/tcp/9096
            # While this file exists, the container runs without its peer.
            - name: PINFOLD_REPAIR_FILE
              value: /tmp/repair
          ports:
            - {name: api, containerPort: 9094}
            - {name: consensus, containerPort: 9096}
            - {name: monitor, containerPort: 9098}
            - {name: connector, containerPort: 9099}
            - {name: consensus-stats, containerPort: 8888}
            - {name: monitor-stats, containerPort: 8889}
            - {name: connector-stats, containerPort: 8890}
            - {name: gateway-stats, containerPort: 8891}
          readinessProbe:
            exec: {command: [ctl, --timeout, "4", health, ready]}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          # There is no liveness probe: ctl restarts a frozen service, and can tell it from a slow start or a repair.
          lifecycle:
            # Requests arrive until all nodes know that the pod is ending.
            preStop:
              exec: {command: [sleep, "5"]}
          # The peer fits its buffers to a limit on memory. If you add one, allow at least 1Gi.
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          securityContext: *restricted
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}

        - name: kubo
          image: ipfs/kubo:v0.42.0
          # No IPFS_PROFILE: "server" forbids connections to private addresses, such as those of other pods.
          ports:
            - {name: swarm, containerPort: 4001}
            - {name: gateway, containerPort: 8080}
          resources:
            requests: {cpu: 250m, memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: ipfs, mountPath: /data/ipfs}
            - {name: kubo, mountPath: /container-init.d}

      volumes:
        - name: tmp
          emptyDir: {}
        - name: kubo
          configMap: {name: pinfold-kubo, defaultMode: 0555}
        - name: first-peer
          secret: {secretName: pinfold-first-peer}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
    - metadata: {name: ipfs}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 100Gi}}
