# Cases as in alerts.yaml that last many hours. They are evaluated rarely, or they would take minutes.
rule_files: [../../deploy/prometheus-rules.yaml]
evaluation_interval: 30m

tests:
  - name: daily backups and regular comparisons; a difference and a shortage that were repaired
    interval: 30m
    input_series:
      - {series: 'up{job="holdfast", cluster="other", instance="o1"}', values: "1x63"}
      - {series: 'holdfast_backup_timestamp_seconds{cluster="blue", instance="n1"}', values: "60x48 86400x15"}
      - {series: 'holdfast_replicas_compared_timestamp_seconds{cluster="blue", instance="n1", shard="2"}', values: "0+1800x64"}
      - {series: 'holdfast_replica_differs_at_index{cluster="blue", instance="n1", shard="2", node="3"}', values: "12x2 stale"}
      - {series: 'holdfast_shards_short_of_replicas{cluster="blue", instance="n1"}', values: "4x2 0x61"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 31h, exp_samples: []}

  - name: backups that have stopped, that never began, and that a new node has not heard of
    interval: 30m
    input_series:
      - {series: 'up{job="holdfast", cluster="other", instance="o1"}', values: "1x63"}
      - {series: 'holdfast_backup_timestamp_seconds{cluster="blue", instance="n1"}', values: "60x64"}
      - {series: 'holdfast_backup_timestamp_seconds{cluster="green", instance="m1"}', values: "0x64"}
      - {series: 'holdfast_backup_timestamp_seconds{cluster="red", instance="r1"}', values: "60x48 86400x15"}
      - {series: 'holdfast_backup_timestamp_seconds{cluster="red", instance="r2"}', values: "60x64"}
      - {series: 'holdfast_backup_timestamp_seconds{cluster="red", instance="r3"}', values: "0x64"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 29h, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 31h
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastBackupOld", alertstate="firing", severity="warning", cluster="blue"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastBackupMissing", alertstate="firing", severity="warning", cluster="green"}', value: 1}

  - name: a replica that differs, and a shard that neither its former nor its present leader has compared lately
    interval: 30m
    input_series:
      - {series: 'up{job="holdfast", cluster="other", instance="o1"}', values: "1x27"}
      - {series: 'holdfast_replica_differs_at_index{cluster="blue", instance="n1", shard="2", node="3"}', values: "1234567x28"}
      - {series: 'holdfast_replicas_compared_timestamp_seconds{cluster="blue", instance="n1", shard="2"}', values: "0+1800x28"}
      - {series: 'holdfast_replicas_compared_timestamp_seconds{cluster="blue", instance="n2", shard="2"}', values: "60x28"}
      - {series: 'holdfast_replicas_compared_timestamp_seconds{cluster="blue", instance="n1", shard="3"}', values: "60x28"}
      - {series: 'holdfast_replicas_compared_timestamp_seconds{cluster="blue", instance="n2", shard="3"}', values: "0x28"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 13h
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastReplicaDiffers", alertstate="firing", severity="critical", cluster="blue", shard="2", node="3"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastReplicasNotCompared", alertstate="firing", severity="warning", cluster="blue", shard="3"}', value: 1}

  - name: an upgrade that nobody finalizes
    interval: 30m
    input_series:
      - {series: 'up{job="holdfast", cluster="other", instance="o1"}', values: "1x147"}
      - {series: 'holdfast_findings{cluster="blue", instance="n1", kind="upgrade-unfinished"}', values: "1x146"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 71h
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 73h
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastMaintenanceUnfinished", alertstate="firing", severity="warning", cluster="blue", kind="upgrade-unfinished"}', value: 1}

  - name: replicas are not compared while a cordoned node is down
    interval: 30m
    input_series:
      - {series: 'up{job="holdfast", cluster="blue", instance="n1"}', values: "1x26"}
      - {series: 'holdfast_replicas_compared_timestamp_seconds{cluster="blue", instance="n1", shard="2"}', values: "60x26"}
      - {series: 'holdfast_node_cordoned{cluster="blue", instance="n1", node="3"}', values: "1x26"}
      - {series: 'holdfast_peer_connected{cluster="blue", instance="n1", node="3"}', values: "0x26"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 13h}
