# Alert rules for Prometheus. docs/operations/metrics.md describes how to load them.
# The rules expect that the nodes of a cluster have one job, and that its name begins with "metastore".
groups:
  - name: metastore
    rules:
      # The nodes judge their health with the rules of `metastore status`. The first two alerts
      # pass on their findings.
      # An outage often causes several findings, so they are listed in the description. As labels,
      # each would fire an alert of its own.
      - alert: MetaStoreUnavailable
        expr: >
          max by (job) (metastore_finding{job=~"metastore.*", severity="error"})
          unless on (job) metastore_available == 1
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no client can write"
          description: >-
            Writes fail on every node that responds.
            {{- range printf "max by (rule, nodes) (metastore_finding{job=%q, severity='error'})" $labels.job | query }}
            Finding: {{ .Labels.rule }}, nodes {{ .Labels.nodes }}.
            {{- end }}
          action: "Run `metastore status`. It shows each finding and what to do."

      # A node that is cut off misses all others, so only the leader can tell who is missing.
      - record: metastore:missing_members
        expr: >
          max by (job, rule, nodes) (
            metastore_finding{job=~"metastore.*", rule="member_missing"}
            and on (job, instance) etcd_server_is_leader == 1
          )

      # One cause gives one alert. Lost links and a lost leader follow from a missing member. The
      # member itself is left out if it names the cause, or if MetaStoreNodeDown reports it.
      - alert: MetaStoreNeedsAttention
        expr: >
          max by (job, rule, nodes) (
            metastore_finding{job=~"metastore.*", severity!="note", rule!~"member_missing|link_broken|no_leader"}
            or metastore_finding{job=~"metastore.*", rule="disk_space"}
            or (
              metastore_finding{job=~"metastore.*", rule=~"link_broken|no_leader"}
              unless on (job) metastore:missing_members
            )
            or (
              metastore:missing_members
              unless on (job, nodes) metastore_finding{rule=~"loop_hangs|clients_refused|data_missing|node_refused"}
              unless on (job) count by (job) (up == 0) >= count by (job) (metastore:missing_members)
            )
          ) unless on (job) max by (job) (metastore_available) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} needs attention: {{ $labels.rule }}, nodes {{ $labels.nodes }}"
          description: "Clients are served, but the next failure can end that. docs/operations/monitoring.md describes the rules."
          action: "Run `metastore status`. It shows each finding and what to do."

      # Every node counts the same jobs and queues. `min` ignores one that is behind, and the five
      # minutes allow for a deployment, in which a job has no process.
      - alert: MetaStoreJobsNeedAttention
        expr: min by (job, rule) (metastore_activity_findings{job=~"metastore.*"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} jobs, queues or locks need attention: {{ $labels.rule }}"
          description: "The cluster is not affected, but the work of a program is not done."
          action: "Run `metastore jobs`, `metastore queues` and `metastore locks`. They show each finding and what to do."

      # The remaining alerts need what a node cannot know: that it is gone, or its history.
      - alert: MetaStoreMajorityDown
        expr: >
          sum by (job) (up{job=~"metastore.*"})
          < (count by (job) (up{job=~"metastore.*"}) + 1) / 2
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no majority of the nodes runs"
          description: "Only {{ $value }} nodes answer. Without a majority, no client can write."
          action: "Start the missing nodes. Only if their disks are lost for good, see docs/operations/runbooks/lost-quorum.md."

      - alert: MetaStoreJobVanished
        expr: >
          (max by (job) (max_over_time(up{job=~"metastore.*"}[1d])) unless on (job) up)
          or absent(max_over_time(up{job=~"metastore.*"}[1d]))
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no targets for MetaStore {{ $labels.job }}"
          description: "Without targets, no other alert can fire. This also happens when all pods are gone."
          action: "Check the nodes, and the service discovery of Prometheus. If the cluster was deleted, silence this alert for a day."

      - alert: MetaStoreNoBackup
        expr: >
          sum by (job) (increase(metastore_backups_total{job=~"metastore.*"}[25h])) == 0
          and on (job) up offset 25h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the last backup is older than 25 hours"
          description: "No node has sent a backup or an etcd snapshot in this time."
          action: "Run `metastore backup FILE`, and check the job that makes the backups."

      - alert: MetaStoreCertificateEnds
        expr: metastore_certificate_end_timestamp_seconds{job=~"metastore.*"} - time() < 3 * 86400
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the certificate of {{ $labels.setting }} ends in {{ $value | humanizeDuration }}"
          description: "Clients refuse a certificate that has ended. MetaStoreNeedsAttention reports it 30 days before."
          action: "Replace the file. A running node reads it again."

      - alert: MetaStoreNodeDown
        expr: up{job=~"metastore.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The cluster can tolerate fewer further failures while a node is missing."
          action: "Read the last line of the log of this node. It has the reason and what to do."

      - alert: MetaStoreManyElections
        # `increase` extrapolates, so three elections give a little more than 3.
        expr: round(max by (job) (increase(etcd_server_leader_changes_seen_total{job=~"metastore.*"}[15m]))) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} elections in 15 minutes"
          description: "During an election, clients wait. Elections without restarts mean that heartbeats arrive late."
          action: "Check the syncs, the round trips and the load of the machines. If the network is slow, increase election_timeout_ms."

      - alert: MetaStoreSlowSyncs
        expr: >
          histogram_quantile(0.99, sum by (job, instance, le)
          (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~"metastore.*"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: syncs of the log take {{ $value | humanizeDuration }}"
          description: "Each write waits until a majority of the nodes has synced its log."
          action: "Look for other programs that use this disk, and for errors of the disk. Put data_dir on a faster disk."

      - alert: MetaStoreSlowWrites
        expr: >
          histogram_quantile(0.99, sum by (job, kind, le)
          (rate(metastore_request_duration_seconds_bucket{job=~"metastore.*", kind=~"put|txn|delete"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.kind }} takes {{ $value | humanizeDuration }}"
          description: "One of a hundred writes takes longer than a second from its arrival to its reply."
          action: "Compare the syncs, the round trips and the applying of entries on the dashboard. The slowest one is the reason."

      - alert: MetaStoreFailedWrites
        expr: increase(etcd_server_proposals_failed_total{job=~"metastore.*"}[15m]) > 10
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} writes failed in 15 minutes"
          description: "The leader has proposed these writes, but their clients did not get a result."
          action: "This happens when a leader fails. If it continues, see MetaStoreManyElections."
