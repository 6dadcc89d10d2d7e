# Restores a backup to a new volume for the first node. Follow docs/operations/containers.md.
# Never run `kubectl delete` with this file, because that deletes the node's volume.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  # The StatefulSet finds the claim by this name.
  name: data-metastore-1
  labels: {app: metastore}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 20Gi}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: metastore-restore
spec:
  # Retrying a rejected restore would not help.
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: restore
          image: metastore
          # If your nodes set METASTORE_ENGINE or METASTORE_CLUSTER_ID, add the same variables.
          args: [restore, /var/lib/metastore-backups/DAY, --node-id, "1"]
          resources:
            # The same as for a node, because the memory engine loads all data.
            requests: {cpu: 500m, memory: 4Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/metastore}
            - {name: backups, mountPath: /var/lib/metastore-backups, readOnly: true}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-metastore-1}
        - name: backups
          persistentVolumeClaim: {claimName: metastore-backups}
