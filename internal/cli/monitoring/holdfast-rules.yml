# Alert rules for Holdfast. Every member reports the cluster's state, so the rules aggregate over instances.
# Workers are less trusted, and must not be able to mask a dead node or lost quorum.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastNodeDead
        expr: max by (cluster, node) (holdfast_node_alive{role!="worker"}) == 0 unless max by (cluster, node) (holdfast_node_drained{role!="worker"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} is dead."

      - alert: HoldfastQuorumLost
        expr: max by (cluster) (holdfast_quorum{role!="worker"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "No node of cluster {{ $labels.cluster }} has a quorum."

      - alert: HoldfastClusterUnreachable
        expr: max by (cluster) (up{job="holdfast"}) == 0 or absent(up{job="holdfast"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node can be scraped. The cluster is down, or the credential has expired or was revoked."

      - alert: HoldfastNodeUnreachable
        expr: >-
          up{job="holdfast"} == 0
          and on (cluster, instance) label_replace(max by (cluster, node) (holdfast_node_alive{role!="worker"}) == 1, "instance", "$1", "node", "(.*)")
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} is alive, but cannot be scraped."

      # All other conditions that Holdfast detects itself. Route them by the labels name and severity.
      - alert: HoldfastAlert
        expr: max without (instance, job, role) (holdfast_alert{name!="NodeDead"})
        for: 15s
        annotations:
          summary: "{{ $labels.name }} is firing. Run `holdfast cluster alerts` for details."

      - alert: HoldfastReplicasMissing
        expr: max by (cluster, app, service) (holdfast_service_desired_replicas - holdfast_service_ready_replicas) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.app }}/{{ $labels.service }} has fewer ready replicas than desired."

      - alert: HoldfastReplicationLag
        expr: max by (cluster, app, service) (holdfast_database_replication_lag_bytes) > 256 * 2^20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A standby of {{ $labels.app }}/{{ $labels.service }} is more than 256 MiB behind."

      - alert: HoldfastVolumeCopyBehind
        expr: >-
          max by (cluster, app, volume) (holdfast_volume_snapshot_timestamp_seconds{copy="false"} offset 15m)
          > max by (cluster, app, volume) (holdfast_volume_snapshot_timestamp_seconds{copy="true"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A snapshot of volume {{ $labels.volume }} has not been copied to another node for 30 minutes."

      - alert: HoldfastSessionStoreNearlyFull
        expr: max by (cluster, app, service) (holdfast_session_bytes / holdfast_session_limit_bytes) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The sessions of {{ $labels.app }}/{{ $labels.service }} use more than 90% of their limit."

      - alert: HoldfastSessionStoreUnavailable
        expr: max by (cluster, app, service) (holdfast_session_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The sessions of {{ $labels.app }}/{{ $labels.service }} have no leader."
