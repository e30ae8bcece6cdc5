# Prometheus alerts for Holdfast. docs/reference/metrics.md lists the metrics; tests/repo/alerts.yaml tests the rules.
#
# The rules expect the scrape job `holdfast`, and targets with the label `cluster`, as in
# docs/operations/monitoring.md. The label cannot come from the nodes, because a node that is down exports
# nothing, and its alert must still name the cluster.
#
# Nodes are scraped at different moments, and the last sample of a silent node stays valid until its next
# scrape has failed, which takes up to 25 s. Rules that compare nodes therefore wait for a minute.
#
# Targets may have further labels, as on Kubernetes. If `namespace` or `node` is among them, the scrape job
# needs `honor_labels: true`.
#
# The Helm chart adds a label to each `by (cluster`, so begin every grouping like that. Match other series with `on`.
#
# Rules on holdfast_findings look back two minutes, so that the restart of a node does not reset their `for`.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastClusterDown
        expr: sum by (cluster) (up{job="holdfast"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastclusterdown
          summary: "No node of cluster {{ $labels.cluster }} is responding"
          action: "Start the nodes with their existing data. Writes resume once a majority is up."
      - alert: HoldfastClusterNotScraped
        # Without targets, no other rule can fire.
        expr: >-
          group by (cluster) (last_over_time(up{job="holdfast"}[1h]))
          unless group by (cluster) (up{job="holdfast"})
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastclusternotscraped
          summary: "Prometheus no longer has any targets for cluster {{ $labels.cluster }}"
          action: "Check the scrape configuration. If the cluster was removed, the alert clears within an hour."
      - alert: HoldfastNothingScraped
        expr: absent_over_time(up{job="holdfast"}[1h])
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastnothingscraped
          summary: "Prometheus has no targets in a job named holdfast, so a node that is down raises no alert"
          action: "Check the name of the scrape job, and the labels by which Prometheus selects the ServiceMonitor."
      - alert: HoldfastNodeDown
        # A cordoned node may be down. The other nodes report its cordon, and its last samples tell its id.
        expr: >-
          up{job="holdfast"} == 0
          unless on (cluster, instance) (
            last_over_time(holdfast_node_info[1d]) and on (cluster, node) holdfast_node_cordoned
          )
        for: 30s
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastnodedown
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} is not responding"
          action: "Check the node's log and start it again. The cluster tolerates one failed node, but a second can stop writes."
      - alert: HoldfastNodeMissing
        # Service discovery drops the target of a deleted or pending pod, so HoldfastNodeDown cannot see it.
        expr: >-
          max by (cluster, node) (holdfast_peer_connected) == 0
          unless on (cluster, node) holdfast_node_cordoned
          unless on (cluster) ALERTS{alertname="HoldfastNodeDown"}
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastnodemissing
          summary: "No scraped node of cluster {{ $labels.cluster }} is connected to node {{ $labels.node }}"
          action: "Run holdfast cluster health. Start the node, or remove it from the cluster."
      - alert: HoldfastLabelsOverwritten
        expr: >-
          group by (cluster) (
            holdfast_namespace_shards{exported_namespace!=""} or holdfast_peer_connected{exported_node!=""}
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastlabelsoverwritten
          summary: "The scrape job of cluster {{ $labels.cluster }} overwrites the label namespace or node, so alerts and dashboards are wrong"
          action: "Set honor_labels: true in the scrape job, or honorLabels: true in the ServiceMonitor."
      - alert: HoldfastNodeKeepsCrashing
        # The node is down between its crashes, often too briefly for HoldfastNodeDown.
        expr: max_over_time(holdfast_recent_crashes[5m]) >= 3
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastnodekeepscrashing
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} has crashed 3 times or more within an hour"
          action: "Run holdfast cluster events. Read the node's log before each crash, and check the kernel log for OOM kills."
      - alert: HoldfastShardWithoutLeader
        # The second part finds shards whose nodes are all down: such a shard has no sample at all, not even 0.
        # A shard no longer exists if a node that had it was scraped without it. A follower with a quorum proves that
        # there is a leader, even if the leader is not scraped.
        expr: >-
          sum by (cluster, shard) (holdfast_shard_leading) == 0
          unless max by (cluster, shard) (holdfast_shard_quorum unless on (cluster, instance) up{job="holdfast"} == 0) == 1
          or group by (cluster, shard) (
            last_over_time(holdfast_shard_leading[1h]) and on (cluster, instance) up{job="holdfast"} == 0
          )
          unless group by (cluster, shard) (
            last_over_time(holdfast_shard_leading[1h]) and on (cluster, instance) up{job="holdfast"} == 1
          )
          unless group by (cluster, shard) (last_over_time((
            holdfast_shard_leading offset 15s unless holdfast_shard_leading
            and on (cluster, instance) up{job="holdfast"} == 1
          )[1h:15s]))
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastshardwithoutleader
          summary: "Shard {{ $labels.shard }} of cluster {{ $labels.cluster }} has no leader, so writes and linearizable reads fail"
          action: "Run holdfast cluster health, and bring a majority of the shard's nodes back."
      - alert: HoldfastShardsUncounted
        # Only leaders report sizes, queues, mirrors and jobs, so the alerts on those are silent without them.
        # Unlike the rule above, this one needs no sample of the missing nodes, so it still fires after an hour.
        expr: >-
          max by (cluster, namespace) (holdfast_namespace_shards)
          - sum by (cluster, namespace) (holdfast_namespace_led_shards) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastshardsuncounted
          summary: "{{ $value }} shards of namespace {{ $labels.namespace }} of cluster {{ $labels.cluster }} have no scraped leader, so the namespace's size and queues are unknown"
          action: "Run holdfast cluster health. Start the missing nodes, or add them to the scrape job."
      - alert: HoldfastPlacementWithoutMajority
        # Every node reports it, so it also fires when all nodes of the group are down.
        expr: max by (cluster) (holdfast_placement_quorum) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastplacementwithoutmajority
          summary: "The placement group of cluster {{ $labels.cluster }} has no majority, so replicas cannot be replaced and permissions cannot be revoked"
          action: "Run holdfast cluster health and start the missing nodes. If they are permanently lost, run holdfast recover plan."
      - alert: HoldfastShardsShortOfReplicas
        expr: max by (cluster) (holdfast_shards_short_of_replicas) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastshardsshortofreplicas
          summary: "{{ $value }} shards of cluster {{ $labels.cluster }} have fewer replicas than their namespace asks for"
          action: "Run holdfast plan explain. Add nodes, or lower the namespace's --replicas."
      - alert: HoldfastShardTwoLeaders
        # unless: after a restart of Prometheus, the last samples of a node that is down count for 5 minutes.
        expr: sum by (cluster, shard) (holdfast_shard_leading unless on (cluster, instance) up{job="holdfast"} == 0) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastshardtwoleaders
          summary: "Two nodes have claimed to lead shard {{ $labels.shard }} of cluster {{ $labels.cluster }} for longer than an election takes"
          action: "Run holdfast shard show {{ $labels.shard }}. Unless a node is scraped twice or two clusters share a label, report a bug."
      - alert: HoldfastTwoClusters
        expr: holdfast_other_cluster_nodes > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfasttwoclusters
          summary: "Node {{ $labels.instance }} has met a second cluster with the same name as {{ $labels.cluster }}, and clients may be using either"
          action: "Run holdfast cluster health to see the other cluster's addresses. Stop the cluster that you do not want to keep."
      - alert: HoldfastReplicaDiffers
        # last_over_time: the node that found the difference may restart.
        expr: min by (cluster, shard, node) (last_over_time(holdfast_replica_differs_at_index[5m]))
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastreplicadiffers
          summary: 'The replica of shard {{ $labels.shard }} of cluster {{ $labels.cluster }} on node {{ $labels.node }} differs from the others at index {{ printf "%.0f" $value }}'
          action: 'Run holdfast cluster health to see the affected keys. Follow "A replica differs" in the maintenance guide.'
      - alert: HoldfastReplicasNotCompared
        # A comparison needs all replicas, so it waits for a cordoned node that is down.
        expr: >-
          time() - max by (cluster, shard) (holdfast_replicas_compared_timestamp_seconds) > 6 * 3600
          unless on (cluster) (holdfast_node_cordoned and on (cluster, node) holdfast_peer_connected == 0)
        for: 6h
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastreplicasnotcompared
          summary: "The replicas of shard {{ $labels.shard }} of cluster {{ $labels.cluster }} have not been compared for hours"
          action: "Run holdfast cluster check, which compares them now or reports the replica that is not responding."
      - alert: HoldfastReplicaStopped
        expr: holdfast_replicas_stopped > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastreplicastopped
          summary: "A replica on {{ $labels.instance }} of cluster {{ $labels.cluster }} has stopped, and a restart did not fix it"
          action: "Run holdfast cluster health to see the shard and the cause."
      - alert: HoldfastMemoryNearlyFull
        # A node that is full of keys keeps its usage at about 85 %.
        expr: holdfast_memory_used_bytes / holdfast_memory_limit_bytes > 0.9
        for: 2m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastmemorynearlyfull
          summary: "Over 90 % of the memory available to {{ $labels.instance }} of cluster {{ $labels.cluster }} is used"
          action: "The node is reducing its memory for keys. Look for many watches or connections, or for other processes. Raise the limit or add nodes."
      - alert: HoldfastMemoryFull
        expr: holdfast_memory_full == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastmemoryfull
          summary: "{{ $labels.instance }} of cluster {{ $labels.cluster }} has no memory for more keys, so namespaces that never evict cannot grow"
          action: "Delete keys, raise the limit or add nodes. holdfast plan explain shows why no replica is being moved away."
      - alert: HoldfastLeaderChurn
        # A restart of each of five replicas can move the leader twice: away, and back by the planner.
        expr: max by (cluster, shard) (increase(holdfast_shard_leader_changes_total[10m])) > 12
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastleaderchurn
          summary: "The leader of shard {{ $labels.shard }} of cluster {{ $labels.cluster }} keeps changing"
          action: "Look for stalls (holdfast_loop_stall_seconds), slow disks, packet loss and a flapping node."
      - alert: HoldfastReplicaLagging
        # A node stays cordoned until it has caught up after its maintenance.
        expr: >-
          holdfast_shard_lag_entries > 10000
          unless on (cluster, instance) (holdfast_node_info and on (cluster, node) holdfast_node_cordoned)
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastreplicalagging
          summary: "The replica of shard {{ $labels.shard }} of cluster {{ $labels.cluster }} on {{ $labels.instance }} is behind"
          action: "If the node has just restarted, wait. Otherwise give it a dedicated core."
      - alert: HoldfastSlowSync
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(holdfast_wal_sync_seconds_bucket[5m]))) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastslowsync
          summary: "1 % of WAL syncs on {{ $labels.instance }} of cluster {{ $labels.cluster }} take over 50 ms, which delays writes"
          action: "Run holdfast cluster slow. Move other writers off the disk, or use a faster disk."
      - alert: HoldfastDiskFault
        # max_over_time: a disk that hangs repeatedly raises a single alert.
        expr: max_over_time(holdfast_disk_fault[2m]) == 1
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastdiskfault
          summary: "The disk of {{ $labels.instance }} of cluster {{ $labels.cluster }} hangs, or its data directory is gone or read-only"
          action: "Run holdfast cluster health to see the cause. Do not stop any other node until it is fixed."
      - alert: HoldfastDiskFull
        expr: holdfast_wal_disk_full == 1
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastdiskfull
          summary: "The disk of {{ $labels.instance }} of cluster {{ $labels.cluster }} is full, so the node refuses writes that add keys"
          action: "Delete keys or a namespace, or free up space. The node then resumes automatically."
      - alert: HoldfastDiskLow
        expr: holdfast_disk_needed_bytes / holdfast_disk_limit_bytes > 0.8 unless holdfast_wal_disk_full == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastdisklow
          summary: "{{ $labels.instance }} of cluster {{ $labels.cluster }} needs over 80 % of its disk space"
          action: "Enlarge the disk, delete keys or add nodes."
      - alert: HoldfastShardNearlyFull
        # Only keys that cannot be evicted count, because a cache is meant to be full.
        expr: max by (cluster, shard) (holdfast_shard_kept_bytes / holdfast_shard_budget_bytes) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastshardnearlyfull
          summary: "Shard {{ $labels.shard }} of cluster {{ $labels.cluster }} uses over 90 % of its budget, and will soon refuse writes"
          action: "Run holdfast shard show {{ $labels.shard }}. Delete keys, raise the namespace's budget, or split the shard."
      - alert: HoldfastNamespaceNearLimit
        # Only keys that cannot be evicted count, because a cache is meant to be full.
        expr: >-
          (
            label_replace(sum by (cluster, namespace) (holdfast_namespace_kept_bytes), "limit", "bytes", "", "")
            or label_replace(sum by (cluster, namespace) (holdfast_namespace_kept_keys), "limit", "keys", "", "")
            or label_replace(sum by (cluster, namespace) (holdfast_namespace_watches), "limit", "watches", "", "")
            or label_replace(sum by (cluster, namespace) (rate(holdfast_namespace_operations_total[2m])), "limit", "operations_per_s", "", "")
            or label_replace(sum by (cluster, namespace) (rate(holdfast_namespace_traffic_bytes_total[2m])), "limit", "bytes_per_s", "", "")
          ) / max by (cluster, namespace, limit) (holdfast_namespace_limit) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastnamespacenearlimit
          summary: "Namespace {{ $labels.namespace }} of cluster {{ $labels.cluster }} uses over 85 % of its limit on {{ $labels.limit }}"
          action: "Run holdfast namespace show {{ $labels.namespace }}. Raise the limit, or contact the namespace's owner."
      - alert: HoldfastNamespaceAtLimit
        expr: sum by (cluster, namespace, limit) (rate(holdfast_namespace_refusals_total{limit!=""}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastnamespaceatlimit
          summary: "The limit on {{ $labels.limit }} is refusing operations in namespace {{ $labels.namespace }} of cluster {{ $labels.cluster }}"
          action: "Run holdfast namespace show {{ $labels.namespace }}. Raise the limit, or contact the namespace's owner."
      - alert: HoldfastQueueFilling
        expr: max by (cluster, namespace, consumer) (holdfast_queue_fullness) > 0.4
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastqueuefilling
          summary: "A queue of consumer {{ $labels.consumer }} in namespace {{ $labels.namespace }} of cluster {{ $labels.cluster }} is over 40 % full"
          action: "Run holdfast namespace show {{ $labels.namespace }}. Fix the consumer, or give it a larger queue."
      - alert: HoldfastQueueNearlyFull
        expr: max by (cluster, namespace, consumer) (holdfast_queue_fullness) > 0.8
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastqueuenearlyfull
          summary: "A queue of consumer {{ $labels.consumer }} in namespace {{ $labels.namespace }} of cluster {{ $labels.cluster }} is over 80 % full. Soon writes will be refused, or the consumer will have to start over"
          action: "Run holdfast namespace show {{ $labels.namespace }}. Fix the consumer, or give it a larger queue."
      - alert: HoldfastQueueStuck
        expr: max by (cluster, namespace, consumer) (holdfast_queue_oldest_seconds) > 300
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastqueuestuck
          summary: "A change in namespace {{ $labels.namespace }} of cluster {{ $labels.cluster }} has waited over 5 minutes for consumer {{ $labels.consumer }}"
          action: "Run holdfast job list. Start the consumer, or drop it if it is not needed."
      - alert: HoldfastClockOff
        expr: abs(holdfast_clock_offset_seconds) > 0.5
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastclockoff
          summary: "The clock of {{ $labels.instance }} of cluster {{ $labels.cluster }} differs from the other nodes' clocks by more than 0.5 s"
          action: "Repair the time synchronisation (NTP) on the host."
      - alert: HoldfastLoopStalls
        expr: >-
          increase(holdfast_loop_stall_seconds_count[5m])
          - ignoring(le) increase(holdfast_loop_stall_seconds_bucket{le="0.5"}[5m]) > 3
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastloopstalls
          summary: "{{ $labels.instance }} of cluster {{ $labels.cluster }} stalls for over 0.5 s: too little CPU, swapping, or a pause of the machine"
          action: "Give the node a dedicated core, and stop its host from swapping."
      - alert: HoldfastBackupOld
        # For a daily backup. max: a node that was down or is new has not heard of the latest one.
        # abs: a time in the future comes from a wrong clock, so the real age is unknown.
        expr: abs(time() - (max by (cluster) (holdfast_backup_timestamp_seconds) > 0)) > 30 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastbackupold
          summary: "The latest backup of cluster {{ $labels.cluster }} is over 30 hours old"
          action: "Read the output of the job that runs holdfast backup create."
      - alert: HoldfastBackupMissing
        expr: max by (cluster) (holdfast_backup_timestamp_seconds) == 0
        for: 30h
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastbackupmissing
          summary: "Cluster {{ $labels.cluster }} has never had a full backup"
          action: "Schedule holdfast backup create. If the cluster needs no backups, remove this rule."
      - alert: HoldfastCertificateExpiresSoon
        # For a certificate with a short life, the node tells a later time from which to alert.
        expr: >-
          holdfast_tls_expiry_timestamp_seconds - time() < 14 * 86400
          unless ignoring (severity) holdfast_tls_alert_timestamp_seconds{severity="warning"} > time()
          unless (
            holdfast_tls_expiry_timestamp_seconds - time() < 2 * 86400
            unless ignoring (severity) holdfast_tls_alert_timestamp_seconds{severity="critical"} > time()
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastcertificateexpiressoon
          summary: "The certificate of {{ $labels.instance }} of cluster {{ $labels.cluster }}, or its CA, expires within 14 days"
          action: "Run holdfast certs renew and install the new files. No restart is needed."
      - alert: HoldfastCertificateExpiresNow
        # last_over_time: scrapes fail after the expiry. unless: ignore targets that are gone, such as a replaced pod.
        # It compares all labels, because a pod that has moved keeps its `instance`.
        expr: >-
          last_over_time(holdfast_tls_expiry_timestamp_seconds[1h]) - time() < 2 * 86400
          unless ignoring (severity) last_over_time(holdfast_tls_alert_timestamp_seconds{severity="critical"}[1h]) > time()
          unless ignoring (job) (last_over_time(up{job="holdfast"}[1h]) unless up{job="holdfast"})
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastcertificateexpiresnow
          summary: "The certificate of {{ $labels.instance }} of cluster {{ $labels.cluster }}, or its CA, expires within 2 days or has expired"
          action: "Renew it now, because no client can connect to a node with an expired certificate."
      - alert: HoldfastCertificateReloadFailed
        expr: holdfast_tls_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastcertificatereloadfailed
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} cannot use its new certificate files"
          action: "See /readyz for the cause. Fix the files before you restart the node, or it will fail to start."
      - alert: HoldfastInsecure
        expr: holdfast_insecure == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastinsecure
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} accepts unauthenticated clients"
          action: "Anyone who reaches it can read and change everything. See /readyz for the cause, and require TLS or enable access control."
      - alert: HoldfastRightsTurnedOff
        expr: >-
          max by (cluster) (holdfast_auth_enabled) == 0
          and max by (cluster) (max_over_time(holdfast_auth_enabled[1d])) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastrightsturnedoff
          summary: "Access control in cluster {{ $labels.cluster }} was on within the last day, and is now off"
          action: "Every client that can connect may do everything. Run holdfast auth enable, and read the audit logs."
      - alert: HoldfastRightsStale
        expr: holdfast_auth_stale == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastrightsstale
          summary: "Revocations do not reach node {{ $labels.instance }} of cluster {{ $labels.cluster }}"
          action: "The node has lost contact with the placement leader. Run holdfast cluster health."
      - alert: HoldfastTokenExpiresSoon
        expr: min by (cluster, of) (holdfast_token_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfasttokenexpiressoon
          summary: "A token of the {{ $labels.of }} of cluster {{ $labels.cluster }} expires within 14 days, or has just expired"
          action: "Run holdfast token list. Extend the signing key, or rotate the token and revoke the old one."
      - alert: HoldfastAuditFailing
        expr: holdfast_audit_failing == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastauditfailing
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} cannot write its audit log"
          action: "See /readyz for the cause. Do not restart the node, because unwritten records are held in its memory."
      - alert: HoldfastCpuHigh
        # A node is one event loop, so further cores do not help it.
        expr: max by (cluster, instance) (rate(process_cpu_seconds_total{job="holdfast"}[5m])) > 0.85
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastcpuhigh
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} uses over 85 % of a core, and cannot use more than one"
          action: "Run holdfast shard top --keys. Spread the load, or add nodes."
      - alert: HoldfastConnectionsNearLimit
        expr: max by (cluster, instance) (holdfast_connections / holdfast_connections_limit) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastconnectionsnearlimit
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} uses over 80 % of its connections"
          action: "Look for a client that leaks connections. Raise connections_max and the limit on open files, or add nodes."
      - alert: HoldfastChangesRefused
        expr: sum by (cluster, namespace, consumer) (holdfast_queue_refused_keys) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastchangesrefused
          summary: "Consumer {{ $labels.consumer }} in namespace {{ $labels.namespace }} of cluster {{ $labels.cluster }} has refused changes, which wait for an operator"
          action: "Run holdfast write-behind refused JOB -n {{ $labels.namespace }} to see why. Fix the cause, and then retry or discard them."
      - alert: HoldfastHostCrowded
        expr: max by (cluster) (max_over_time(holdfast_findings{kind="host-crowded"}[2m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfasthostcrowded
          summary: "The loss of one host would stop a shard of cluster {{ $labels.cluster }}"
          action: "Run holdfast cluster health to see the host, and keep it running. Add a host."
      - alert: HoldfastTableNearlyFull
        expr: >-
          max by (cluster, kind) (max_over_time(holdfast_findings{
            kind=~"access-table-full|table-full"
          }[2m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfasttablenearlyfull
          summary: "Cluster {{ $labels.cluster }} uses over 85 % of a fixed limit ({{ $labels.kind }})"
          action: "Run holdfast cluster health to see which one, and remove what you no longer need."
      - alert: HoldfastClientCertificateExpiresSoon
        expr: max by (cluster) (max_over_time(holdfast_findings{kind="client-certificate"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastclientcertificateexpiressoon
          summary: "A client of cluster {{ $labels.cluster }} uses a certificate that expires within 14 days"
          action: "Run holdfast cluster health to see the client, and renew its certificate."
      - alert: HoldfastFindingPersists
        expr: >-
          max by (cluster, kind) (max_over_time(holdfast_findings{
            kind=~"access|conflict|drain-stuck|groups-frozen|index-missing|job-unsafe|link-broken|plan-overdue|session-table-full|shard-clock|source-fenced"
          }[2m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastfindingpersists
          summary: "Cluster {{ $labels.cluster }} has had the finding {{ $labels.kind }} for 30 minutes"
          action: "Run holdfast cluster health, and follow its advice."
      - alert: HoldfastMaintenanceUnfinished
        expr: >-
          max by (cluster, kind) (max_over_time(holdfast_findings{
            kind=~"job-paused|leftover-data|node-draining|node-expected|planner-paused|unchecked|upgrade-unfinished"
          }[2m])) > 0
        for: 3d
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastmaintenanceunfinished
          summary: "Cluster {{ $labels.cluster }} has been waiting for an operator for 3 days ({{ $labels.kind }})"
          action: "Run holdfast cluster health, and follow its advice."
  # These rules expect workers in the scrape job `holdfast-worker`. See docs/guide/workers.md.
  - name: holdfast-jobs
    rules:
      - alert: HoldfastJobUnheld
        # The metric comes from the nodes, so the alert fires even if there is no worker at all.
        expr: max by (cluster, namespace, name) (holdfast_job_unheld{phase="waiting"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastjobunheld
          summary: "No worker is running job {{ $labels.namespace }}/{{ $labels.name }} of cluster {{ $labels.cluster }}"
          action: "Run holdfast job list to see why. Start a worker that has the job's destination, before its queue is full."
      - alert: HoldfastJobStopped
        expr: max by (cluster, namespace, name) (holdfast_job_unheld{phase="stopped"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastjobstopped
          summary: "Job {{ $labels.namespace }}/{{ $labels.name }} of cluster {{ $labels.cluster }} has stopped and is waiting for an operator"
          action: "Run holdfast job show {{ $labels.namespace }}/{{ $labels.name }} to see the cause and the command that resolves it."
      - alert: HoldfastJobFailing
        # The first half looks back, because such a job moves between workers. The second finds a job that works
        # for a moment between its failures.
        expr: >-
          max by (cluster, namespace, name) (max_over_time(holdfast_job_running[1m])) == 0
          or sum by (cluster, namespace, name) (increase(holdfast_job_failures_total[2m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastjobfailing
          summary: "Job {{ $labels.namespace }}/{{ $labels.name }} of cluster {{ $labels.cluster }} keeps failing"
          action: "Run holdfast job show {{ $labels.namespace }}/{{ $labels.name }} to see the cause. The job resumes automatically once it is fixed."
      - alert: HoldfastJobLagging
        expr: max by (cluster, namespace, name) (holdfast_job_lag_seconds{kind!="follow"}) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastjoblagging
          summary: "Job {{ $labels.namespace }}/{{ $labels.name }} of cluster {{ $labels.cluster }} is more than a minute behind"
          action: "The job's destination or worker is slower than the writers. Check the load on both."
      - alert: HoldfastTableBehind
        # The metric comes from the nodes, so the alert also fires for a job that is paused or has no worker.
        expr: time() - max by (cluster, namespace, name) (holdfast_table_current_timestamp_seconds) > 120
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfasttablebehind
          summary: "Job {{ $labels.namespace }}/{{ $labels.name }} of cluster {{ $labels.cluster }} is more than two minutes behind its table, and its backlog may be growing"
          action: "Run holdfast follow status {{ $labels.namespace }}/{{ $labels.name }} to see the backlog and the cause."
      - alert: HoldfastTableTriggerMissing
        expr: max by (cluster, namespace, name) (holdfast_table_trigger_missing) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfasttabletriggermissing
          summary: "The table of job {{ $labels.namespace }}/{{ $labels.name }} of cluster {{ $labels.cluster }} has no working trigger, so its changes do not arrive"
          action: "Run the SQL that holdfast follow status {{ $labels.namespace }}/{{ $labels.name }} --sql prints."
      - alert: HoldfastTableRowsRefused
        expr: max by (cluster, namespace, name) (holdfast_table_refused_rows) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfasttablerowsrefused
          summary: "Job {{ $labels.namespace }}/{{ $labels.name }} of cluster {{ $labels.cluster }} cannot store some rows of its table, whose devices keep their earlier settings"
          action: "Run holdfast follow status {{ $labels.namespace }}/{{ $labels.name }} to see the rows and the reasons. Correct the rows or the schema."
      - alert: HoldfastRolloutAborted
        expr: max by (cluster, namespace, name) (holdfast_rollout_aborted) == 1
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastrolloutaborted
          summary: "Rollout {{ $labels.name }} in namespace {{ $labels.namespace }} of cluster {{ $labels.cluster }} has aborted, and some devices still have its values"
          action: "Run holdfast rollout status {{ $labels.name }} -n {{ $labels.namespace }} to see why. Then run holdfast rollout undo {{ $labels.name }} -n {{ $labels.namespace }}, or holdfast rollout abort {{ $labels.name }} -n {{ $labels.namespace }} to keep the values."
      # Firmware that follows the guide syncs at least every 90 minutes.
      - alert: HoldfastRolloutWaits
        expr: time() - min by (cluster, namespace, name) (holdfast_rollout_waits_since_timestamp_seconds) > 5400
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastrolloutwaits
          summary: "Rollout {{ $labels.name }} in namespace {{ $labels.namespace }} of cluster {{ $labels.cluster }} has waited for silent devices for 90 minutes, so its change may have harmed them"
          action: "Run holdfast rollout status {{ $labels.name }} --devices unknown -n {{ $labels.namespace }} to see the devices. Then undo the rollout, or excuse those that are off for another reason."
      - alert: HoldfastMirrorBehind
        expr: max by (cluster, namespace) (holdfast_mirror_age_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastmirrorbehind
          summary: "Mirror {{ $labels.namespace }} in cluster {{ $labels.cluster }} is more than a minute behind, or is incomplete"
          action: "Run holdfast mirror status to see the cause. Promoting the mirror now would lose the changes that it lacks."
      - alert: HoldfastMqttCertificateExpiresSoon
        # of: bridge and broker come from workers, devices and replaced from `holdfast certs show --metrics`.
        expr: >-
          holdfast_mqtt_expiry_timestamp_seconds{of!="replaced"} - time() < 14 * 86400
          unless ignoring (severity) holdfast_mqtt_alert_timestamp_seconds{severity="warning"} > time()
          unless (
            holdfast_mqtt_expiry_timestamp_seconds - time() < 2 * 86400
            unless ignoring (severity) holdfast_mqtt_alert_timestamp_seconds{severity="critical"} > time()
          )
          or holdfast_mqtt_expiry_timestamp_seconds{of="replaced"} - time() < 14 * 86400 > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastmqttcertificateexpiressoon
          summary: "A certificate for MQTT ({{ $labels.of }}) of cluster {{ $labels.cluster }}, or its CA, expires within 14 days"
          action: "Run holdfast certs renew in the folder of the broker's CA, and install the new files."
      - alert: HoldfastMqttCertificateExpiresNow
        expr: >-
          holdfast_mqtt_expiry_timestamp_seconds{of!="replaced"} - time() < 2 * 86400
          unless ignoring (severity) holdfast_mqtt_alert_timestamp_seconds{severity="critical"} > time()
        labels: {severity: critical}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastmqttcertificateexpiresnow
          summary: "A certificate for MQTT ({{ $labels.of }}) of cluster {{ $labels.cluster }}, or its CA, expires within 2 days or has expired"
          action: "Renew it now, because you cannot send a new certificate to a device that can no longer connect."
      - alert: HoldfastDeviceExpiryUnknown
        expr: >-
          count by (cluster) (holdfast_mqtt_expiry_timestamp_seconds{of="bridge"})
          unless on (cluster) holdfast_mqtt_expiry_timestamp_seconds{of="devices"}
        for: 1h
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastdeviceexpiryunknown
          summary: "The expiry dates of the MQTT device certificates of cluster {{ $labels.cluster }} are not monitored"
          action: "Export holdfast certs show --metrics. If devices have no certificates, or their CA warns you, remove this rule."
      - alert: HoldfastWorkerDown
        expr: up{job="holdfast-worker"} == 0 or holdfast_worker_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastworkerdown
          summary: "Worker {{ $labels.instance }} of cluster {{ $labels.cluster }} cannot take jobs"
          action: "Start the worker, or see its /readyz for the cause."
      - alert: HoldfastWorkerConfigInvalid
        expr: holdfast_worker_config_valid == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          runbook_url: docs/operations/runbooks.md#holdfastworkerconfiginvalid
          summary: "Worker {{ $labels.instance }} of cluster {{ $labels.cluster }} cannot use its changed configuration"
          action: "See the worker's log for the cause. Fix the files before you restart the worker, or it will fail to start."
