# Cases as in alerts.yaml that last over a day. They are evaluated rarely, or they would take minutes.
rule_files: [../../deploy/prometheus-rules.yaml]
evaluation_interval: 30m

tests:
  - name: backups that have stopped, that never began, and that a new node has not heard of
    interval: 30m
    input_series:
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
