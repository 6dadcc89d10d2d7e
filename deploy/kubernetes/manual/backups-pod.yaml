# A pod for listing, verifying and copying backups (docs/operations/containers.md).
apiVersion: v1
kind: Pod
metadata:
  name: metastore-backups
spec:
  restartPolicy: Never
  enableServiceLinks: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: backups
      image: metastore
      # Exits after an hour, because backups on other machines cannot start while it mounts the volume.
      command: [sleep, "3600"]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: backups, mountPath: /var/lib/metastore-backups}
  volumes:
    - name: backups
      persistentVolumeClaim: {claimName: metastore-backups}
