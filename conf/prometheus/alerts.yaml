# Alerting rules for a Dunlin cluster, for `rule_files` in Prometheus. The nodes must be scraped as job "dunlin".
# critical: clients are affected, or soon will be; page an operator. warning: act on the same day.
# docs/operating/alerts.md explains each alert and its remedy. alerts_test.yaml tests every rule.
groups:
  - name: dunlin
    rules:
      - alert: DunlinRequestsFail
        expr: |
          sum by (job) (rate(dunlin_client_errors_total{code=~"UNAVAILABLE|(READ|WRITE)_(TIMEOUT|FAILURE)|NOT_READY|INTERNAL"}[5m]))
            / sum by (job) (rate(dunlin_client_statements_total[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Client requests are failing"
          description: "{{ $value | humanizePercentage }} of client requests fail because too few replicas respond."
          runbook_url: docs/operating/alerts.md#dunlinrequestsfail

      - alert: DunlinNoTargets
        expr: absent(up{job="dunlin"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "No node is being scraped"
          description: "Prometheus has no target in job dunlin. Either all nodes are gone, or they are not discovered."
          runbook_url: docs/operating/alerts.md#dunlinnotargets

      # A pod without an address is no target, so it has no `up`. The next three rules notice it as a member too many.
      - alert: DunlinNodesDown
        expr: |
          count by (job) (up{job="dunlin"} == 0) > 1
            or count by (job) (max by (job, peer) (dunlin_peer_up) == 0) > 1
              and max by (job) (count by (job, instance) (dunlin_peer_up)) > sum by (job) (up{job="dunlin"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Several nodes are down"
          description: "{{ $value }} nodes do not respond. Keys with two replicas on these nodes have no quorum."
          runbook_url: docs/operating/alerts.md#dunlinnodesdown

      - alert: DunlinNodeDown
        expr: |
          up{job="dunlin"} == 0
            or max by (job, instance) (label_replace(max by (job, peer) (dunlin_peer_up), "instance", "$1", "peer", "(.*)")) == 0
              and on (job) max by (job) (count by (job, instance) (dunlin_peer_up)) >= count by (job) (up{job="dunlin"})
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "{{ $labels.instance }} has not responded for ten minutes. The other nodes keep serving, and store hints for it for three hours."
          runbook_url: docs/operating/alerts.md#dunlinnodedown

      - alert: DunlinNodesUnreachable
        expr: |
          count by (job) (dunlin_peer_up == 0) > 0
            unless on (job) up{job="dunlin"} == 0
            unless max by (job) (count by (job, instance) (dunlin_peer_up)) >= count by (job) (up{job="dunlin"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Nodes cannot reach each other"
          description: "All nodes are running, but some consider others down. Check the network between them."
          runbook_url: docs/operating/alerts.md#dunlinnodesunreachable

      - alert: DunlinWorkerPortsBlocked
        expr: dunlin_worker_routes_blocked > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Workers of {{ $labels.instance }} cannot reach the worker ports of other nodes"
          description: "Their requests take the main port, which one thread serves. `nodetool status` names the UDP ports to open."
          runbook_url: docs/operating/alerts.md#dunlinworkerportsblocked

      - alert: DunlinNotServing
        expr: max by (job, instance, reason) (dunlin_not_ready{reason!~"joining|disk_full|disk_stalled"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is running but not ready"
          description: "{{ $labels.instance }} does not serve clients or does not accept writes. Reason: {{ $labels.reason }}."
          runbook_url: docs/operating/alerts.md#dunlinnotserving

      - alert: DunlinRestarting
        expr: changes(process_start_time_seconds{job="dunlin"}[1h]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps restarting"
          description: "{{ $labels.instance }} has started {{ $value }} times in the last hour."
          runbook_url: docs/operating/alerts.md#dunlinrestarting

      - alert: DunlinDiskStalled
        expr: max by (job, instance) (dunlin_not_ready{reason="disk_stalled"}) == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} does not respond"
          description: "{{ $labels.instance }} stores no writes. Requests that need its replica fail, and topology changes wait."
          runbook_url: docs/operating/alerts.md#dunlindiskstalled

      - alert: DunlinDiskFull
        expr: max by (job, instance) (dunlin_not_ready{reason="disk_full"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: "{{ $labels.instance }} rejects client writes, except deletions, until disk space is freed."
          runbook_url: docs/operating/alerts.md#dunlindiskfull

      - alert: DunlinDiskFilling
        expr: |
          dunlin_disk_free_bytes / dunlin_disk_bytes < 0.15
            or (predict_linear(dunlin_disk_free_bytes[6h], 24 * 3600) / dunlin_disk_bytes < 0.05 and dunlin_uptime_seconds > 6 * 3600)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is filling up"
          description: "Less than 15 % is free now, or less than 5 % will be free within a day. Writes are rejected below 5 % or 4 GiB, whichever is less."
          runbook_url: docs/operating/alerts.md#dunlindiskfilling

      - alert: DunlinOnlyCopyCorrupt
        expr: dunlin_sstables_corrupt_only_copy > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has corrupt data with no other replica"
          description: "{{ $value }} SSTables are corrupt, and their tables have only one replica."
          runbook_url: docs/operating/alerts.md#dunlinonlycopycorrupt

      - alert: DunlinDataCorrupt
        expr: dunlin_sstables_corrupt > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has corrupt data"
          description: "{{ $value }} SSTables are corrupt. Other replicas serve the affected reads until the SSTables are scrubbed."
          runbook_url: docs/operating/alerts.md#dunlindatacorrupt

      - alert: DunlinTablesWithoutSchema
        expr: dunlin_tables_without_schema > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has tables that are not in the schema"
          description: "The data of {{ $value }} tables is still on disk, but cannot be read."
          runbook_url: docs/operating/alerts.md#dunlintableswithoutschema

      - alert: DunlinBackupOld
        # Only the node that completes a backup knows of it. A new cluster has 36 hours for its first.
        expr: |
          time() - (max by (job) (dunlin_backup_complete_timestamp_seconds) != 0) > 36 * 3600
            or (max by (job) (dunlin_backup_complete_timestamp_seconds) == 0 and max by (job) (dunlin_uptime_seconds) > 36 * 3600)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "There is no complete backup of the last 36 hours"
          description: "A backup is complete once `dunlin backup create` has succeeded on every node."
          runbook_url: docs/operating/alerts.md#dunlinbackupold

      - alert: DunlinArchiveBehind
        expr: dunlin_archive_lag_seconds > 900 or increase(dunlin_archive_gaps_total[1h]) > 0 or (dunlin_archive_gaps_total > 0 and dunlin_uptime_seconds < 3600)
        labels: { severity: warning }
        annotations:
          summary: "The commit log of {{ $labels.instance }} is not being backed up"
          description: "The commit log archive is behind or has a gap. A point-in-time restore would miss writes."
          runbook_url: docs/operating/alerts.md#dunlinarchivebehind

      - alert: DunlinHintsGrowing
        expr: max by (job, target) (dunlin_hints_oldest_seconds) > 2 * 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Hints for {{ $labels.target }} have been pending for {{ $value | humanizeDuration }}"
          description: "After three hours no more hints are stored, and repair has to bring {{ $labels.target }} up to date."
          runbook_url: docs/operating/alerts.md#dunlinhintsgrowing

      - alert: DunlinDataCenterBehind
        expr: max by (job, data_center) (dunlin_datacenter_lag_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Data centre {{ $labels.data_center }} is {{ $value | humanizeDuration }} behind"
          description: "Reads at local levels in {{ $labels.data_center }} miss the recent writes of other data centres."
          runbook_url: docs/operating/alerts.md#dunlindatacenterbehind

      - alert: DunlinRepairBehind
        expr: |
          max by (job, table) (dunlin_repaired_age_seconds) > 24 * 3600
            or max by (job, table) (min_over_time(dunlin_unrepaired_vnodes[1d]) and on (instance) dunlin_uptime_seconds > 24 * 3600) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.table }} has not been fully repaired for a day"
          description: "Its replicas may be inconsistent, and its tombstones cannot be purged."
          runbook_url: docs/operating/alerts.md#dunlinrepairbehind

      - alert: DunlinChangeStuck
        expr: |
          max by (job) (dunlin_changes_pending) > 0
            unless on (job) sum by (job) (delta(dunlin_streaming_received_bytes[1h])) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "A topology change is making no progress"
          description: "A join, removal or replication change is pending, and no data has been streamed for an hour."
          runbook_url: docs/operating/alerts.md#dunlinchangestuck

      - alert: DunlinCertificateEnds
        expr: dunlin_certificate_expiry_timestamp_seconds - time() < 3 * 24 * 3600
        labels: { severity: critical }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within three days"
          description: "{{ $labels.file }} expires in {{ $value | humanizeDuration }}. The other nodes will then reject this node."
          runbook_url: docs/operating/alerts.md#dunlincertificateends

      - alert: DunlinCertificateEnding
        expr: dunlin_certificate_expiry_timestamp_seconds - time() < 21 * 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within three weeks"
          description: "{{ $labels.file }} expires in {{ $value | humanizeDuration }}."
          runbook_url: docs/operating/alerts.md#dunlincertificateends

      - alert: DunlinClockSkew
        expr: max by (job, peer) (abs(dunlin_clock_skew_seconds)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.peer }} is skewed"
          description: "The clock differs from the cluster's time by {{ $value | humanizeDuration }}."
          runbook_url: docs/operating/alerts.md#dunlinclockskew

      - alert: DunlinOverloaded
        expr: |
          rate(dunlin_client_statements_refused_total[5m])
            / (rate(dunlin_client_statements_refused_total[5m]) + rate(dunlin_client_statements_total[5m])) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is overloaded"
          description: "{{ $value | humanizePercentage }} of its client statements are rejected as OVERLOADED."
          runbook_url: docs/operating/alerts.md#dunlinoverloaded

      - alert: DunlinLongPolls
        expr: sum by (job, instance) (rate(dunlin_task_long_polls_total[10m])) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The event loop of {{ $labels.instance }} is stalling"
          description: "Its workers are blocked for more than 10 ms, {{ $value | humanize }} times per second."
          runbook_url: docs/operating/alerts.md#dunlinlongpolls

      - alert: DunlinStoreBehind
        expr: dunlin_flushes_pending > 2 or rate(dunlin_backpressure_wait_seconds_total[5m]) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Flushes or compactions on {{ $labels.instance }} are falling behind"
          description: "The backlog has lasted 15 minutes. Writes are delayed, and rejected if they cannot wait."
          runbook_url: docs/operating/alerts.md#dunlinstorebehind

      - alert: DunlinFewDescriptors
        expr: process_open_fds{job="dunlin"} / process_max_fds > 0.85
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is running out of file descriptors"
          description: "{{ $value | humanizePercentage }} of its file descriptors are in use. Client connections beyond the limit are rejected."
          runbook_url: docs/operating/alerts.md#dunlinfewdescriptors

      - alert: DunlinManySiblings
        expr: dunlin_keys_with_many_siblings > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Keys have many siblings"
          description: "{{ $value }} keys written through {{ $labels.instance }} are approaching the sibling limit, at which writes to them are rejected."
          runbook_url: docs/operating/alerts.md#dunlinmanysiblings
