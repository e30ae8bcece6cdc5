# Cases for deploy/prometheus-rules.yaml: promtool test rules tests/repo/alerts.yaml
#
# Each case lists all alerts that fire. The first one is a healthy cluster just below the limits, where every
# alert is silent. Samples are 15 s apart; "1x40 0x8" is 41 times 1 and then 9 times 0.
rule_files: [../../deploy/prometheus-rules.yaml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster, with a shard that ended a quarter of an hour ago
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", cluster="blue", instance="n1"}', values: "1x120"}
      - {series: 'up{job="holdfast", cluster="blue", instance="n2"}', values: "1x120"}
      - {series: 'up{job="holdfast", cluster="blue", instance="n3"}', values: "1x120"}
      # One scrape failed: a restart.
      - {series: 'up{job="holdfast", cluster="blue", instance="n4"}', values: "1x115 0 1x3"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n1", shard="2"}', values: "1x120"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n2", shard="2"}', values: "0x120"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n1", shard="3"}', values: "1x60 stale"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n4", shard="3"}', values: "0x60 stale"}
      # Another cluster has a shard of the same number.
      - {series: 'up{job="holdfast", cluster="green", instance="m1"}', values: "1x120"}
      - {series: 'holdfast_shard_leading{cluster="green", instance="m1", shard="2"}', values: "1x120"}
      # The shard of a namespace had no leader for a minute.
      - {series: 'holdfast_namespace_shards{cluster="blue", instance="n1", namespace="shop"}', values: "1x120"}
      - {series: 'holdfast_namespace_led_shards{cluster="blue", instance="n1", namespace="shop"}', values: "1x115 0x4"}
      # All nodes were restarted in turn.
      - {series: 'holdfast_shard_leader_changes_total{cluster="blue", instance="n1", shard="2"}', values: "0x100 7x19"}
      - {series: 'holdfast_shard_leader_changes_total{cluster="blue", instance="n2", shard="2"}', values: "0x100 7x19"}
      - {series: 'holdfast_shard_lag_entries{cluster="blue", instance="n1", shard="2"}', values: "9999x120"}
      - {series: 'holdfast_wal_sync_seconds_bucket{cluster="blue", instance="n1", le="0.025"}', values: "0+100x120"}
      - {series: 'holdfast_wal_sync_seconds_bucket{cluster="blue", instance="n1", le="0.05"}', values: "0+100x120"}
      - {series: 'holdfast_wal_sync_seconds_bucket{cluster="blue", instance="n1", le="+Inf"}', values: "0+100x120"}
      - {series: 'holdfast_wal_disk_full{cluster="blue", instance="n1"}', values: "0x120"}
      - {series: 'holdfast_disk_needed_bytes{cluster="blue", instance="n1"}', values: "79x120"}
      - {series: 'holdfast_disk_limit_bytes{cluster="blue", instance="n1"}', values: "100x120"}
      - {series: 'holdfast_disk_fault{cluster="blue", instance="n1"}', values: "0x120"}
      - {series: 'holdfast_recent_crashes{cluster="blue", instance="n1"}', values: "2x120"}
      - {series: 'holdfast_shard_kept_bytes{cluster="blue", instance="n1", shard="2"}', values: "89x120"}
      - {series: 'holdfast_shard_budget_bytes{cluster="blue", instance="n1", shard="2"}', values: "100x120"}
      # A full cache.
      - {series: 'holdfast_shard_bytes{cluster="green", instance="m1", shard="2"}', values: "100x120"}
      - {series: 'holdfast_shard_budget_bytes{cluster="green", instance="m1", shard="2"}', values: "100x120"}
      - {series: 'holdfast_shard_kept_bytes{cluster="green", instance="m1", shard="2"}', values: "0x120"}
      - {series: 'holdfast_clock_offset_seconds{cluster="blue", instance="n1"}', values: "-0.4x120"}
      # 15 days are left; a key came a minute after its certificate; a node has been open for half a minute.
      - {series: 'holdfast_tls_expiry_timestamp_seconds{cluster="blue", instance="n1"}', values: "1296000x120"}
      - {series: 'holdfast_tls_reload_failed{cluster="blue", instance="n1"}', values: "0x116 1x3"}
      - {series: 'holdfast_insecure{cluster="blue", instance="n1"}', values: "0x117 1x2"}
      - {series: 'holdfast_auth_enabled{cluster="blue", instance="n1"}', values: "0x20 1x99"}
      - {series: 'holdfast_auth_enabled{cluster="never", instance="n1"}', values: "0x120"}
      - {series: 'holdfast_auth_stale{cluster="blue", instance="n1"}', values: "0x118 1x1"}
      - {series: 'holdfast_token_expiry_timestamp_seconds{cluster="blue", instance="n1", of="devices"}', values: "1296000x120"}
      - {series: 'holdfast_audit_failing{cluster="blue", instance="n1"}', values: "0x120"}
      - {series: 'holdfast_memory_used_bytes{cluster="blue", instance="n1"}', values: "87x120"}
      - {series: 'holdfast_memory_limit_bytes{cluster="blue", instance="n1"}', values: "100x120"}
      - {series: 'holdfast_memory_full{cluster="blue", instance="n1"}', values: "0x120"}
      - {series: 'holdfast_shard_quorum{cluster="blue", instance="n1", shard="2"}', values: "1x120"}
      - {series: 'holdfast_placement_quorum{cluster="blue", instance="n1"}', values: "1x120"}
      - {series: 'holdfast_other_cluster_nodes{cluster="blue", instance="n1"}', values: "0x120"}
      - {series: 'holdfast_namespace_kept_bytes{cluster="blue", instance="n1", namespace="shop"}', values: "84x120"}
      - {series: 'holdfast_namespace_kept_keys{cluster="blue", instance="n1", namespace="shop"}', values: "84x120"}
      - {series: 'holdfast_namespace_watches{cluster="blue", instance="n1", namespace="shop"}', values: "84x120"}
      - {series: 'holdfast_namespace_operations_total{cluster="blue", instance="n1", namespace="shop"}', values: "0+1260x120"}
      - {series: 'holdfast_namespace_traffic_bytes_total{cluster="blue", instance="n1", namespace="shop"}', values: "0+1260x120"}
      - {series: 'holdfast_namespace_limit{cluster="blue", instance="n1", namespace="shop", limit="bytes"}', values: "100x120"}
      - {series: 'holdfast_namespace_limit{cluster="blue", instance="n1", namespace="shop", limit="keys"}', values: "100x120"}
      - {series: 'holdfast_namespace_limit{cluster="blue", instance="n1", namespace="shop", limit="watches"}', values: "100x120"}
      - {series: 'holdfast_namespace_limit{cluster="blue", instance="n1", namespace="shop", limit="operations_per_s"}', values: "100x120"}
      - {series: 'holdfast_namespace_limit{cluster="blue", instance="n1", namespace="shop", limit="bytes_per_s"}', values: "100x120"}
      - {series: 'holdfast_namespace_refusals_total{cluster="blue", instance="n1", namespace="shop", limit="keys"}', values: "5x120"}
      - {series: 'holdfast_queue_fullness{cluster="blue", instance="n1", namespace="shop", consumer="search"}', values: "0.39x120"}
      - {series: 'holdfast_queue_oldest_seconds{cluster="blue", instance="n1", namespace="shop", consumer="search"}', values: "299x120"}
      - {series: 'holdfast_mirror_age_seconds{cluster="blue", instance="n1", namespace="shop"}', values: "59x120"}
      - {series: 'holdfast_rollout_aborted{cluster="blue", instance="n1", namespace="shop", name="dim"}', values: "1x8 stale"}
      # A restart cures a replica.
      - {series: 'holdfast_replicas_stopped{cluster="blue", instance="n1"}', values: "0x114 1x3 0x1"}
      # Many stalls, none above 0.5 s.
      - {series: 'holdfast_loop_stall_seconds_count{cluster="blue", instance="n1"}', values: "0+5x120"}
      - {series: 'holdfast_loop_stall_seconds_bucket{cluster="blue", instance="n1", le="0.5"}', values: "0+5x120"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 30m
      - expr: ALERTS{alertstate="firing"}
        eval_time: 29m

  - name: no node hears the placement leader; in the other cluster only one node is cut off
    interval: 15s
    input_series:
      - {series: 'holdfast_placement_quorum{cluster="blue", instance="n1"}', values: "1x20 stale"}
      - {series: 'holdfast_placement_quorum{cluster="blue", instance="n4"}', values: "1x20 0x20"}
      - {series: 'holdfast_placement_quorum{cluster="green", instance="m1"}', values: "1x41"}
      - {series: 'holdfast_placement_quorum{cluster="green", instance="m2"}', values: "1x20 0x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m30s
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastPlacementWithoutMajority", alertstate="firing", severity="critical", cluster="blue"}', value: 1}

  - name: all nodes of one cluster are down, and the other cluster is not
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", cluster="blue", instance="n1"}', values: "1x20 0x20"}
      - {series: 'up{job="holdfast", cluster="blue", instance="n2"}', values: "1x20 0x20"}
      - {series: 'up{job="holdfast", cluster="green", instance="m1"}', values: "1x41"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n1", shard="2"}', values: "1x20 stale"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n2", shard="2"}', values: "0x20 stale"}
      - {series: 'holdfast_shard_leading{cluster="green", instance="m1", shard="2"}', values: "1x41"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastClusterDown", alertstate="firing", severity="critical", cluster="blue"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastNodeDown", alertstate="firing", severity="warning", cluster="blue", instance="n1", job="holdfast"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastNodeDown", alertstate="firing", severity="warning", cluster="blue", instance="n2", job="holdfast"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastShardWithoutLeader", alertstate="firing", severity="critical", cluster="blue", shard="2"}', value: 1}

  - name: the nodes of one shard are down, and those of another shard are not
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", cluster="blue", instance="n1"}', values: "1x20 0x20"}
      - {series: 'up{job="holdfast", cluster="blue", instance="n2"}', values: "1x41"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n1", shard="2"}', values: "1x20 stale"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n2", shard="3"}', values: "1x41"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastNodeDown", alertstate="firing", severity="warning", cluster="blue", instance="n1", job="holdfast"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastShardWithoutLeader", alertstate="firing", severity="critical", cluster="blue", shard="2"}', value: 1}

  - name: a shard has lost its majority, and another has two leaders
    interval: 15s
    input_series:
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n1", shard="2"}', values: "0x20"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n1", shard="3"}', values: "1x20"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n2", shard="3"}', values: "1x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastShardWithoutLeader", alertstate="firing", severity="critical", cluster="blue", shard="2"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastShardTwoLeaders", alertstate="firing", severity="critical", cluster="blue", shard="3"}', value: 1}

  - name: no critical alert when a leader hangs, or a leadership moves between two scrapes
    interval: 15s
    input_series:
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n1", shard="2"}', values: "1x12 stale"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n2", shard="2"}', values: "0x10 1x30"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n3", shard="3"}', values: "1x10 0x30"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n2", shard="3"}', values: "0x12 1x30"}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing", severity="critical"}[1h])
        eval_time: 10m

  - name: no critical alert when a single node restarts
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", cluster="blue", instance="n1"}', values: "1x10 0 0 1x30"}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing", severity="critical"}[1h])
        eval_time: 10m

  - name: no critical alert for samples that a restart of Prometheus has left
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", cluster="blue", instance="n1"}', values: "1x10 0x30"}
      - {series: 'up{job="holdfast", cluster="blue", instance="n2"}', values: "1x41"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n1", shard="2"}', values: "1x10"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n2", shard="2"}', values: "0x10 1x30"}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing", severity="critical"}[1h])
        eval_time: 10m

  - name: no critical alert when only the leader is not scraped
    interval: 15s
    input_series:
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n2", shard="2"}', values: "0x40"}
      - {series: 'holdfast_shard_quorum{cluster="blue", instance="n2", shard="2"}', values: "1x40"}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing", severity="critical"}[1h])
        eval_time: 10m

  - name: no critical alert when a drained node is stopped
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", cluster="blue", instance="n1"}', values: "1x11 0x30"}
      - {series: 'up{job="holdfast", cluster="blue", instance="n2"}', values: "1x41"}
      - {series: 'holdfast_shard_leading{cluster="blue", instance="n1", shard="2"}', values: "1x10 stale"}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing", severity="critical"}[1h])
        eval_time: 10m

  - name: no critical alert for the certificate of a pod that was replaced
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", cluster="blue", instance="n1"}', values: "1x10 stale"}
      - {series: 'up{job="holdfast", cluster="blue", instance="n2"}', values: "1x41"}
      - {series: 'holdfast_tls_expiry_timestamp_seconds{cluster="blue", instance="n1"}', values: "173100x10 stale"}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing", severity="critical"}[1h])
        eval_time: 10m

  - name: the scrape job has another name
    interval: 1m
    input_series:
      - {series: 'up{job="cache", cluster="blue", instance="n1"}', values: "1x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastNothingScraped", alertstate="firing", severity="warning", job="holdfast"}', value: 1}

  - name: a cluster has disappeared from the scrape configuration
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", cluster="blue", instance="n1"}', values: "1x20 stale"}
      - {series: 'up{job="holdfast", cluster="green", instance="m1"}', values: "1x40"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastClusterNotScraped", alertstate="firing", severity="warning", cluster="blue"}', value: 1}

  - name: every measured limit is exceeded
    interval: 15s
    input_series:
      - {series: 'holdfast_shard_leader_changes_total{cluster="blue", instance="n1", shard="2"}', values: "0+1x60"}
      - {series: 'holdfast_shard_lag_entries{cluster="blue", instance="n1", shard="2"}', values: "10001x60"}
      - {series: 'holdfast_wal_sync_seconds_bucket{cluster="blue", instance="n1", le="0.05"}', values: "0+90x60"}
      - {series: 'holdfast_wal_sync_seconds_bucket{cluster="blue", instance="n1", le="0.1"}', values: "0+100x60"}
      - {series: 'holdfast_wal_sync_seconds_bucket{cluster="blue", instance="n1", le="+Inf"}', values: "0+100x60"}
      - {series: 'holdfast_wal_disk_full{cluster="blue", instance="n1"}', values: "1x60"}
      - {series: 'holdfast_disk_fault{cluster="blue", instance="n1"}', values: "0x44 1 0x15"}
      - {series: 'holdfast_shard_kept_bytes{cluster="blue", instance="n1", shard="2"}', values: "91x60"}
      - {series: 'holdfast_shard_budget_bytes{cluster="blue", instance="n1", shard="2"}', values: "100x60"}
      - {series: 'holdfast_clock_offset_seconds{cluster="blue", instance="n1"}', values: "-0.6x60"}
      - {series: 'holdfast_loop_stall_seconds_count{cluster="blue", instance="n1"}', values: "0+2x60"}
      - {series: 'holdfast_loop_stall_seconds_bucket{cluster="blue", instance="n1", le="0.5"}', values: "0+1x60"}
      - {series: 'holdfast_memory_used_bytes{cluster="blue", instance="n1"}', values: "91x60"}
      - {series: 'holdfast_memory_limit_bytes{cluster="blue", instance="n1"}', values: "100x60"}
      - {series: 'holdfast_memory_full{cluster="blue", instance="n1"}', values: "1x60"}
      - {series: 'holdfast_replicas_stopped{cluster="blue", instance="n1"}', values: "1x60"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastMemoryNearlyFull", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastMemoryFull", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastReplicaStopped", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastLeaderChurn", alertstate="firing", severity="warning", cluster="blue", shard="2"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastReplicaLagging", alertstate="firing", severity="warning", cluster="blue", instance="n1", shard="2"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastSlowSync", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastDiskFault", alertstate="firing", severity="critical", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastDiskFull", alertstate="firing", severity="critical", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastShardNearlyFull", alertstate="firing", severity="warning", cluster="blue", shard="2"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastClockOff", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastLoopStalls", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}

  - name: a node that keeps crashing, and is down just now
    interval: 15s
    input_series:
      - {series: 'holdfast_recent_crashes{cluster="blue", instance="n1"}', values: "2x4 3x2 stale"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastNodeKeepsCrashing", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}

  - name: a disk that runs low, one with room, and one that is full
    interval: 15s
    input_series:
      - {series: 'holdfast_disk_needed_bytes{cluster="blue", instance="n1"}', values: "81x12"}
      - {series: 'holdfast_disk_limit_bytes{cluster="blue", instance="n1"}', values: "100x12"}
      - {series: 'holdfast_disk_needed_bytes{cluster="blue", instance="n2"}', values: "79x12"}
      - {series: 'holdfast_disk_limit_bytes{cluster="blue", instance="n2"}', values: "100x12"}
      - {series: 'holdfast_disk_needed_bytes{cluster="blue", instance="n3"}', values: "100x12"}
      - {series: 'holdfast_disk_limit_bytes{cluster="blue", instance="n3"}', values: "100x12"}
      - {series: 'holdfast_wal_disk_full{cluster="blue", instance="n3"}', values: "1x12"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastDiskLow", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastDiskFull", alertstate="firing", severity="critical", cluster="blue", instance="n3"}', value: 1}

  - name: a second cluster of the same name
    interval: 15s
    input_series:
      - {series: 'holdfast_other_cluster_nodes{cluster="blue", instance="n1"}', values: "2x8"}
      - {series: 'holdfast_other_cluster_nodes{cluster="green", instance="n4"}', values: "0x8"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastTwoClusters", alertstate="firing", severity="critical", cluster="blue", instance="n1"}', value: 1}

  - name: certificates with 13 days, one day and no time left, unusable files, and plaintext
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", cluster="other", instance="o1"}', values: "1x81"}
      - {series: 'holdfast_tls_expiry_timestamp_seconds{cluster="blue", instance="n1"}', values: "1123200x80"}
      - {series: 'holdfast_tls_expiry_timestamp_seconds{cluster="blue", instance="n2"}', values: "86400x80"}
      - {series: 'holdfast_tls_expiry_timestamp_seconds{cluster="blue", instance="n3"}', values: "300x20 stale"}
      - {series: 'holdfast_tls_reload_failed{cluster="blue", instance="n1"}', values: "1x80"}
      - {series: 'holdfast_insecure{cluster="blue", instance="n4"}', values: "1x80"}
      - {series: 'holdfast_auth_enabled{cluster="blue", instance="n1"}', values: "1x20 stale"}
      - {series: 'holdfast_auth_enabled{cluster="blue", instance="n4"}', values: "_x40 0x40"}
      - {series: 'holdfast_auth_stale{cluster="blue", instance="n2"}', values: "1x80"}
      - {series: 'holdfast_token_expiry_timestamp_seconds{cluster="blue", instance="n1", of="devices"}', values: "1123200x80"}
      - {series: 'holdfast_token_expiry_timestamp_seconds{cluster="blue", instance="n2", of="devices"}', values: "1123200x80"}
      - {series: 'holdfast_audit_failing{cluster="blue", instance="n2"}', values: "1x80"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastCertificateExpiresSoon", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastCertificateExpiresNow", alertstate="firing", severity="critical", cluster="blue", instance="n2"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastCertificateExpiresNow", alertstate="firing", severity="critical", cluster="blue", instance="n3"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastCertificateReloadFailed", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastRightsStale", alertstate="firing", severity="warning", cluster="blue", instance="n2"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastTokenExpiresSoon", alertstate="firing", severity="warning", cluster="blue", of="devices"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastAuditFailing", alertstate="firing", severity="critical", cluster="blue", instance="n2"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastRightsTurnedOff", alertstate="firing", severity="critical", cluster="blue"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastInsecure", alertstate="firing", severity="warning", cluster="blue", instance="n4"}', value: 1}
  - name: namespaces near a limit by the sum of two nodes, one at its limit, and a full cache
    interval: 1m
    input_series:
      - {series: 'holdfast_namespace_kept_bytes{cluster="blue", instance="n1", namespace="store"}', values: "450x10"}
      - {series: 'holdfast_namespace_limit{cluster="blue", instance="n1", namespace="store", limit="bytes"}', values: "1000x10"}
      - {series: 'holdfast_namespace_operations_total{cluster="blue", instance="n1", namespace="busy", kind="read"}', values: "0+2700x10"}
      - {series: 'holdfast_namespace_kept_bytes{cluster="blue", instance="n2", namespace="store"}', values: "450x10"}
      - {series: 'holdfast_namespace_limit{cluster="blue", instance="n2", namespace="store", limit="bytes"}', values: "1000x10"}
      - {series: 'holdfast_namespace_operations_total{cluster="blue", instance="n2", namespace="busy", kind="read"}', values: "0+2700x10"}
      - {series: 'holdfast_namespace_kept_keys{cluster="blue", instance="n1", namespace="store"}', values: "5x10"}
      - {series: 'holdfast_namespace_limit{cluster="blue", instance="n1", namespace="store", limit="keys"}', values: "100x10"}
      - {series: 'holdfast_namespace_limit{cluster="blue", instance="n1", namespace="busy", limit="operations_per_s"}', values: "100x10"}
      - {series: 'holdfast_namespace_refusals_total{cluster="blue", instance="n1", namespace="busy", reason="BUSY", limit="watches"}', values: "0+5x10"}
      - {series: 'holdfast_namespace_refusals_total{cluster="blue", instance="n1", namespace="store", reason="INVALID", limit=""}', values: "0+5x10"}
      - {series: 'holdfast_namespace_bytes{cluster="blue", instance="n1", namespace="cache"}', values: "1000x10"}
      - {series: 'holdfast_namespace_limit{cluster="blue", instance="n1", namespace="cache", limit="bytes"}', values: "1000x10"}
      - {series: 'holdfast_namespace_kept_bytes{cluster="blue", instance="n1", namespace="cache"}', values: "0x10"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastNamespaceNearLimit", alertstate="firing", severity="warning", cluster="blue", namespace="store", limit="bytes"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastNamespaceNearLimit", alertstate="firing", severity="warning", cluster="blue", namespace="busy", limit="operations_per_s"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastNamespaceAtLimit", alertstate="firing", severity="warning", cluster="blue", namespace="busy", limit="watches"}', value: 1}
  - name: queues that fill up on one node, one that nobody takes, and one that is well
    interval: 1m
    input_series:
      - {series: 'holdfast_queue_fullness{cluster="blue", instance="n1", namespace="shop", consumer="slow"}', values: "0.5x10"}
      - {series: 'holdfast_queue_fullness{cluster="blue", instance="n2", namespace="shop", consumer="slow"}', values: "0x10"}
      - {series: 'holdfast_queue_fullness{cluster="blue", instance="n1", namespace="shop", consumer="down"}', values: "0.9x10"}
      - {series: 'holdfast_queue_fullness{cluster="blue", instance="n1", namespace="shop", consumer="well"}', values: "0.3x10"}
      - {series: 'holdfast_queue_fullness{cluster="blue", instance="n2", namespace="shop", consumer="well"}', values: "0.3x10"}
      - {series: 'holdfast_queue_oldest_seconds{cluster="blue", instance="n1", namespace="shop", consumer="forgotten"}', values: "400x10"}
      - {series: 'holdfast_queue_oldest_seconds{cluster="blue", instance="n1", namespace="shop", consumer="well"}', values: "200x10"}
      - {series: 'holdfast_queue_oldest_seconds{cluster="blue", instance="n2", namespace="shop", consumer="well"}', values: "200x10"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastQueueFilling", alertstate="firing", severity="warning", cluster="blue", namespace="shop", consumer="slow"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastQueueFilling", alertstate="firing", severity="warning", cluster="blue", namespace="shop", consumer="down"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastQueueNearlyFull", alertstate="firing", severity="critical", cluster="blue", namespace="shop", consumer="down"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastQueueStuck", alertstate="firing", severity="warning", cluster="blue", namespace="shop", consumer="forgotten"}', value: 1}
  - name: a recovered cluster that got no new nodes
    interval: 1m
    input_series:
      - {series: 'up{job="holdfast", cluster="other", instance="o1"}', values: "1x36"}
      - {series: 'holdfast_shards_short_of_replicas{cluster="blue", instance="n1"}', values: "4x40"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", severity="warning"}
        eval_time: 35m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastShardsShortOfReplicas", alertstate="firing", severity="warning", cluster="blue"}', value: 1}
  - name: a namespace with a shard whose nodes have never been scraped, beside one with all its leaders
    interval: 1m
    input_series:
      - {series: 'holdfast_namespace_shards{cluster="blue", instance="n1", namespace="torn"}', values: "3x10"}
      - {series: 'holdfast_namespace_led_shards{cluster="blue", instance="n1", namespace="torn"}', values: "2x10"}
      - {series: 'holdfast_namespace_shards{cluster="blue", instance="n1", namespace="whole"}', values: "3x10"}
      - {series: 'holdfast_namespace_shards{cluster="blue", instance="n2", namespace="whole"}', values: "3x10"}
      - {series: 'holdfast_namespace_led_shards{cluster="blue", instance="n1", namespace="whole"}', values: "2x10"}
      - {series: 'holdfast_namespace_led_shards{cluster="blue", instance="n2", namespace="whole"}', values: "1x10"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastShardsUncounted", alertstate="firing", severity="warning", cluster="blue", namespace="torn"}', value: 1}
  - name: a mirror that gets no pages, beside one that does
    interval: 1m
    input_series:
      - {series: 'holdfast_mirror_age_seconds{cluster="blue", instance="n1", namespace="left"}', values: "0+60x10"}
      - {series: 'holdfast_mirror_age_seconds{cluster="blue", instance="n1", namespace="fed"}', values: "0.2x10"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", severity="warning"}
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastMirrorBehind", alertstate="firing", severity="warning", cluster="blue", namespace="left"}', value: 1}
