# Tests of the alerts: promtool test rules server/packaging/monitoring/alerts_test.yml
rule_files: [alerts.yml, redis-alerts.yml]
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
      - { series: 'quorate_disk_usable_bytes{job="quorate", instance="a"}', values: "1x240" }
      - { series: 'quorate_disk_needed_bytes{job="quorate", instance="a"}', values: "2x240" }
      - { series: 'quorate_checkpoint_failures_total{job="quorate", instance="a"}', values: "0+1x240" }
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
          - { labels: '{alertname="QuorateDiskLow"}', value: 1 }
          - { labels: '{alertname="QuorateCheckpointsFail"}', value: 1 }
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

  - name: a leader that refuses writes for the disk of a follower is not blamed
    interval: 15s
    input_series:
      - { series: 'quorate_obstacle{job="quorate", instance="a", kind="disk-full"}', values: "1x8" }
      - { series: 'quorate_disk_blocks_writes{job="quorate", instance="a", node="1"}', values: "0x8" }
      - { series: 'quorate_disk_blocks_writes{job="quorate", instance="a", node="3"}', values: "1x8" }
    alert_rule_test:
      - alertname: QuorateDiskFull
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, job: quorate, instance: a, node: "3" }
            exp_annotations:
              summary: "The disk of node 3 is full, so quorate refuses writes"
              action: "Free space on the disk. The node goes on by itself: docs/monitoring.md#alerts"

  - name: slow links name their common end or else both ends, and a short slowness raises no alarm
    interval: 15s
    input_series:
      - { series: 'quorate_link_slow{job="quorate", instance="a", node="3"}', values: "1x20" }
      - { series: 'quorate_link_slow{job="quorate", instance="b", node="3"}', values: "1x20" }
      - { series: 'quorate_link_slow{job="quorate", instance="c", node="1"}', values: "1x20" }
      - { series: 'quorate_link_slow{job="quorate", instance="c", node="2"}', values: "1x20" }
      - { series: 'quorate_link_slow{job="quorate-2", instance="d", node="2"}', values: "1x20" }
      - { series: 'quorate_link_slow{job="quorate-2", instance="e", node="1"}', values: "1x20" }
      - { series: 'quorate_disk_slow{job="quorate", instance="a"}', values: "1x17 0 1 1" }
      - { series: 'quorate_disk_slow{job="quorate", instance="b"}', values: "0x17 1x2" }
      - { series: 'quorate_writes_slow{job="quorate", instance="a"}', values: "1x16 0x3" }
      - { series: 'quorate_writes_slow{job="quorate", instance="b"}', values: "0x16 1x3" }
    promql_expr_test:
      - expr: 'count by (alertname, job, instance, node) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="QuorateLinkSlow", job="quorate", node="3"}', value: 1 }
          - { labels: '{alertname="QuorateLinkSlow", job="quorate-2", node="1"}', value: 1 }
          - { labels: '{alertname="QuorateLinkSlow", job="quorate-2", node="2"}', value: 1 }
          - { labels: '{alertname="QuorateDiskSlow", job="quorate", instance="a"}', value: 1 }
          - { labels: '{alertname="QuorateWritesSlow", job="quorate"}', value: 1 }

  - name: a clock and resident memory raise an alarm only if they stay beyond their bounds
    interval: 15s
    input_series:
      - { series: 'quorate_clock_differs{job="quorate", instance="a"}', values: "1x40" }
      - { series: 'quorate_clock_differs{job="quorate", instance="b"}', values: "0x37 1x2" }
      - { series: 'quorate_memory_limit_bytes{job="quorate", instance="a"}', values: "1000000000x40" }
      - { series: 'quorate_memory_limit_bytes{job="quorate", instance="b"}', values: "1000000000x40" }
      - { series: 'process_resident_memory_bytes{job="quorate", instance="a"}', values: "1419000000x40" }
      - { series: 'process_resident_memory_bytes{job="quorate", instance="b"}', values: "1418000000x40" }
      - { series: 'process_resident_memory_bytes{job="other", instance="c"}', values: "9000000000x40" }
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="QuorateClockDiffers", instance="a"}', value: 1 }
          - { labels: '{alertname="QuorateResidentMemoryHigh", instance="a"}', value: 1 }

  - name: a long move, a follower that is behind, a new shard and a second cluster raise no alarm
    interval: 15s
    input_series:
      - { series: 'quorate_leader{job="quorate-1", instance="a"}', values: "1x80" }
      - { series: 'quorate_leader{job="quorate-2", instance="b"}', values: "1x80" }
      - { series: 'quorate_leader{job="quorate-2", instance="c"}', values: "0x80" }
      - { series: 'quorate_leader{job="quorate-other", instance="d"}', values: "1x80" }
      - { series: 'quorate_shard_slots{job="quorate-1", instance="a", origin="x"}', values: "16384x59 12288x20" }
      - { series: 'quorate_shard_slots{job="quorate-2", instance="b", origin="x"}', values: "0x60 4096x19" }
      - { series: 'quorate_shard_slots{job="quorate-2", instance="c", origin="x"}', values: "7x80" }
      - { series: 'quorate_shard_slots{job="quorate-other", instance="d", origin="y"}', values: "16384x80" }
      - { series: 'quorate_shard_move_age_seconds{job="quorate-2", instance="b"}', values: "0+15x60 0x19" }
      - { series: 'quorate_shard_move_pages{job="quorate-2", instance="b"}', values: "0+9x60 0x19" }
      - { series: 'quorate_shard_move_age_seconds{job="quorate-2", instance="c"}', values: "0+15x80" }
      - { series: 'quorate_shard_move_pages{job="quorate-2", instance="c"}', values: "3x80" }
      - { series: 'quorate_writes_total{job="quorate-1", instance="a", outcome="refused"}', values: "0+100x80" }
      - { series: 'quorate_shard_waiting{job="quorate-3", instance="e", command="add"}', values: "1x80" }
    promql_expr_test:
      - expr: 'count(count_over_time(ALERTS{alertstate="firing"}[20m])) or vector(0)'
        eval_time: 20m
        exp_samples: [{ labels: "{}", value: 0 }]

  - name: the leader of one shard does not hide that another has none
    interval: 15s
    input_series:
      - { series: 'quorate_leader{job="quorate-1", instance="a"}', values: "1x40" }
      - { series: 'quorate_leader{job="quorate-2", instance="b"}', values: "0x40" }
      - { series: 'quorate_shard_slots{job="quorate-1", instance="a", origin="x"}', values: "8192x40" }
      - { series: 'quorate_shard_slots{job="quorate-2", instance="b", origin="x"}', values: "8192x40" }
    promql_expr_test:
      - expr: 'count by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="QuorateNoLeader", job="quorate-2"}', value: 1 }
          - { labels: '{alertname="QuorateSlotsMissing"}', value: 1 }

  - name: a move stalls, and a shard waits for its repair
    interval: 15s
    input_series:
      - { series: 'quorate_leader{job="quorate-1", instance="a"}', values: "1x40" }
      - { series: 'quorate_shard_move_age_seconds{job="quorate-1", instance="a"}', values: "0+15x40" }
      - { series: 'quorate_shard_move_pages{job="quorate-1", instance="a"}', values: "3x40" }
      - { series: 'quorate_shard_waiting{job="quorate-2", instance="b", command="repair"}', values: "1x40" }
    promql_expr_test:
      - expr: 'count by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="QuorateMoveStalled", job="quorate-1"}', value: 1 }
          - { labels: '{alertname="QuorateShardWaitsForRepair", job="quorate-2"}', value: 1 }

  - name: regions that delete all the time raise no alarm, nor does a node that starts again or a short cut
    interval: 1m
    input_series:
      - { series: 'quorate_region_lag_seconds{job="quorate-eu", instance="a", from="us"}', values: "1x20 60 1x40" }
      - { series: 'quorate_region_lag_seconds{job="quorate-eu", instance="b", from="us"}', values: "0+60x62" }
      - { series: 'quorate_region_tombstones{job="quorate-eu", instance="a"}', values: "0+900x20 9000+900x10 9000+900x30" }
      - { series: 'quorate_region_conflicts_total{job="quorate-eu", instance="a"}', values: "7x62" }
      - { series: 'quorate_region_conflicts_total{job="quorate-eu", instance="b"}', values: "7x30 2 7x30" }
    promql_expr_test:
      - expr: 'count(count_over_time(ALERTS{alertstate="firing"}[1h])) or vector(0)'
        eval_time: 1h
        exp_samples: [{ labels: "{}", value: 0 }]

  - name: a replicator is dead, another has never run, tombstones grow, and a write has lost
    interval: 1m
    input_series:
      - { series: 'quorate_region_lag_seconds{job="quorate-eu", instance="a", from="us"}', values: "0+60x60" }
      - { series: 'quorate_region_lag_seconds{job="quorate-eu", instance="a", from="ap"}', values: "_x55 Inf Inf Inf Inf Inf Inf" }
      - { series: 'quorate_region_tombstones{job="quorate-eu", instance="a"}', values: "0+100x60" }
      - { series: 'quorate_region_conflicts_total{job="quorate-eu", instance="a"}', values: "7x50 8x9" }
    promql_expr_test:
      - expr: 'count by (alertname, from) (ALERTS{alertstate="firing"})'
        eval_time: 1h
        exp_samples:
          - { labels: '{alertname="QuorateRegionLags", from="us"}', value: 1 }
          - { labels: '{alertname="QuorateRegionLags", from="ap"}', value: 1 }
          - { labels: '{alertname="QuorateTombstonesGrow"}', value: 1 }
          - { labels: '{alertname="QuorateRegionConflicts"}', value: 1 }

  - name: the problems of a region raise their alarms although its leader changes
    interval: 30s
    input_series:
      - { series: 'quorate_region_problem{job="quorate-eu", instance="a", kind="differs"}', values: "1x9 0" }
      - { series: 'quorate_region_problem{job="quorate-eu", instance="b", kind="differs"}', values: "0x9 1" }
      - { series: 'quorate_region_problem{job="quorate-eu", instance="b", kind="clock"}', values: "0x10" }
      - { series: 'quorate_region_problem{job="quorate-us", instance="c", kind="fills"}', values: "1x10" }
      - { series: 'quorate_region_problem{job="quorate-ap", instance="d", kind="waits"}', values: "1x10" }
    promql_expr_test:
      - expr: 'count by (alertname, kind) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="QuorateRegionNeedsRepair", kind="differs"}', value: 1 }
          - { labels: '{alertname="QuorateRegionFills"}', value: 1 }

  - name: only the Redis proxies that are down, keep failing or need a certificate raise an alarm
    interval: 15s
    input_series:
      - { series: 'up{job="redis-face", instance="down"}', values: "0x40" }
      - { series: 'up{job="redis-face", instance="well"}', values: "1x40" }
      - { series: 'quorate_redis_unavailable_total{job="redis-face", instance="well"}', values: "0x34 1x5" }
      - { series: 'quorate_redis_unknown_total{job="redis-face", instance="well"}', values: "0x30 1x9" }
      - { series: 'quorate_redis_certificate_expiry_timestamp_seconds{job="redis-face", instance="well"}', values: "2000000x40" }
      - { series: 'quorate_redis_unavailable_total{job="redis-face", instance="ill"}', values: "0x40" }
      - { series: 'quorate_redis_unknown_total{job="redis-face", instance="ill"}', values: "0+1x40" }
      - { series: 'quorate_redis_certificate_expiry_timestamp_seconds{job="redis-face", instance="ill"}', values: "1000000x40" }
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="QuorateRedisDown", instance="down"}', value: 1 }
          - { labels: '{alertname="QuorateRedisCommandsFail", instance="ill"}', value: 1 }
          - { labels: '{alertname="QuorateRedisCertificateExpires", instance="ill"}', value: 1 }
