# Three nodes with encryption. Requires Kubernetes 1.28 or newer, and the Secret metastore-secret
# (docs/operations/containers.md).
apiVersion: v1
kind: Service
metadata:
  name: metastore
  labels: {app: metastore}
spec:
  # Gives each pod a stable DNS name, such as metastore-1.metastore.
  clusterIP: None
  # The nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: metastore}
  ports:
    - {name: peer, port: 7001}
    - {name: client, port: 7002}
    - {name: status, port: 7003}
    - {name: snapshot, port: 7004}
    - {name: metrics, port: 7005}
---
# Never evict a second node while one is down, for example when the machines are upgraded.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: metastore
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: metastore}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: metastore
spec:
  serviceName: metastore
  # Scaling requires further steps; see docs/operations/containers.md.
  replicas: 3
  # Number the pods from 1, so that their ordinals match the node IDs.
  ordinals: {start: 1}
  # Start all pods together, because a new cluster forms only when all its nodes are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: metastore}
  template:
    metadata:
      labels: {app: metastore}
    spec:
      # Otherwise, Kubernetes sets variables such as METASTORE_PORT, which look like settings.
      enableServiceLinks: false
      # A node stops within a few seconds. The rest is headroom for a slow disk.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Gives the user access to the volume and the secret.
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          # Two nodes on one machine would fail together.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: metastore}
      containers:
        - name: node
          image: metastore
          args: [serve]
          env:
            # Each node identifies itself by its pod's name. A pod with an empty volume receives the
            # data from the other nodes.
            - name: METASTORE_MEMBERS
              value: metastore-1.metastore,metastore-2.metastore,metastore-3.metastore
            # Also listen on 127.0.0.1, which commands in the container use by default.
            - {name: METASTORE_LISTEN, value: "*"}
            - {name: METASTORE_LOG_FORMAT, value: json}
            - {name: METASTORE_METRICS, value: "http://0.0.0.0:7005"}
            # 512 MiB. Change it together with the memory below.
            - {name: METASTORE_QUOTA_BYTES, value: "536870912"}
            # Also for commands in the container: kubectl exec metastore-1 -- metastore status
            - {name: METASTORE_SECRET_FILE, value: /etc/metastore/secret}
          ports:
            - {name: peer, containerPort: 7001}
            - {name: client, containerPort: 7002}
            - {name: status, containerPort: 7003}
            - {name: snapshot, containerPort: 7004}
            - {name: metrics, containerPort: 7005}
          # A rolling update proceeds once the node has caught up. There is no livenessProbe or
          # startupProbe, because a node may have to wait indefinitely for the others, and it exits
          # if it cannot continue.
          readinessProbe:
            exec: {command: [metastore, ready]}
            periodSeconds: 10
            timeoutSeconds: 10
          resources:
            # Eight times the quota (see docs/operations/engines.md). With a request
            # below the limit, Kubernetes could evict all nodes as the data grows.
            requests: {cpu: 500m, memory: 4Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/metastore}
            - {name: secret, mountPath: /etc/metastore, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: metastore-secret, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
