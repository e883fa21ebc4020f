# Each case is healthy for 40 minutes, and then fails.
rule_files: [../holdfast-rules.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'holdfast_node_alive{cluster="c",instance="n1",node="n3"}', values: 1x40 0x40}
      - {series: 'holdfast_node_alive{cluster="c",instance="n2",node="n3"}', values: 1x40 0x40}
      - {series: 'holdfast_node_alive{cluster="c",node="n4"}', values: 0x40 0x40}
      - {series: 'holdfast_node_drained{cluster="c",node="n4"}', values: 1x40 1x40}
    alert_rule_test:
      - {alertname: HoldfastNodeDead, eval_time: 39m}
      - alertname: HoldfastNodeDead
        eval_time: 75m
        exp_alerts:
          - exp_labels: {cluster: c, node: n3, severity: critical}
            exp_annotations: {summary: "Node n3 is dead."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_quorum{cluster="c",instance="n1"}', values: 1x40 0x40}
      - {series: 'holdfast_quorum{cluster="c",instance="n2"}', values: 0x40 0x40}
    alert_rule_test:
      - {alertname: HoldfastQuorumLost, eval_time: 39m}
      - alertname: HoldfastQuorumLost
        eval_time: 75m
        exp_alerts:
          - exp_labels: {cluster: c, severity: critical}
            exp_annotations: {summary: "No node of cluster c has a quorum."}

  - interval: 1m
    input_series:
      - {series: 'up{job="holdfast",cluster="c"}', values: 1x40 0x40}
    alert_rule_test:
      - {alertname: HoldfastClusterUnreachable, eval_time: 39m}
      - alertname: HoldfastClusterUnreachable
        eval_time: 75m
        exp_alerts:
          - exp_labels: {cluster: c, severity: critical}
            exp_annotations: {summary: "No node can be scraped. The cluster is down, or the credential has expired or was revoked."}

  - interval: 1m
    input_series:
      - {series: 'up{job="holdfast",cluster="c",instance="n2"}', values: 0x40 0x40}
      - {series: 'holdfast_node_alive{cluster="c",instance="n1",node="n2"}', values: 0x40 1x40}
    alert_rule_test:
      - {alertname: HoldfastNodeUnreachable, eval_time: 39m}
      - alertname: HoldfastNodeUnreachable
        eval_time: 75m
        exp_alerts:
          - exp_labels: {job: holdfast, cluster: c, instance: n2, severity: warning}
            exp_annotations: {summary: "Node n2 is alive, but cannot be scraped."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_alert{cluster="c",app="shop",service="web",instance="n1",name="CrashLoop",severity="critical"}', values: _x40 1x40}
      - {series: 'holdfast_alert{name="NodeDead"}', values: 1x40 1x40}
    alert_rule_test:
      - {alertname: HoldfastAlert, eval_time: 39m}
      - alertname: HoldfastAlert
        eval_time: 75m
        exp_alerts:
          - exp_labels: {cluster: c, app: shop, service: web, name: CrashLoop, severity: critical}
            exp_annotations: {summary: "CrashLoop is firing. Run `holdfast cluster alerts` for details."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_service_desired_replicas{cluster="c",app="shop",service="web"}', values: 3x40 3x40}
      - {series: 'holdfast_service_ready_replicas{cluster="c",app="shop",service="web"}', values: 3x40 2x40}
    alert_rule_test:
      - {alertname: HoldfastReplicasMissing, eval_time: 39m}
      - alertname: HoldfastReplicasMissing
        eval_time: 75m
        exp_alerts:
          - exp_labels: {cluster: c, app: shop, service: web, severity: warning}
            exp_annotations: {summary: "shop/web has fewer ready replicas than desired."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_database_replication_lag_bytes{cluster="c",app="shop",service="web"}', values: 1000x40 300000000x40}
    alert_rule_test:
      - {alertname: HoldfastReplicationLag, eval_time: 39m}
      - alertname: HoldfastReplicationLag
        eval_time: 75m
        exp_alerts:
          - exp_labels: {cluster: c, app: shop, service: web, severity: warning}
            exp_annotations: {summary: "A standby of shop/web is more than 256 MiB behind."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_volume_snapshot_timestamp_seconds{volume="data",copy="false"}', values: 1x40 2x40}
      - {series: 'holdfast_volume_snapshot_timestamp_seconds{volume="data",copy="true"}', values: 1x40 1x40}
    alert_rule_test:
      - {alertname: HoldfastVolumeCopyBehind, eval_time: 39m}
      - alertname: HoldfastVolumeCopyBehind
        eval_time: 75m
        exp_alerts:
          - exp_labels: {volume: data, severity: warning}
            exp_annotations: {summary: "A snapshot of volume data has not been copied to another node for 30 minutes."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_session_bytes{cluster="c",app="shop",service="web"}', values: 80x40 95x40}
      - {series: 'holdfast_session_limit_bytes{cluster="c",app="shop",service="web"}', values: 100x40 100x40}
    alert_rule_test:
      - {alertname: HoldfastSessionStoreNearlyFull, eval_time: 39m}
      - alertname: HoldfastSessionStoreNearlyFull
        eval_time: 75m
        exp_alerts:
          - exp_labels: {cluster: c, app: shop, service: web, severity: warning}
            exp_annotations: {summary: "The sessions of shop/web use more than 90% of their limit."}

  - interval: 1m
    input_series:
      - {series: 'holdfast_session_has_leader{cluster="c",app="shop",service="web"}', values: 1x40 0x40}
    alert_rule_test:
      - {alertname: HoldfastSessionStoreUnavailable, eval_time: 39m}
      - alertname: HoldfastSessionStoreUnavailable
        eval_time: 75m
        exp_alerts:
          - exp_labels: {cluster: c, app: shop, service: web, severity: critical}
            exp_annotations: {summary: "The sessions of shop/web have no leader."}
