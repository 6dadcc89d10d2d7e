# Three nodes with encryption. Needs Kubernetes 1.28 or newer, and the Secret metastore-secret
# (docs/operations/containers.md).
apiVersion: v1
kind: Service
metadata:
  name: metastore
  labels: {app: metastore}
spec:
  # A name for each pod, such as metastore-1.metastore, which stays the same when the pod moves.
  clusterIP: None
  # The nodes must find each other before the first of them is ready.
  publishNotReadyAddresses: true
  selector: {app: metastore}
  ports:
    - {name: peer, port: 7001}
    - {name: client, port: 7002}
    - {name: status, port: 7003}
    - {name: snapshot, port: 7004}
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
  # Another number needs more than this line; see docs/operations/containers.md.
  replicas: 3
  # The first pod is metastore-1, because node ids begin with 1.
  ordinals: {start: 1}
  # Start all pods together. The first node is ready only when a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: metastore}
  template:
    metadata:
      labels: {app: metastore}
    spec:
      # Otherwise, Kubernetes sets variables such as METASTORE_PORT, which look like settings.
      enableServiceLinks: false
      # A node stops within a few seconds. The rest is a reserve for a slow disk.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Gives the volume and the keys to the user.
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
            - name: METASTORE_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - {name: METASTORE_CLUSTER_ID, value: shop}
            - name: METASTORE_MEMBERS
              value: metastore-1.metastore,metastore-2.metastore,metastore-3.metastore
            # The DNS name of a pod may not exist yet when its node starts.
            - {name: METASTORE_LISTEN, value: "*"}
            - {name: METASTORE_LOG_FORMAT, value: json}
            # Also for commands in the container: kubectl exec metastore-1 -- metastore status
            - {name: METASTORE_SECRET_FILE, value: /etc/metastore/secret}
          ports:
            - {name: peer, containerPort: 7001}
            - {name: client, containerPort: 7002}
            - {name: status, containerPort: 7003}
            - {name: snapshot, containerPort: 7004}
          # An update continues with the next pod when the node has caught up. There is no
          # livenessProbe: a node that cannot continue exits, and a restart does not help a slow disk.
          readinessProbe:
            exec: {command: [metastore, ready]}
            periodSeconds: 10
            timeoutSeconds: 10
          resources:
            # The memory engine has all data in memory. The quota (quota_bytes) is 2 GiB.
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 6Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/metastore}
            - {name: secret, mountPath: /etc/metastore, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: metastore-secret, defaultMode: 0400}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
