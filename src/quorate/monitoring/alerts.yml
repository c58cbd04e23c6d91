# Alerts for Prometheus. Each summary says what to do.
#
# A job is a cluster. Its name begins with "quorate", as in prometheus.yml.

groups:
  - name: quorate
    rules:
      - alert: QuorateNoLeader
        # Also if no node answers at all.
        expr: group by (job) (up{job=~"quorate.*"}) unless on (job) (quorate_is_leader == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $labels.job }} has no leader and can't accept writes. Restart the nodes that are down until a
            majority is running. If their disks are lost, run quorate recover.

      - alert: QuorateNodeDown
        expr: up{job=~"quorate.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} is not responding. Check that its machine is up, then read the node's log:
            journalctl -u quorate.

      - alert: QuorateNodeNotReady
        expr: quorate_ready == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} is running, but its disk is full or it can't reach a leader. Read its log
            (journalctl -u quorate), and check its connections to the other nodes.

      - alert: QuorateDiskNearlyFull
        # A snapshot needs room for the store once more. A node with a full disk refuses writes.
        expr: >-
          quorate_disk_free_bytes < 0.05 * quorate_disk_size_bytes
          or quorate_disk_free_bytes{use="data"}
          < on (job, instance) group_left () 2 * quorate_store_size_bytes + 200e6
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} has only {{ $value | humanize1024 }}B left on its disk ({{ $labels.use }}).
            Delete other files there, or enlarge the disk.

      - alert: QuorateStoreNearlyFull
        expr: quorate_store_size_bytes > 0.8 * quorate_store_quota_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            The store of {{ $labels.instance }} has used over 80 % of its quota. Delete keys, or raise
            quota_bytes: a full store refuses new data.

      - alert: QuorateMemberLags
        # It lacks what was committed a minute ago: nodes are not asked at the same moment.
        expr: >-
          quorate_applied_index
          < on (job) group_left () max by (job) (quorate_commit_index offset 1m)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} is lagging behind the other nodes. Check its connections to them, and whether
            its disk or its CPU is slower than theirs.

      - alert: QuorateCertificateExpires
        expr: quorate_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: >-
            A certificate or revocation list of {{ $labels.instance }} ({{ $labels.certificate }}) expires in
            {{ $value | humanizeDuration }}. Replace the file; you don't need to restart the node.

      - alert: QuorateCertificateFilesRejected
        expr: quorate_certificate_files_rejected > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} can't use its changed TLS files, and goes on with the old ones. Its log says why.
            Correct the files before the node restarts.

      - alert: QuorateFrequentElections
        expr: max by (job) (increase(quorate_elections_total[1h])) > 3
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.job }} has elected a leader {{ $value | humanize }} times within an hour. Look for disks
            with slow syncs, a busy CPU, or a network that loses packets.

      - alert: QuorateSlowLogSyncs
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le)
          (rate(quorate_log_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            Some disk syncs on {{ $labels.instance }} take {{ $value | humanizeDuration }}, which delays writes.
            Move other programs to another disk, or use a faster one.

      - alert: QuorateTransactionsParked
        expr: max by (job) (quorate_transactions_parked) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $value }} transactions of {{ $labels.job }} need manual resolution. List them with quorate
            transaction list, fix the cause, and run quorate transaction retry.

      - alert: QuorateTasksWaiting
        expr: max by (job, queue) (quorate_task_oldest_wait_seconds) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            A task of {{ $labels.job }} has waited {{ $value | humanizeDuration }} for a worker. Find its queue with
            quorate task queues. Start more workers, raise the queue's limits, or resume it.

      # While accounts are enabled, only the second metric is there.
      - alert: QuorateConsumersLag
        expr: >-
          sum by (job, group, topic) (quorate_consumer_lag_messages) > 10000
          or on (job) max by (job) (quorate_consumer_lag_max_messages) > 10000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            A consumer group of {{ $labels.job }} is {{ $value }} messages behind. Find it with quorate topic
            groups. Start more consumers, or delete the group if it is no longer used.

      - alert: QuorateDatabaseUnusable
        expr: quorate_databases_unusable > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $value }} databases can't be used on {{ $labels.instance }}. Its log says why: journalctl -u
            quorate.

      - alert: QuorateDataUnavailable
        # Each node surveys the cluster. One that is cut off finds more unavailable than the others.
        expr: min by (job, service) (quorate_data_unavailable{service!="store"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            Some {{ $labels.service }} of {{ $labels.job }} can't be read or written. quorate status shows which
            ones, and which nodes to start.

      - alert: QuorateDataUnderReplicated
        expr: min by (job, service) (quorate_data_under_replicated{service!="store"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: >-
            Some {{ $labels.service }} of {{ $labels.job }} are under-replicated. quorate status says why. Start
            or replace the nodes that are down.

      - alert: QuorateDiskFailed
        expr: quorate_disk_failed > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            The disk {{ $labels.use }} of {{ $labels.instance }} is full or has failed. quorate status says
            which. Free space on it, mount it, or replace it.

      - alert: QuorateDamageFound
        # Not increase(): damage that a start finds is in the counter's first sample.
        expr: >-
          quorate_damage_unhealed > 0
          or (quorate_damage_found_total > 0 unless quorate_damage_found_total == quorate_damage_found_total offset 1h)
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} has found damage in its {{ $labels.service }}. quorate status shows whether
            it has been repaired. Check that machine's disks and memory.

      - alert: QuorateClockSkew
        expr: abs(quorate_clock_skew_seconds) > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: >-
            The clock of {{ $labels.instance }} differs from those of most nodes by more than a minute. Check its time
            synchronization: timedatectl.

      - alert: QuorateScrubOverdue
        expr: time() - quorate_last_scrub_timestamp_seconds > 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} has not verified the checksums of its files for two weeks. Read its log:
            journalctl -u quorate.

      - alert: QuorateBackupOverdue
        expr: time() - max by (job) (quorate_last_backup_timestamp_seconds) > 30 * 3600
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.job }} has no good backup from the last 30 hours. Run quorate backup save and verify, and
            check their output.
