# Cases for the alerts on capacity, findings and Kubernetes, in the form of alerts.yaml.
rule_files: [../../deploy/prometheus-rules.yaml]
evaluation_interval: 1m

tests:
  - name: a busy node, a short restart, another busy program, and findings that pass or may wait
    interval: 1m
    input_series:
      - {series: 'up{job="holdfast", cluster="other", instance="o1"}', values: "1x32"}
      - {series: 'up{cluster="blue", instance="n1", job="holdfast"}', values: "1x31"}
      - {series: 'process_cpu_seconds_total{cluster="blue", instance="n1", job="holdfast"}', values: "0+48x31"}
      - {series: 'process_cpu_seconds_total{cluster="blue", instance="x", job="other"}', values: "0+120x31"}
      - {series: 'holdfast_connections{cluster="blue", instance="n1"}', values: "80x31"}
      - {series: 'holdfast_connections_limit{cluster="blue", instance="n1"}', values: "100x31"}
      - {series: 'holdfast_peer_connected{cluster="blue", instance="n1", node="3"}', values: "1x27 0x3"}
      - {series: 'holdfast_namespace_shards{cluster="blue", instance="n1", namespace="shop"}', values: "1x31"}
      - {series: 'holdfast_queue_refused_keys{cluster="blue", instance="n1", namespace="shop", consumer="rows"}', values: "0x25 1x5"}
      - {series: 'holdfast_findings{cluster="blue", instance="n1", kind="host-crowded"}', values: "1x20 stale"}
      - {series: 'holdfast_findings{cluster="blue", instance="n1", kind="upgrade-unfinished"}', values: "1x31"}
      - {series: 'holdfast_findings{cluster="blue", instance="n1", kind="spread"}', values: "1x31"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 31m
        exp_samples: []

  - name: a saturated node, and findings that outlast the restart of the node that reports them
    interval: 1m
    input_series:
      - {series: 'up{job="holdfast", cluster="other", instance="o1"}', values: "1x32"}
      - {series: 'process_cpu_seconds_total{cluster="blue", instance="n1", job="holdfast"}', values: "0+55x31"}
      - {series: 'holdfast_connections{cluster="blue", instance="n1"}', values: "81x31"}
      - {series: 'holdfast_connections_limit{cluster="blue", instance="n1"}', values: "100x31"}
      - {series: 'holdfast_queue_refused_keys{cluster="blue", instance="n1", namespace="shop", consumer="rows"}', values: "2x31"}
      - {series: 'holdfast_findings{cluster="blue", instance="n1", kind="host-crowded"}', values: "1x10 stale 1x19"}
      - {series: 'holdfast_findings{cluster="blue", instance="n2", kind="host-crowded"}', values: "_x20 1x11"}
      - {series: 'holdfast_findings{cluster="blue", instance="n1", kind="access-table-full"}', values: "1x31"}
      - {series: 'holdfast_findings{cluster="blue", instance="n1", kind="client-certificate"}', values: "1x31"}
      - {series: 'holdfast_findings{cluster="blue", instance="n1", kind="drain-stuck"}', values: "1x31"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 31m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastCpuHigh", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastConnectionsNearLimit", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastChangesRefused", alertstate="firing", severity="warning", cluster="blue", namespace="shop", consumer="rows"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastHostCrowded", alertstate="firing", severity="warning", cluster="blue"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastTableNearlyFull", alertstate="firing", severity="warning", cluster="blue", kind="access-table-full"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastClientCertificateExpiresSoon", alertstate="firing", severity="warning", cluster="blue"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastFindingPersists", alertstate="firing", severity="warning", cluster="blue", kind="drain-stuck"}', value: 1}

  - name: a pod whose target is gone
    interval: 1m
    input_series:
      - {series: 'up{cluster="blue", instance="n1", job="holdfast"}', values: "1x8"}
      - {series: 'up{cluster="blue", instance="n3", job="holdfast"}', values: "1 stale"}
      - {series: 'holdfast_peer_connected{cluster="blue", instance="n1", node="3"}', values: "1 0x7"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastNodeMissing", alertstate="firing", severity="warning", cluster="blue", node="3"}', value: 1}

  - name: a node whose scrapes fail raises only one alert
    interval: 1m
    input_series:
      - {series: 'up{cluster="blue", instance="n1", job="holdfast"}', values: "1x8"}
      - {series: 'up{cluster="blue", instance="n3", job="holdfast"}', values: "0x8"}
      - {series: 'holdfast_peer_connected{cluster="blue", instance="n1", node="3"}', values: "0x8"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastNodeDown", alertstate="firing", severity="warning", cluster="blue", job="holdfast", instance="n3"}', value: 1}

  - name: a scrape job without honor_labels
    interval: 1m
    input_series:
      - {series: 'holdfast_namespace_shards{cluster="blue", instance="n1", namespace="holdfast", exported_namespace="shop"}', values: "1x6"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastLabelsOverwritten", alertstate="firing", severity="warning", cluster="blue"}', value: 1}

  - name: an expiring certificate of a pod that has moved to another machine, and then to another address
    interval: 1m
    input_series:
      - {series: 'up{cluster="blue", instance="n1", job="holdfast", node="a"}', values: "1 stale"}
      - {series: 'holdfast_tls_expiry_timestamp_seconds{cluster="blue", instance="n1", node="a"}', values: "1 stale"}
      - {series: 'up{cluster="blue", instance="n1", job="holdfast", node="b"}', values: "_ 1 1 stale"}
      - {series: 'holdfast_tls_expiry_timestamp_seconds{cluster="blue", instance="n1", node="b"}', values: "_ 1 1 stale"}
      - {series: 'up{cluster="blue", instance="n2", job="holdfast", node="b"}', values: "_ _ _ 1 1"}
      - {series: 'holdfast_tls_expiry_timestamp_seconds{cluster="blue", instance="n2", node="b"}', values: "_ _ _ 1 1"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastCertificateExpiresNow", alertstate="firing", severity="critical", cluster="blue", instance="n1", node="b"}', value: 1}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastCertificateExpiresNow", alertstate="firing", severity="critical", cluster="blue", instance="n2", node="b"}', value: 1}

  - name: a cordoned node is stopped, a cordoned pod is gone, and a cordoned node catches up
    interval: 1m
    input_series:
      - {series: 'up{cluster="blue", instance="n1", job="holdfast"}', values: "1x10"}
      - {series: 'up{cluster="blue", instance="n2", job="holdfast"}', values: "1 0x9"}
      - {series: 'holdfast_node_info{cluster="blue", instance="n2", node="2"}', values: "1 stale"}
      - {series: 'holdfast_node_cordoned{cluster="blue", instance="n1", node="2"}', values: "_ 1x9"}
      - {series: 'holdfast_peer_connected{cluster="blue", instance="n1", node="2"}', values: "1 0x9"}
      - {series: 'up{cluster="green", instance="m1", job="holdfast"}', values: "1x10"}
      - {series: 'holdfast_node_cordoned{cluster="green", instance="m1", node="3"}', values: "1x10"}
      - {series: 'holdfast_peer_connected{cluster="green", instance="m1", node="3"}', values: "1 0x9"}
      - {series: 'holdfast_node_info{cluster="red", instance="r1", node="1"}', values: "1x10"}
      - {series: 'holdfast_node_cordoned{cluster="red", instance="r2", node="1"}', values: "1x10"}
      - {series: 'holdfast_shard_lag_entries{cluster="red", instance="r1", shard="2"}', values: "20000x10"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 10m}

  - name: a cordon hides no other node, and ends while its own node is still down
    interval: 1m
    input_series:
      - {series: 'up{cluster="blue", instance="n1", job="holdfast"}', values: "1x10"}
      - {series: 'up{cluster="blue", instance="n2", job="holdfast"}', values: "1 0x9"}
      - {series: 'holdfast_node_info{cluster="blue", instance="n2", node="2"}', values: "1 stale"}
      - {series: 'holdfast_node_cordoned{cluster="blue", instance="n1", node="2"}', values: "1x7 stale"}
      - {series: 'holdfast_peer_connected{cluster="blue", instance="n1", node="4"}', values: "1 0x9"}
      - {series: 'up{cluster="green", instance="m1", job="holdfast"}', values: "1x10"}
      - {series: 'up{cluster="green", instance="m2", job="holdfast"}', values: "1 0x9"}
      - {series: 'holdfast_node_info{cluster="green", instance="m2", node="2"}', values: "1 stale"}
      - {series: 'holdfast_node_cordoned{cluster="green", instance="m1", node="3"}', values: "1x10"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastNodeMissing", alertstate="firing", severity="warning", cluster="blue", node="4"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastNodeDown", alertstate="firing", severity="warning", cluster="green", instance="m2", job="holdfast"}', value: 1}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastNodeDown", alertstate="firing", severity="warning", cluster="blue", instance="n2", job="holdfast"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastNodeDown", alertstate="firing", severity="warning", cluster="green", instance="m2", job="holdfast"}', value: 1}

  - name: fresh certificates of 24 hours
    interval: 1m
    input_series:
      - {series: 'up{cluster="blue", instance="n1", job="holdfast"}', values: "1x16"}
      - {series: 'holdfast_tls_expiry_timestamp_seconds{cluster="blue", instance="n1"}', values: "86400x16"}
      - {series: 'holdfast_tls_alert_timestamp_seconds{cluster="blue", instance="n1", severity="warning"}', values: "64800x16"}
      - {series: 'holdfast_tls_alert_timestamp_seconds{cluster="blue", instance="n1", severity="critical"}', values: "75600x16"}
      - {series: 'holdfast_mqtt_expiry_timestamp_seconds{cluster="blue", instance="w1", of="broker"}', values: "86400x16"}
      - {series: 'holdfast_mqtt_alert_timestamp_seconds{cluster="blue", instance="w1", of="broker", severity="warning"}', values: "64800x16"}
      - {series: 'holdfast_mqtt_alert_timestamp_seconds{cluster="blue", instance="w1", of="broker", severity="critical"}', values: "75600x16"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 10m}

  - name: certificates of an hour that nobody renews
    interval: 1m
    input_series:
      - {series: 'up{cluster="blue", instance="n1", job="holdfast"}', values: "1x16"}
      - {series: 'holdfast_tls_expiry_timestamp_seconds{cluster="blue", instance="n1"}', values: "1200x16"}
      - {series: 'holdfast_tls_alert_timestamp_seconds{cluster="blue", instance="n1", severity="warning"}', values: "300x16"}
      - {series: 'holdfast_tls_alert_timestamp_seconds{cluster="blue", instance="n1", severity="critical"}', values: "750x16"}
      - {series: 'holdfast_mqtt_expiry_timestamp_seconds{cluster="blue", instance="w1", of="broker"}', values: "1200x16"}
      - {series: 'holdfast_mqtt_alert_timestamp_seconds{cluster="blue", instance="w1", of="broker", severity="warning"}', values: "300x16"}
      - {series: 'holdfast_mqtt_alert_timestamp_seconds{cluster="blue", instance="w1", of="broker", severity="critical"}', values: "750x16"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastCertificateExpiresSoon", alertstate="firing", severity="warning", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastMqttCertificateExpiresSoon", alertstate="firing", severity="warning", cluster="blue", instance="w1", of="broker"}', value: 1}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 14m
        exp_samples:
          - {labels: 'ALERTS{alertname="HoldfastCertificateExpiresNow", alertstate="firing", severity="critical", cluster="blue", instance="n1"}', value: 1}
          - {labels: 'ALERTS{alertname="HoldfastMqttCertificateExpiresNow", alertstate="firing", severity="critical", cluster="blue", instance="w1", of="broker"}', value: 1}
