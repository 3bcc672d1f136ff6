# Alerts about the Redis proxy. docs/monitoring.md says how to scrape it, and what to do for each alert.
# The name of its job begins with "redis-face". alerts.yml would take a job "quorate-…" for a cluster without a leader.
groups:
  - name: quorate-redis
    rules:
      - alert: QuorateRedisDown
        expr: up{job=~"redis-face.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The Redis proxy {{ $labels.instance }} does not answer"
          action: "Read the end of the proxy's log, and restart the proxy: docs/monitoring.md#redis-proxy"

      - alert: QuorateRedisCommandsFail
        # Two windows are shorter than "for", so two failures raise no alarm.
        expr: rate(quorate_redis_unavailable_total[2m]) + rate(quorate_redis_unknown_total[2m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The Redis proxy {{ $labels.instance }} answers UNAVAILABLE or UNKNOWN"
          action: "Run 'quorate status' on the proxy's machine: docs/monitoring.md#redis-proxy"

      - alert: QuorateRedisCertificateExpires
        expr: quorate_redis_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: "The certificate of the Redis proxy {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          action: "Give the proxy a new certificate. It needs no restart: docs/monitoring.md#redis-proxy"
