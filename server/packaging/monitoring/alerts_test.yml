# Tests of the alerts: promtool test rules server/packaging/monitoring/alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster of three, and one with n = 1, which no node can replace
    interval: 15s
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: "1x240" }
      - { series: 'quorate_leader{job="quorate", instance="a"}', values: "1x240" }
      - { series: 'quorate_leader{job="quorate", instance="b"}', values: "0x240" }
      - { series: 'quorate_voters{job="quorate", instance="a"}', values: "3x240" }
      - { series: 'quorate_healthy_voters{job="quorate", instance="a"}', values: "3x240" }
      - { series: 'quorate_quorum{job="quorate", instance="a", kind="write"}', values: "2x240" }
      - { series: 'quorate_quorum{job="quorate", instance="a", kind="election"}', values: "2x240" }
      - { series: 'quorate_voters{job="quorate-1", instance="c"}', values: "3x240" }
      - { series: 'quorate_healthy_voters{job="quorate-1", instance="c"}', values: "2x240" }
      - { series: 'quorate_quorum{job="quorate-1", instance="c", kind="write"}', values: "1x240" }
      - { series: 'quorate_quorum{job="quorate-1", instance="c", kind="election"}', values: "3x240" }
      - { series: 'quorate_writes_total{job="quorate", outcome="ok"}', values: "0+100x240" }
      - { series: 'quorate_writes_total{job="quorate", outcome="unknown"}', values: "0x240" }
      - { series: 'quorate_elections_total{job="quorate", step="won"}', values: "1x240" }
      - { series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a"}', values: "2000000x240" }
      - { series: 'quorate_certificate_files_wrong{job="quorate", instance="a"}', values: "0x240" }
      - { series: 'quorate_client_certificate_expiry_timestamp_seconds{job="quorate", instance="a"}', values: "2000000x240" }
      - { series: 'quorate_client_connections{job="quorate", instance="a"}', values: "80x240" }
      - { series: 'quorate_client_connections_limit{job="quorate", instance="a"}', values: "100x240" }
    promql_expr_test:
      - { expr: 'count(ALERTS) or vector(0)', eval_time: 50m, exp_samples: [{ labels: "{}", value: 0 }] }

  - name: two failed writes raise no alarm, and a node that is down none about its links
    interval: 15s
    input_series:
      - { series: 'quorate_writes_total{job="quorate", outcome="unknown"}', values: "0x8 1x3 2x60" }
      - { series: 'up{job="quorate", instance="b"}', values: "0x72" }
      - { series: 'quorate_linked{job="quorate", instance="a", node="2"}', values: "0x72" }
    alert_rule_test:
      - { alertname: QuorateWritesFail, eval_time: 7m30s, exp_alerts: [] }
      - { alertname: QuorateLinkMissing, eval_time: 7m30s, exp_alerts: [] }

  - name: each alert fires when its cause is there
    interval: 15s
    input_series:
      - { series: 'up{job="quorate", instance="b"}', values: "0x240" }
      - { series: 'quorate_leader{job="quorate", instance="a"}', values: "0x240" }
      - { series: 'quorate_voters{job="quorate", instance="a"}', values: "3x240" }
      - { series: 'quorate_healthy_voters{job="quorate", instance="a"}', values: "2x240" }
      - { series: 'quorate_quorum{job="quorate", instance="a", kind="write"}', values: "2x240" }
      - { series: 'quorate_quorum{job="quorate", instance="a", kind="election"}', values: "2x240" }
      - { series: 'quorate_diverged{job="quorate", instance="a"}', values: "1x240" }
      - { series: 'quorate_linked{job="quorate-2", instance="d", node="3"}', values: "0x240" }
      - { series: 'quorate_follower_behind_seconds{job="quorate", instance="a", node="3"}', values: "0+15x240" }
      - { series: 'quorate_obstacle{job="quorate", instance="a", kind="disk-full"}', values: "1x240" }
      - { series: 'quorate_obstacle{job="quorate", instance="b", kind="disk-stalled"}', values: "1x240" }
      - { series: 'quorate_obstacle{job="quorate", instance="c", kind="memory-full"}', values: "1x240" }
      - { series: 'quorate_memory_bytes{job="quorate", instance="a"}', values: "90x240" }
      - { series: 'quorate_memory_limit_bytes{job="quorate", instance="a"}', values: "100x240" }
      - { series: 'quorate_log_sync_duration_seconds_bucket{job="quorate", instance="a", le="0.1"}', values: "0x240" }
      - { series: 'quorate_log_sync_duration_seconds_bucket{job="quorate", instance="a", le="0.25"}', values: "0+9x240" }
      - { series: 'quorate_log_sync_duration_seconds_bucket{job="quorate", instance="a", le="+Inf"}', values: "0+9x240" }
      - { series: 'quorate_elections_total{job="quorate", instance="a", step="won"}', values: "0+1x240" }
      - { series: 'quorate_writes_total{job="quorate", instance="a", outcome="no_quorum"}', values: "0+1x240" }
      - { series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a"}', values: "1000000x240" }
      - { series: 'quorate_certificate_files_wrong{job="quorate", instance="a"}', values: "1x240" }
      - { series: 'quorate_client_certificate_expiry_timestamp_seconds{job="quorate", instance="a"}', values: "1000000x240" }
      - { series: 'quorate_client_connections{job="quorate", instance="a"}', values: "90x240" }
      - { series: 'quorate_client_connections_limit{job="quorate", instance="a"}', values: "100x240" }
    promql_expr_test:
      - expr: 'sort_desc(count by (alertname) (ALERTS{alertstate="firing"}))'
        eval_time: 50m
        exp_samples:
          - { labels: '{alertname="QuorateCertificateExpires"}', value: 1 }
          - { labels: '{alertname="QuorateCertificateUnusable"}', value: 1 }
          - { labels: '{alertname="QuorateClientCertificateExpires"}', value: 1 }
          - { labels: '{alertname="QuorateConnectionsNearlyFull"}', value: 1 }
          - { labels: '{alertname="QuorateDataDiffers"}', value: 1 }
          - { labels: '{alertname="QuorateDiskFull"}', value: 1 }
          - { labels: '{alertname="QuorateDiskStalled"}', value: 1 }
          - { labels: '{alertname="QuorateFollowerBehind"}', value: 1 }
          - { labels: '{alertname="QuorateFrequentElections"}', value: 1 }
          - { labels: '{alertname="QuorateLinkMissing"}', value: 1 }
          - { labels: '{alertname="QuorateMemoryFull"}', value: 1 }
          - { labels: '{alertname="QuorateMemoryNearlyFull"}', value: 1 }
          - { labels: '{alertname="QuorateNoLeader"}', value: 1 }
          - { labels: '{alertname="QuorateNoSpareNode"}', value: 1 }
          - { labels: '{alertname="QuorateNodeDown"}', value: 1 }
          - { labels: '{alertname="QuorateSlowLogSyncs"}', value: 1 }
          - { labels: '{alertname="QuorateWritesFail"}', value: 1 }
