# Alerts on a Dunlin cluster, for `rule_files` of Prometheus. They expect the nodes to be scraped as job "dunlin".
# critical: clients suffer, or soon will: wake somebody. warning: look at it the same day.
# What each means and what to do stands in docs/alerts.md; a test asks every rule in alerts_test.yaml.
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
          summary: "Clients' requests fail"
          description: "{{ $value | humanizePercentage }} of what clients ask fails for lack of replicas that answer."
          runbook_url: docs/alerts.md#dunlinrequestsfail

      - alert: DunlinNodesDown
        expr: count by (job) (up{job="dunlin"} == 0) > 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Several nodes are down"
          description: "{{ $value }} nodes do not answer: keys with two replicas among them have no quorum."
          runbook_url: docs/alerts.md#dunlinnodesdown

      - alert: DunlinNodeDown
        expr: up{job="dunlin"} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "{{ $labels.instance }} has not answered for ten minutes. The others go on and keep hints for it, for three hours."
          runbook_url: docs/alerts.md#dunlinnodedown

      - alert: DunlinNodesApart
        expr: count by (job) (dunlin_peer_up == 0) > 0 unless on (job) up{job="dunlin"} == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Nodes do not reach each other"
          description: "Every node runs, but some take others for down: the network between them is broken."
          runbook_url: docs/alerts.md#dunlinnodesapart

      - alert: DunlinNotServing
        expr: max by (job, instance, reason) (dunlin_obstacle{reason!~"joining|disk_full"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs but does not serve"
          description: "{{ $labels.instance }} serves no clients or takes no writes: {{ $labels.reason }}."
          runbook_url: docs/alerts.md#dunlinnotserving

      - alert: DunlinRestarting
        expr: changes(process_start_time_seconds{job="dunlin"}[1h]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps ending"
          description: "{{ $labels.instance }} was started {{ $value }} times within an hour."
          runbook_url: docs/alerts.md#dunlinrestarting

      - alert: DunlinDiskFull
        expr: max by (job, instance) (dunlin_obstacle{reason="disk_full"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: "{{ $labels.instance }} refuses clients' writes, all but deletions, until there is room."
          runbook_url: docs/alerts.md#dunlindiskfull

      - alert: DunlinDiskFilling
        expr: |
          dunlin_disk_free_bytes / dunlin_disk_bytes < 0.15
            or (predict_linear(dunlin_disk_free_bytes[6h], 24 * 3600) / dunlin_disk_bytes < 0.05 and dunlin_uptime_seconds > 6 * 3600)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} fills up"
          description: "Less than 15 % is free, or less than 5 % will be in a day, when writes are refused."
          runbook_url: docs/alerts.md#dunlindiskfilling

      - alert: DunlinOnlyCopyDamaged
        expr: dunlin_sstables_damaged_only_copy > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has damaged data that no other node has"
          description: "{{ $value }} SSTables are damaged, and their tables have one replica."
          runbook_url: docs/alerts.md#dunlinonlycopydamaged

      - alert: DunlinDataDamaged
        expr: dunlin_sstables_damaged > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has damaged data"
          description: "{{ $value }} SSTables are damaged. Other replicas answer for them until they are scrubbed."
          runbook_url: docs/alerts.md#dunlindatadamaged

      - alert: DunlinTablesWithoutSchema
        expr: dunlin_tables_without_schema > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} holds tables that no schema names"
          description: "The data of {{ $value }} tables is kept but cannot be read."
          runbook_url: docs/alerts.md#dunlintableswithoutschema

      - alert: DunlinArchiveBehind
        expr: dunlin_archive_lag_seconds > 900 or increase(dunlin_archive_gaps_total[1h]) > 0 or (dunlin_archive_gaps_total > 0 and dunlin_uptime_seconds < 3600)
        labels: { severity: warning }
        annotations:
          summary: "The commit log of {{ $labels.instance }} does not reach the backups"
          description: "Its archive is behind or has a gap: a restore to a point in time would lack writes."
          runbook_url: docs/alerts.md#dunlinarchivebehind

      - alert: DunlinHintsGrowing
        expr: max by (job, target) (dunlin_hints_oldest_seconds) > 2 * 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Hints for {{ $labels.target }} have waited for {{ $value | humanizeDuration }}"
          description: "From three hours on no more are kept, and {{ $labels.target }} has to be brought up to date by repair."
          runbook_url: docs/alerts.md#dunlinhintsgrowing

      - alert: DunlinRepairBehind
        expr: |
          max by (job, table) (dunlin_repaired_age_seconds) > 24 * 3600
            or max by (job, table) (min_over_time(dunlin_repair_unproved_vnodes[1d]) and on (instance) dunlin_uptime_seconds > 24 * 3600) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Replicas of {{ $labels.table }} were not compared for a day"
          description: "Differences between its replicas stay, and so do deletions."
          runbook_url: docs/alerts.md#dunlinrepairbehind

      - alert: DunlinChangeStuck
        expr: |
          max by (job) (dunlin_changes_pending) > 0
            unless on (job) sum by (job) (delta(dunlin_copying_received_bytes[1h])) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "A change of the cluster does not get on"
          description: "A node joins or leaves, or a keyspace gets other replicas, and nothing was copied for an hour."
          runbook_url: docs/alerts.md#dunlinchangestuck

      - alert: DunlinCertificateEnds
        expr: dunlin_certificate_expiry_timestamp_seconds - time() < 3 * 24 * 3600
        labels: { severity: critical }
        annotations:
          summary: "A certificate of {{ $labels.instance }} ends within three days"
          description: "{{ $labels.file }} ends in {{ $value | humanizeDuration }}; then the other nodes refuse this one."
          runbook_url: docs/alerts.md#dunlincertificateends

      - alert: DunlinCertificateEnding
        expr: dunlin_certificate_expiry_timestamp_seconds - time() < 21 * 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} ends within three weeks"
          description: "{{ $labels.file }} ends in {{ $value | humanizeDuration }}."
          runbook_url: docs/alerts.md#dunlincertificateends

      - alert: DunlinClockSkew
        expr: max by (job, peer) (abs(dunlin_clock_skew_seconds)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.peer }} is wrong"
          description: "It is {{ $value | humanizeDuration }} away from the cluster's time."
          runbook_url: docs/alerts.md#dunlinclockskew

      - alert: DunlinOverloaded
        expr: |
          rate(dunlin_client_statements_refused_total[5m])
            / (rate(dunlin_client_statements_refused_total[5m]) + rate(dunlin_client_statements_total[5m])) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses requests"
          description: "{{ $value | humanizePercentage }} of its clients' statements are answered OVERLOADED."
          runbook_url: docs/alerts.md#dunlinoverloaded

      - alert: DunlinLongSteps
        expr: sum by (job, instance) (rate(dunlin_task_long_steps_total[10m])) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is held up"
          description: "{{ $value | humanize }} times a second everything on it waits for more than 10 ms."
          runbook_url: docs/alerts.md#dunlinlongsteps

      - alert: DunlinStoreBehind
        expr: dunlin_flushes_pending > 2
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} writes to its disk more slowly than clients write to it"
          description: "{{ $value }} memtables wait for a flush, and have for a quarter of an hour; when memory is full, writes are refused."
          runbook_url: docs/alerts.md#dunlinstorebehind

      - alert: DunlinFewDescriptors
        expr: process_open_fds{job="dunlin"} / process_max_fds > 0.85
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs out of file descriptors"
          description: "{{ $value | humanizePercentage }} are in use; clients beyond its limit are refused."
          runbook_url: docs/alerts.md#dunlinfewdescriptors

      - alert: DunlinManySiblings
        expr: dunlin_keys_with_many_siblings > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Keys have many siblings"
          description: "{{ $value }} keys that {{ $labels.instance }} wrote are on the way to where writes to them are refused."
          runbook_url: docs/alerts.md#dunlinmanysiblings
