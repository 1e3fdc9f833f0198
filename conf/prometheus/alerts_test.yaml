# promtool test rules conf/prometheus/alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 2m
tests:
  - name: no alert fires just below its threshold
    interval: 2m
    input_series:
      - { series: 'up{job="dunlin", instance="n1"}', values: '1x800' }
      - { series: 'up{job="dunlin", instance="n2"}', values: '1x800' }
      - { series: 'up{job="other", instance="n3"}', values: '0x800' }
      - { series: 'process_start_time_seconds{job="dunlin", instance="n1"}', values: '5x800' }
      - { series: 'process_open_fds{job="dunlin", instance="n1"}', values: '84x800' }
      - { series: 'process_max_fds{job="dunlin", instance="n1"}', values: '100x800' }
      - { series: 'dunlin_uptime_seconds{job="dunlin", instance="n1"}', values: '0+120x800' }
      - { series: 'dunlin_peer_up{job="dunlin", instance="n1", peer="n2"}', values: '1x800' }
      - { series: 'dunlin_not_ready{job="dunlin", instance="n1", reason="log_closed"}', values: '0x800' }
      - { series: 'dunlin_not_ready{job="dunlin", instance="n1", reason="disk_stalled"}', values: '0x800' }
      - { series: 'dunlin_not_ready{job="dunlin", instance="n2", reason="joining"}', values: '1x800' }
      # Errors caused by clients, and one timeout in 200 statements.
      - { series: 'dunlin_client_errors_total{job="dunlin", instance="n1", code="INVALID"}', values: '0+100x800' }
      - { series: 'dunlin_client_errors_total{job="dunlin", instance="n1", code="READ_TIMEOUT"}', values: '0+5x800' }
      - { series: 'dunlin_client_statements_total{job="dunlin", instance="n1"}', values: '0+1000x800' }
      - { series: 'dunlin_client_statements_refused_total{job="dunlin", instance="n1"}', values: '0+5x800' }
      # Free space fluctuates with compactions.
      - { series: 'dunlin_disk_free_bytes{job="dunlin", instance="n1"}', values: '30 28 26 24 22 20 30 28 26 24 22 20 30x790' }
      - { series: 'dunlin_disk_bytes{job="dunlin", instance="n1"}', values: '100x800' }
      - { series: 'dunlin_sstables_corrupt{job="dunlin", instance="n1"}', values: '0x800' }
      - { series: 'dunlin_sstables_corrupt_only_copy{job="dunlin", instance="n1"}', values: '0x800' }
      - { series: 'dunlin_tables_without_schema{job="dunlin", instance="n1"}', values: '0x800' }
      - { series: 'dunlin_hints_oldest_seconds{job="dunlin", instance="n1", target="n2"}', values: '7000x800' }
      - { series: 'dunlin_datacenter_lag_seconds{job="dunlin", instance="n1", data_center="far"}', values: '60x800' }
      - { series: 'dunlin_repaired_age_seconds{job="dunlin", instance="n1", table="a.b"}', values: '80000x800' }
      - { series: 'dunlin_unrepaired_vnodes{job="dunlin", instance="n1", table="a.b"}', values: '9x700 0x100' }
      # A join takes a day, but streaming keeps making progress.
      - { series: 'dunlin_changes_pending{job="dunlin", instance="n1"}', values: '1x800' }
      - { series: 'dunlin_streaming_received_bytes{job="dunlin", instance="n1", peer="n2"}', values: '0+1x800' }
      - { series: 'dunlin_certificate_expiry_timestamp_seconds{job="dunlin", instance="n1", file="n1.crt"}', values: '2000000x800' }
      - { series: 'dunlin_clock_skew_seconds{job="dunlin", instance="n1", peer="n2"}', values: '-0.9x800' }
      - { series: 'dunlin_task_long_polls_total{job="dunlin", instance="n1", task="store"}', values: '0+100x800' }
      - { series: 'dunlin_flushes_pending{job="dunlin", instance="n1"}', values: '9 9 9 9 9 9 1 9 9 9 9 9 9 2x790' }
      - { series: 'dunlin_keys_with_many_siblings{job="dunlin", instance="n1"}', values: '0x800' }
      - { series: 'dunlin_worker_routes_blocked{job="dunlin", instance="n1"}', values: '0x800' }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 1h, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 26h, exp_samples: [] }

  - name: alerts fire just above their thresholds
    interval: 2m
    input_series:
      - { series: 'up{job="dunlin", instance="n1"}', values: '1x800' }
      - { series: 'up{job="dunlin", instance="n2"}', values: '0x800' }
      - { series: 'up{job="dunlin", instance="n3"}', values: '0x800' }
      - { series: 'process_start_time_seconds{job="dunlin", instance="n1"}', values: '0+5x800' }
      - { series: 'process_open_fds{job="dunlin", instance="n1"}', values: '86x800' }
      - { series: 'process_max_fds{job="dunlin", instance="n1"}', values: '100x800' }
      - { series: 'dunlin_uptime_seconds{job="dunlin", instance="n1"}', values: '0+120x800' }
      # A peer that really is down must not trigger DunlinNodesUnreachable.
      - { series: 'dunlin_peer_up{job="dunlin", instance="n1", peer="n2"}', values: '0x800' }
      - { series: 'dunlin_not_ready{job="dunlin", instance="n1", reason="log_closed"}', values: '1x800' }
      - { series: 'dunlin_not_ready{job="dunlin", instance="n1", reason="disk_stalled"}', values: '1x800' }
      - { series: 'dunlin_not_ready{job="dunlin", instance="n1", reason="disk_full"}', values: '1x800' }
      - { series: 'dunlin_client_errors_total{job="dunlin", instance="n1", code="UNAVAILABLE"}', values: '0+20x800' }
      - { series: 'dunlin_client_statements_total{job="dunlin", instance="n1"}', values: '0+1000x800' }
      - { series: 'dunlin_client_statements_refused_total{job="dunlin", instance="n1"}', values: '0+20x800' }
      - { series: 'dunlin_disk_free_bytes{job="dunlin", instance="n1"}', values: '14x800' }
      - { series: 'dunlin_disk_bytes{job="dunlin", instance="n1"}', values: '100x800' }
      - { series: 'dunlin_sstables_corrupt{job="dunlin", instance="n1"}', values: '1x800' }
      - { series: 'dunlin_sstables_corrupt_only_copy{job="dunlin", instance="n1"}', values: '1x800' }
      - { series: 'dunlin_tables_without_schema{job="dunlin", instance="n1"}', values: '1x800' }
      - { series: 'dunlin_hints_oldest_seconds{job="dunlin", instance="n1", target="n2"}', values: '7500x800' }
      - { series: 'dunlin_datacenter_lag_seconds{job="dunlin", instance="n1", data_center="far"}', values: '61x800' }
      - { series: 'dunlin_repaired_age_seconds{job="dunlin", instance="n1", table="a.b"}', values: '90000x800' }
      - { series: 'dunlin_unrepaired_vnodes{job="dunlin", instance="n1", table="a.c"}', values: '9x800' }
      - { series: 'dunlin_changes_pending{job="dunlin", instance="n1"}', values: '1x800' }
      - { series: 'dunlin_streaming_received_bytes{job="dunlin", instance="n1", peer="n2"}', values: '100x800' }
      - { series: 'dunlin_certificate_expiry_timestamp_seconds{job="dunlin", instance="n1", file="n1.crt"}', values: '200000x800' }
      - { series: 'dunlin_clock_skew_seconds{job="dunlin", instance="n1", peer="n2"}', values: '-1.1x800' }
      - { series: 'dunlin_task_long_polls_total{job="dunlin", instance="n1", task="store"}', values: '0+180x800' }
      - { series: 'dunlin_flushes_pending{job="dunlin", instance="n1"}', values: '3x800' }
      - { series: 'dunlin_keys_with_many_siblings{job="dunlin", instance="n1"}', values: '1x800' }
      - { series: 'dunlin_worker_routes_blocked{job="dunlin", instance="n1"}', values: '1x800' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 26h
        exp_samples:
          - { labels: '{alertname="DunlinRequestsFail"}', value: 1 }
          - { labels: '{alertname="DunlinNodesDown"}', value: 1 }
          - { labels: '{alertname="DunlinNodeDown"}', value: 2 }
          - { labels: '{alertname="DunlinNotServing"}', value: 1 }
          - { labels: '{alertname="DunlinRestarting"}', value: 1 }
          - { labels: '{alertname="DunlinDiskStalled"}', value: 1 }
          - { labels: '{alertname="DunlinDiskFull"}', value: 1 }
          - { labels: '{alertname="DunlinDiskFilling"}', value: 1 }
          - { labels: '{alertname="DunlinOnlyCopyCorrupt"}', value: 1 }
          - { labels: '{alertname="DunlinDataCorrupt"}', value: 1 }
          - { labels: '{alertname="DunlinTablesWithoutSchema"}', value: 1 }
          - { labels: '{alertname="DunlinHintsGrowing"}', value: 1 }
          - { labels: '{alertname="DunlinDataCenterBehind"}', value: 1 }
          - { labels: '{alertname="DunlinRepairBehind"}', value: 2 }
          - { labels: '{alertname="DunlinChangeStuck"}', value: 1 }
          - { labels: '{alertname="DunlinCertificateEnds"}', value: 1 }
          - { labels: '{alertname="DunlinCertificateEnding"}', value: 1 }
          - { labels: '{alertname="DunlinClockSkew"}', value: 1 }
          - { labels: '{alertname="DunlinOverloaded"}', value: 1 }
          - { labels: '{alertname="DunlinLongPolls"}', value: 1 }
          - { labels: '{alertname="DunlinStoreBehind"}', value: 1 }
          - { labels: '{alertname="DunlinFewDescriptors"}', value: 1 }
          - { labels: '{alertname="DunlinManySiblings"}', value: 1 }
          - { labels: '{alertname="DunlinWorkerPortsBlocked"}', value: 1 }

  - name: all nodes are running, but one considers another down
    interval: 1m
    input_series:
      - { series: 'up{job="dunlin", instance="n1"}', values: '1x20' }
      - { series: 'up{job="dunlin", instance="n2"}', values: '1x20' }
      - { series: 'dunlin_peer_up{job="dunlin", instance="n1", peer="n2"}', values: '0x20' }
      - { series: 'dunlin_peer_up{job="dunlin", instance="n2", peer="n1"}', values: '1x20' }
    alert_rule_test:
      - alertname: DunlinNodesUnreachable
        eval_time: 10m
        exp_alerts:
          - exp_labels: { job: dunlin, severity: critical }
            exp_annotations:
              summary: "Nodes cannot reach each other"
              description: "All nodes are running, but some consider others down. Check the network between them."
              runbook_url: docs/operating/alerts.md#dunlinnodesunreachable

  - name: three pods lose their addresses, one after the other
    interval: 2m
    input_series:
      - { series: 'up{job="dunlin", instance="n1"}', values: '1x30 stale' }
      - { series: 'up{job="dunlin", instance="n2"}', values: '1x15 stale' }
      - { series: 'up{job="dunlin", instance="n3"}', values: '1 stale' }
      - { series: 'dunlin_peer_up{job="dunlin", instance="n1", peer="n2"}', values: '1x15 0x14 stale' }
      - { series: 'dunlin_peer_up{job="dunlin", instance="n1", peer="n3"}', values: '1 0x29 stale' }
      - { series: 'dunlin_peer_up{job="dunlin", instance="n2", peer="n1"}', values: '1x15 stale' }
      - { series: 'dunlin_peer_up{job="dunlin", instance="n2", peer="n3"}', values: '1 0x14 stale' }
    promql_expr_test:
      - expr: &firing 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="DunlinNodeDown", instance="n3"}', value: 1 }
      - expr: *firing
        eval_time: 50m
        exp_samples:
          - { labels: '{alertname="DunlinNodeDown", instance="n2"}', value: 1 }
          - { labels: '{alertname="DunlinNodeDown", instance="n3"}', value: 1 }
          - { labels: '{alertname="DunlinNodesDown"}', value: 1 }
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="DunlinNoTargets"}', value: 1 }

  - name: a disk that fills by three percent per hour is predicted to be full within a day
    interval: 1m
    input_series:
      - { series: 'up{job="dunlin", instance="n1"}', values: '1x600' }
      - { series: 'dunlin_disk_free_bytes{job="dunlin", instance="n1"}', values: '10000-10x600' }
      - { series: 'dunlin_disk_bytes{job="dunlin", instance="n1"}', values: '20000x600' }
      # n2 has just joined and is streaming its ranges, so it must not alert.
      - { series: 'dunlin_disk_free_bytes{job="dunlin", instance="n2"}', values: '_x400 20000-50x100' }
      - { series: 'dunlin_disk_bytes{job="dunlin", instance="n2"}', values: '_x400 20000x100' }
      - { series: 'dunlin_uptime_seconds{job="dunlin", instance="n1"}', values: '0+60x600' }
      - { series: 'dunlin_uptime_seconds{job="dunlin", instance="n2"}', values: '_x400 0+60x100' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8h
        exp_samples: [{ labels: '{alertname="DunlinDiskFilling"}', value: 1 }]

  - name: a cluster alerts if its last backup is old or it never had one, but not if one node knows of a recent one
    interval: 2m
    input_series:
      # The test's clock starts at 0, so earlier times are negative.
      - { series: 'dunlin_backup_complete_timestamp_seconds{job="old", instance="n1"}', values: '-130000+0x10' }
      - { series: 'dunlin_backup_complete_timestamp_seconds{job="never", instance="n1"}', values: '0x10' }
      - { series: 'dunlin_uptime_seconds{job="never", instance="n1"}', values: '130000x10' }
      - { series: 'dunlin_backup_complete_timestamp_seconds{job="new", instance="n1"}', values: '0x10' }
      - { series: 'dunlin_uptime_seconds{job="new", instance="n1"}', values: '129000x10' }
      - { series: 'dunlin_backup_complete_timestamp_seconds{job="recent", instance="n1"}', values: '-130000+0x10' }
      - { series: 'dunlin_backup_complete_timestamp_seconds{job="recent", instance="n2"}', values: '-128000+0x10' }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="DunlinBackupOld", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{job="old"}', value: 1 }, { labels: '{job="never"}', value: 1 }]

  - name: an archive alerts if it lags, gets a gap or starts with a gap, but not if it is healthy
    interval: 1m
    input_series:
      - { series: 'up{job="dunlin", instance="n1"}', values: '1x30' }
      - { series: 'dunlin_archive_lag_seconds{job="dunlin", instance="n1"}', values: '0+60x30' }
      - { series: 'dunlin_archive_gaps_total{job="dunlin", instance="n2"}', values: '0x10 1x20' }
      - { series: 'dunlin_archive_gaps_total{job="dunlin", instance="n3"}', values: '1x30' }
      - { series: 'dunlin_uptime_seconds{job="dunlin", instance="n3"}', values: '0+60x30' }
      - { series: 'dunlin_archive_lag_seconds{job="dunlin", instance="n4"}', values: '10x30' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="DunlinArchiveBehind"}', value: 3 }]
