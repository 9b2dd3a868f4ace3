# kiel's Prometheus alert rules. Adjust the thresholds to your traffic.
groups:
  - name: kiel-process
    rules:
      - alert: KielRecordStuck
        expr: kiel_process_oldest_age_seconds > 600
      - alert: KielCommitsBehind
        expr: kiel_process_committed_lag > 10000
        for: 10m
      - alert: KielCircuitBreakerOpen
        expr: kiel_process_breaker_open == 1
        for: 5m
      - alert: KielDeadLetters
        expr: increase(kiel_process_records_total{outcome="dead_lettered"}[10m]) > 0
  - name: kiel-consumer
    rules:
      - alert: KielPartitionHeld
        expr: kiel_consumer_held > 0
        for: 5m
      - alert: KielRecordsSkipped
        expr: >
          increase(kiel_consumer_skipped_total[10m]) > 0
          or (kiel_consumer_skipped_total > 0
              unless kiel_consumer_skipped_total offset 10m)
      - alert: KielRecordsExpired
        expr: >
          increase(kiel_consumer_expired_total[10m]) > 0
          or (kiel_consumer_expired_total > 0
              unless kiel_consumer_expired_total offset 10m)
