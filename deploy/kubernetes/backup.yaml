# A backup every night. docs/operations/containers.md describes how to copy and to restore it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: metastore-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # Seven backups and an unfinished one, each about as large as the quota at most, and a reserve.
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
      # A job that cannot start must not block the backups of later nights.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          # With the label of the nodes, the Service and the PodDisruptionBudget would count this pod.
          labels: {app: metastore-backup}
        spec:
          # Each failed attempt keeps its pod, and so its log.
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
              # One file for each day of the week. Each backup replaces the one of the week before,
              # and only when it is complete and verified.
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
