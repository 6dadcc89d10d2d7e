# Alert rules for Prometheus. docs/operations/metrics.md describes how to load them.
# Each cluster must have its own scrape job, with a name that starts with "metastore".
groups:
  - name: metastore
    rules:
      # Each node evaluates the health rules of `metastore status`, and the first two alerts
      # report the resulting findings.
      #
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
          runbook: docs/operations/runbooks/README.md

      # A partitioned node reports all others as missing, so only the leader's view counts.
      - record: metastore:missing_members
        expr: >
          max by (job, rule, nodes) (
            metastore_finding{job=~"metastore.*", rule="member_missing"}
            and on (job, instance) etcd_server_is_leader == 1
          )

      # This alert also reports 80% of the quota (store_full), the leases (leases_full), the rate limit
      # counters (counters_full) and other limits (limit_near), and a node with too little memory or
      # disk (memory_too_small, disk_too_small).
      #
      # To avoid duplicate alerts, broken links and a lost leader are suppressed while a member is
      # missing. The missing member is suppressed if another finding or MetaStoreNodeDown covers it.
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
          description: "Clients are being served, but another failure could cause an outage. docs/operations/monitoring.md describes the rules."
          action: "Run `metastore status`. It shows each finding and what to do."
          runbook: docs/operations/runbooks/README.md

      # Every node reports the same queues. Age is a better signal than length, because it does not
      # depend on a queue's throughput.
      - alert: MetaStoreQueueBacklog
        expr: >
          min by (job, queue_namespace, queue)
          (metastore_queue_oldest_ready_age_seconds{job=~"metastore.*"}) > 600
          or min by (job, queue_namespace, queue)
          (metastore_queue_oldest_blocked_age_seconds{job=~"metastore.*"}) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a message in the queue {{ $labels.queue_namespace }}{{ $labels.queue }} has waited for {{ $value | humanizeDuration }}"
          description: "The queue is paused or has no workers, its workers cannot keep up, higher priorities starve a lower one, or a message holds back its group."
          action: "Run `metastore queues`, which shows pauses and consumers. Resume the queue, or start or add workers."
          runbook: docs/operations/runbooks/failing-queue.md

      # Every node counts the same jobs and queues. `min` ignores a lagging node, and the five
      # minutes allow for deployments, during which a job has no process. A backlog is left out
      # if MetaStoreQueueBacklog reports it.
      - alert: MetaStoreJobsNeedAttention
        expr: >
          min by (job, rule) (
            metastore_activity_findings{job=~"metastore.*", rule!="queue_backlog"}
            or metastore_activity_findings{job=~"metastore.*"}
            unless on (job) ALERTS{alertname="MetaStoreQueueBacklog"}
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} jobs, queues or locks need attention: {{ $labels.rule }}"
          description: "The cluster is not affected, but an application's work is not getting done."
          action: "Run `metastore jobs`, `metastore queues` and `metastore locks`. They show each finding and what to do. The runbook covers queues."
          runbook: docs/operations/runbooks/failing-queue.md

      # The remaining alerts cover what a node cannot report itself: being down, and trends over time.
      - alert: MetaStoreMajorityDown
        expr: >
          sum by (job) (up{job=~"metastore.*"})
          < (count by (job) (up{job=~"metastore.*"}) + 1) / 2
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: a majority of the nodes is down"
          description: "Only {{ $value }} nodes respond. Without a majority, no client can write."
          action: "Start the missing nodes. If their disks are permanently lost, follow the runbook."
          runbook: docs/operations/runbooks/lost-quorum.md

      - alert: MetaStoreJobVanished
        expr: >
          (max by (job) (max_over_time(up{job=~"metastore.*"}[1d])) unless on (job) up)
          or absent(max_over_time(up{job=~"metastore.*"}[1d]))
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no targets for MetaStore {{ $labels.job }}"
          description: "Without targets, no other alert can fire. This also happens when all pods are gone."
          action: "Check the nodes and Prometheus's service discovery. If the cluster was deleted, silence this alert for a day."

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
        expr: metastore_certificate_expiry_timestamp_seconds{job=~"metastore.*"} - time() < 3 * 86400
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the certificate in {{ $labels.setting }} expires in {{ $value | humanizeDuration }}"
          description: "Clients reject an expired certificate. MetaStoreNeedsAttention warns 30 days in advance."
          action: "Replace the file. The node reloads it automatically."

      - alert: MetaStoreNodeDown
        expr: up{job=~"metastore.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: "Fault tolerance is reduced while a node is down."
          action: "Read the last line of the node's log, which gives the reason and what to do. If its disk or machine is lost, follow the runbook."
          runbook: docs/operations/runbooks/replace-a-node.md

      - alert: MetaStoreManyRestarts
        expr: changes(process_start_time_seconds{job=~"metastore.*"}[30m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} restarts in 30 minutes"
          description: "Each restart also resets the timers of the alerts about this node."
          action: "Read the node's log, and check whether the kernel kills the node for lack of memory."

      - alert: MetaStoreManyElections
        # `increase` extrapolates, so three elections give a little more than 3.
        expr: round(max by (job) (increase(etcd_server_leader_changes_seen_total{job=~"metastore.*"}[15m]))) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} elections in 15 minutes"
          description: "During an election, clients wait. Elections without restarts mean that heartbeats arrive late."
          action: "Check sync latency, round-trip times and machine load. If the network is slow, increase election_timeout_ms."
          runbook: docs/operations/runbooks/slow-disk.md

      - alert: MetaStoreSlowSyncs
        expr: >
          histogram_quantile(0.99, sum by (job, instance, le)
          (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~"metastore.*"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: log syncs take {{ $value | humanizeDuration }}"
          description: "Each write waits until a majority of the nodes has synced its log."
          action: "Look for disk errors and for other processes that use this disk, or move data_dir to a faster disk."
          runbook: docs/operations/runbooks/slow-disk.md

      - alert: MetaStoreSlowWrites
        expr: >
          histogram_quantile(0.99, sum by (job, kind, le)
          (rate(metastore_request_duration_seconds_bucket{job=~"metastore.*", kind=~"put|txn|delete"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.kind }} takes {{ $value | humanizeDuration }}"
          description: "The 99th percentile of write latency exceeds one second."
          action: "Compare the sync, round-trip and apply latencies in Grafana to find the bottleneck."
          runbook: docs/operations/runbooks/slow-disk.md

      - alert: MetaStoreFailedWrites
        expr: increase(etcd_server_proposals_failed_total{job=~"metastore.*"}[15m]) > 10
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} writes failed in 15 minutes"
          description: "The leader proposed these writes, but their clients did not get a result."
          action: "This happens when a leader fails. If it continues, see MetaStoreManyElections."
          runbook: docs/operations/runbooks/slow-disk.md
