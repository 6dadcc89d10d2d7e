# Nightly backups. docs/operations/containers.md describes how to copy and restore them.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: metastore-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # Fits seven backups and one in progress, each up to the size of the quota, plus headroom.
    requests: {storage: 10Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: metastore-backup
spec:
  schedule: "0 2 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that cannot start must not block later backups.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          # With the nodes' label, the Service and the PodDisruptionBudget would count this pod.
          labels: {app: metastore-backup}
        spec:
          # Keep the pod of each failed attempt, so that its log is available.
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
            - name: backup
              image: metastore
              # Keeps one file for each day of the week. Last week's file is replaced only after
              # the new backup has been verified.
              command: [sh, -c, 'exec metastore backup "/var/lib/metastore-backups/$(date +%A)"']
              env:
                - name: METASTORE_ENDPOINTS
                  value: metastore-1.metastore,metastore-2.metastore,metastore-3.metastore
                - {name: METASTORE_SECRET_FILE, value: /etc/metastore/secret}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /var/lib/metastore-backups}
                - {name: secret, mountPath: /etc/metastore, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: metastore-backups}
            - name: secret
              secret: {secretName: metastore-secret, defaultMode: 0440}
