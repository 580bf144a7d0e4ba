# Prometheus alert rules. A cluster is identified by its job, which has "piccolo" in its name, and its namespace label, if any.
# docs/troubleshooting.md has an entry for each rule.
groups:
  - name: piccolo
    rules:
      - alert: PiccoloNodeDown
        expr: up{job=~".*piccolo.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped. Check its process and its log."

      - alert: PiccoloClusterDown
        # Service discovery drops the targets of deleted pods, so a cluster is remembered for a day.
        expr: >-
          (
            group by (namespace, job) (last_over_time(up{job=~".*piccolo.*"}[1d]))
            unless on (namespace, job) up{job=~".*piccolo.*"} == 1
          ) or on () absent(up{job=~".*piccolo.*"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'No node of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.job "Piccolo" }} can be scraped.'

      - alert: PiccoloNodeSick
        expr: max by (namespace, job, node_name, resource) (piccolo_node_sick) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node_name }} is out of service because its {{ $labels.resource }} is slow."

      - alert: PiccoloNoQuorum
        expr: piccolo_cluster_state{state="no_quorum"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot reach a quorum of some shard. Restore nodes or the network."

      - alert: PiccoloClusterDegraded
        expr: max by (namespace, job) (piccolo_cluster_state{state="degraded"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} is degraded. `piccolo status` shows why."

      - alert: PiccoloNodeNotReady
        expr: piccolo_ready == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not ready. `piccolo health` shows why."

      - alert: PiccoloFrequentElections
        expr: max by (namespace, job, shard) (changes(piccolo_shard_term[15m])) > 8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Shard {{ $labels.shard }} keeps electing leaders. Check the network, disks and CPU load."

      - alert: PiccoloReplicaLagging
        expr: piccolo_replica_lag_entries > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind in shard {{ $labels.shard }}."

      - alert: PiccoloReplicasDiffered
        expr: min by (namespace, job, shard) (piccolo_shard_digest_mismatch_age_seconds) < 7200
        labels:
          severity: critical
        annotations:
          summary: "Replicas of shard {{ $labels.shard }} held different data. Run `piccolo verify`."

      - alert: PiccoloSlowFsync
        expr: histogram_quantile(0.99, rate(piccolo_wal_fsync_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow, which delays writes."

      - alert: PiccoloSlowCommits
        expr: histogram_quantile(0.99, rate(piccolo_commit_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} commits slowly. Check the disks of all replicas and the network."

      - alert: PiccoloDiskAlmostFull
        expr: piccolo_disk_free_bytes / piccolo_disk_size_bytes < 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left."

      - alert: PiccoloDiskFull
        expr: piccolo_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses writes until disk space is freed."

      - alert: PiccoloClockWrong
        expr: piccolo_clock_error_seconds != 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}. Check its time synchronization."

      - alert: PiccoloBackupStale
        expr: min by (namespace, job) (piccolo_backup_age_seconds) > 60 unless min by (namespace, job) (piccolo_backup_age_seconds / piccolo_backup_interval_seconds) < 3
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The newest restore point of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} is {{ $value | humanizeDuration }} old. piccolo status has the reason."

      - alert: PiccoloBackupFailing
        expr: max by (namespace, job) (piccolo_backup_failing) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The continuous backup of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} reports an error. piccolo status shows it."

      - alert: PiccoloImportSilent
        expr: min by (namespace, job, import) (piccolo_import_silence_seconds) > 30
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The import {{ $labels.import }} into {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} has been silent for {{ $value | humanizeDuration }}, so its keys are stale."

      - alert: PiccoloImportBehind
        expr: min by (namespace, job, import) (piccolo_import_lag_seconds) > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The import {{ $labels.import }} into {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} is {{ $value | humanizeDuration }} behind its source."

      - alert: PiccoloSnapshotsFailing
        expr: redis_rdb_last_bgsave_status == 0 and on (namespace, job, instance) piccolo_node_info
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write snapshots, so its log grows."

      - alert: PiccoloMemoryAlmostFull
        # A cache that evicts is meant to be full, and so is the memory of a node with tiering.
        expr: >-
          redis_memory_used_bytes / (
            (piccolo_memory_guard_bytes > 0 and redis_memory_max_bytes == 0)
            or (redis_memory_max_bytes > 0 and on (namespace, job, instance) redis_instance_info{maxmemory_policy="noeviction"})
          ) > 0.9 unless piccolo_tiering_enabled == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is close to the memory limit at which it refuses writes."

      - alert: PiccoloTieringAlmostFull
        expr: >-
          piccolo_tiering_used_ratio > 0.9
          unless (redis_memory_max_bytes > 0 and on (namespace, job, instance) redis_instance_info{maxmemory_policy!="noeviction"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} holds {{ $value | humanizePercentage }} of what its memory and tiering.disk_limit allow."

      - alert: PiccoloTieringDiskFull
        expr: piccolo_tiering_disk_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot move values to disk. Free space, or raise tiering.disk_limit."

      - alert: PiccoloSlowColdReads
        expr: histogram_quantile(0.9, rate(piccolo_tiering_read_duration_seconds_bucket[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has a slow disk, which delays commands on cold values."

      - alert: PiccoloValuesDamaged
        expr: >-
          piccolo_tiering_damaged_reads_total > 0
          unless piccolo_tiering_damaged_reads_total == piccolo_tiering_damaged_reads_total offset 2h
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has found damaged values on its disk. See `piccolo events`."

      - alert: PiccoloWritesRefusedForMemory
        expr: rate(redis_errors_total{err="OOM"}[5m]) > 0 and on (namespace, job, instance) piccolo_node_info
        labels:
          severity: critical
        annotations:
          summary: "Clients of {{ $labels.instance }} get OOM errors."

      - alert: PiccoloTooManyClients
        expr: redis_connected_clients / redis_max_clients > 0.9 and on (namespace, job, instance) piccolo_node_info
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is close to redis.max_clients."

      - alert: PiccoloSlowLockWaits
        expr: histogram_quantile(0.9, sum by (namespace, job, le) (rate(piccolo_lock_wait_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Clients of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} wait long for locks. Look for hot keys, slow scripts and KEYS."

      - alert: PiccoloFrequentTransactionRecoveries
        expr: sum by (namespace, job) (rate(piccolo_transaction_recoveries_total[5m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Transactions of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} keep outliving their locks. Look for an overloaded or unstable node."

      - alert: PiccoloLogLinesDropped
        expr: rate(piccolo_log_lines_dropped_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} drops log lines. Check its log collector or log file."

      - alert: PiccoloCertificateExpiring
        expr: piccolo_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "tls.{{ $labels.file }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."

      - alert: PiccoloCertificateReloadFailed
        expr: piccolo_tls_reload_failed == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejected its new TLS files. Its log has the reason."
