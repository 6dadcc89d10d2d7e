# Alert rules for Prometheus. docs/guide/metrics.md describes how to load them.
# The rules expect that the nodes of a cluster have one job, and that its name begins with "metastore".
groups:
  - name: metastore
    rules:
      - alert: MetaStoreMajorityDown
        expr: >
          sum by (job) (up{job=~"metastore.*"})
          < (count by (job) (up{job=~"metastore.*"}) + 1) / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no majority of the nodes runs"
          description: "Only {{ $value }} nodes answer. Without a majority, no client can write."
          action: "Start the missing nodes. Only if their disks are lost for good, see docs/guide/recover.md."

      - alert: MetaStoreNoLeader
        expr: etcd_server_has_leader{job=~"metastore.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: "The node has known no leader for a minute, and refuses writes and linearizable reads."
          action: "Run `metastore status`. It names the members that are missing or cannot be reached."

      - alert: MetaStoreStoreRefusesRequests
        expr: metastore_alarm{job=~"metastore.*"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has the alarm {{ $labels.alarm }}"
          description: "NOSPACE: the store is larger than quota_bytes, and writes are refused. CORRUPT: the data of this node or of several nodes differ."
          action: "Run `metastore status`. It names the command that solves the problem."

      - alert: MetaStoreNodeDown
        expr: up{job=~"metastore.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The cluster can tolerate fewer further failures while a node is missing."
          action: "Read the last line of the log of this node. It has the reason and what to do."

      - alert: MetaStoreManyElections
        expr: increase(etcd_server_leader_changes_seen_total{job=~"metastore.*"}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} elections in 15 minutes"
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

      - alert: MetaStoreStoreNearlyFull
        expr: >
          metastore_quota_used_bytes{job=~"metastore.*"}
          / (etcd_server_quota_backend_bytes{job=~"metastore.*"} > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the store uses {{ $value | humanizePercentage }} of its quota"
          description: "Above quota_bytes, writes that add data are refused."
          action: "Delete keys, or increase quota_bytes on all nodes. If auto_compact_revisions is 0, also run `metastore compact`."

      - alert: MetaStoreDiskNearlyFull
        expr: metastore_disk_free_bytes{job=~"metastore.*"} < 1e9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: only {{ $value | humanize1024 }}B are free on the disk"
          description: "A full disk stops the node. Its data remain intact."
          action: "Free space on the disk of data_dir, or make it larger."

      - alert: MetaStoreMemberBehind
        expr: metastore_peer_lag_entries{job=~"metastore.*"} > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.peer }} lacks {{ $value | humanize }} log entries"
          description: "A member that is far behind does not help to protect new writes."
          action: "Check whether the member runs, its disk, and its network. `metastore status` shows why it gets no snapshot."

      - alert: MetaStoreProblems
        expr: metastore_problems{job=~"metastore.*"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $value }} problems"
          description: "The problems have lasted for ten minutes."
          action: "Run `metastore status`. It shows each problem and what to do."
