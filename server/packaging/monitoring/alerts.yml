# Alerts for Prometheus. docs/monitoring.md says how to scrape the nodes, and what to do for each alert.
# Each cluster, and each shard of a cluster, needs a job of its own, whose name begins with "quorate".
groups:
  - name: quorate
    rules:
      - alert: QuorateNoLeader
        # Nodes that are down have no metric but "up", which is 0.
        expr: max by (job) (quorate_leader or 0 * up{job=~"quorate.*"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} leads, so there are no writes"
          action: "Start the nodes that are down: docs/monitoring.md#alerts"

      - alert: QuorateDataDiffers
        expr: quorate_diverged == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has applied other entries than another node"
          action: "'quorate status' says which node to repair, and how: docs/monitoring.md#alerts"

      - alert: QuorateClockDiffers
        expr: quorate_clock_differs == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from those of other nodes"
          action: "'quorate status' says by how much. Synchronise the clocks: docs/monitoring.md#alerts"

      - alert: QuorateNodeDown
        expr: up{job=~"quorate.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          action: "Read the end of the node's log, and start it again: docs/monitoring.md#alerts"

      - alert: QuorateNoSpareNode
        expr: |
          quorate_healthy_voters <= max without (kind) (quorate_quorum)
            and quorate_voters > max without (kind) (quorate_quorum)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has only {{ $value }} healthy nodes: writes stop if one more fails"
          action: "Bring back a node that is down, behind or full: docs/monitoring.md#alerts"

      - alert: QuorateLinkMissing
        # A node that is down has an alert of its own.
        expr: quorate_linked == 0 unless on (job) up == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} and node {{ $labels.node }} run, but are not connected both ways"
          action: "'quorate status' says why: docs/monitoring.md#alerts"

      - alert: QuorateLinkSlow
        # Both ends report a slow link. So this names the nodes that most others find slow.
        expr: |
          count by (job, node) (avg_over_time(quorate_link_slow[2m]) > 0.5) == on (job) group_left
            max by (job) (count by (job, node) (avg_over_time(quorate_link_slow[2m]) > 0.5))
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The link of node {{ $labels.node }} of {{ $labels.job }} loses packets, or is too slow for its load"
          action: "Check the network of that machine, and its traffic: docs/monitoring.md#alerts"

      - alert: QuorateDiskSlow
        expr: avg_over_time(quorate_disk_slow[2m]) > 0.5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is too slow to store writes in time"
          action: "Find what else uses the disk, or replace it: docs/monitoring.md#alerts"

      - alert: QuorateWritesSlow
        # The sum outlasts a change of the leader.
        expr: sum by (job) (avg_over_time(quorate_writes_slow[2m])) > 0.5
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Writes of {{ $labels.job }} are late or fail"
          action: "'quorate status' names the slow node. If there is none, lower the load: docs/monitoring.md#alerts"

      - alert: QuorateFollowerBehind
        expr: quorate_follower_behind_seconds > 10
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} is {{ $value | humanizeDuration }} behind the leader"
          action: "Check whether the disk, network or CPU of that node is slow: docs/monitoring.md#alerts"

      - alert: QuorateDiskFull
        # A leader may refuse writes for the disk of a follower.
        expr: quorate_disk_blocks_writes == 1 or on (job, instance) quorate_obstacle{kind="disk-full"} == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ if $labels.node }}The disk of node {{ $labels.node }} is full, so {{ $labels.job }} refuses writes
            {{- else }}The disk of {{ $labels.instance }} is full, so it takes no writes{{ end }}
          action: "Free space on the disk. The node goes on by itself: docs/monitoring.md#alerts"

      - alert: QuorateDiskLow
        # The node uses free space for its log and gives it back, so the free bytes alone say little.
        expr: quorate_disk_usable_bytes < quorate_disk_needed_bytes
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} can use only {{ $value | humanize1024 }}B of disk space, too little for its data"
          action: "Enlarge the disk, or delete keys or other programs' files: docs/monitoring.md#alerts"

      - alert: QuorateCheckpointsFail
        expr: increase(quorate_checkpoint_failures_total[2m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A checkpoint of {{ $labels.instance }} has failed, so its log grows"
          action: "The node's log names the cause, and the node retries by itself: docs/monitoring.md#alerts"

      - alert: QuorateDiskStalled
        expr: quorate_obstacle{kind="disk-stalled"} == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} does not answer"
          action: "Check the disk, or stop the node: docs/monitoring.md#alerts"

      - alert: QuorateMemoryFull
        expr: quorate_obstacle{kind="memory-full"} == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "The memory of {{ $labels.instance }} is at its limit, so it refuses writes that need more"
          action: "Delete keys, or restart all nodes with more memory: docs/monitoring.md#alerts"

      - alert: QuorateMemoryNearlyFull
        expr: quorate_memory_bytes / quorate_memory_limit_bytes > 0.85
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory limit"
          action: "Delete keys, or plan for more memory: docs/monitoring.md#alerts"

      - alert: QuorateResidentMemoryHigh
        expr: process_resident_memory_bytes > 1.15 * quorate_memory_limit_bytes + 256 * 1024 * 1024
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanize1024 }}B, far more than its memory limit"
          action: "Restart the node before its machine runs out of memory: docs/monitoring.md#alerts"

      - alert: QuorateSlowLogSyncs
        expr: histogram_quantile(0.99, rate(quorate_log_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The 99th percentile of log syncs of {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          action: "Find what else uses the disk, or move the data to a faster one: docs/monitoring.md#alerts"

      - alert: QuorateFrequentElections
        expr: sum by (job) (increase(quorate_elections_total{step="won"}[30m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has changed its leader {{ $value | humanize }} times in half an hour"
          action: "Read in the logs why leaders were lost: docs/monitoring.md#alerts"

      - alert: QuorateCertificateExpires
        expr: quorate_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          action: "Give the node a new certificate. It needs no restart: docs/monitoring.md#alerts"

      - alert: QuorateCertificateUnusable
        expr: quorate_certificate_files_wrong == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The certificate files of {{ $labels.instance }} are wrong or have expired"
          action: "The node's log names the file. Copy the right one before any restart: docs/monitoring.md#alerts"

      - alert: QuorateClientCertificateExpires
        expr: quorate_client_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The certificate of a client of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          action: "The node's log names the client. Give it a new certificate: docs/monitoring.md#alerts"

      - alert: QuorateConnectionsNearlyFull
        expr: quorate_client_connections / quorate_client_connections_limit > 0.85
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Clients use {{ $value | humanizePercentage }} of the connections that {{ $labels.instance }} allows"
          action: "Find out which clients open them, or raise --connections: docs/monitoring.md#alerts"

      - alert: QuorateWritesFail
        # Two windows are shorter than "for", so two failures raise no alarm. One holds two scrapes a minute apart.
        expr: sum by (job) (rate(quorate_writes_total{outcome=~"unknown|no_quorum|overloaded|blocked"}[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} fails {{ $value | humanize }} writes a second"
          action: "Look at the outcomes and at the other alerts: docs/monitoring.md#alerts"

      - alert: QuorateSlotsMissing
        # Only leaders count, as a follower may be behind. All shards of a cluster have the same origin.
        expr: sum by (origin) (quorate_shard_slots and on (job, instance) quorate_leader == 1) != 16384
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The shards of the cluster {{ $labels.origin }} that have a leader own {{ $value }} slots, not 16384"
          action: "'quorate shards' shows the shard or the move: docs/monitoring.md#alerts"

      - alert: QuorateMoveStalled
        expr: |
          quorate_shard_move_age_seconds > 10
            and changes(quorate_shard_move_pages[2m]) == 0
            and quorate_leader == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A move of slots at {{ $labels.job }} is {{ $value | humanizeDuration }} old, and copies nothing"
          action: "Run its command again, or 'quorate shards repair': docs/monitoring.md#alerts"

      - alert: QuorateShardWaitsForRepair
        expr: max by (job) (quorate_shard_waiting{command="repair"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} was restored from a backup, and serves no key"
          action: "Run 'quorate shards repair HOST:PORT': docs/monitoring.md#alerts"

      - alert: QuorateRegionLags
        # The node with the newest data counts, as a follower may be behind.
        expr: min by (job, from) (quorate_region_lag_seconds) > 10
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} does not get the changes of region {{ $labels.from }}"
          action: "That region or its replicator is down or cut off: docs/monitoring.md#alerts"

      - alert: QuorateTombstonesGrow
        # "resets" counts how often the number fell. By default it does within 20 minutes after a delete.
        expr: max by (job) (delta(quorate_region_tombstones[1h]) > 1000 and resets(quorate_region_tombstones[1h]) == 0)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has gained {{ $value | humanize }} tombstones in an hour, and has removed none"
          action: "Bring back the unreachable region, or remove it: docs/monitoring.md#alerts"

      - alert: QuorateRegionFills
        expr: max by (job) (quorate_region_problem{kind="fills"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Tombstones for an absent region take over a quarter of the spare memory of {{ $labels.job }}"
          action: "Bring that region back, remove it, or add memory: docs/monitoring.md#alerts"

      - alert: QuorateRegionNeedsRepair
        expr: max by (job, kind) (quorate_region_problem{kind=~"earlier-copy|differs|clock"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has a problem with its shared keys: {{ $labels.kind }}"
          action: "'quorate regions' says how to fix it: docs/monitoring.md#alerts"

      - alert: QuorateRegionConflicts
        # All nodes have the same count, but one that starts again is behind for a moment. So this is no "increase".
        expr: |
          max by (job) (quorate_region_conflicts_total)
            - min_over_time((max by (job) (quorate_region_conflicts_total))[15m:]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has found {{ $value }} writes that lost a conflict in 15 minutes"
          action: "'quorate regions conflicts' shows their values: docs/monitoring.md#alerts"
