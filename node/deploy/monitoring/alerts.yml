# Alerts for a Quorate or etcd cluster. Scrape each cluster as one job whose name contains quorate or etcd.
# After a change, run ci/docs/references.py --update. To test them: promtool test rules alerts_test.yml
groups:
  - name: quorate
    rules:
      - alert: QuorateMemberDown
        expr: up{job=~".*(quorate|etcd).*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is down"
          description: "Read its log to see why it exited, and start it."

      # The targets may lack new members, or include removed ones. So their number counts only if no member reports the number
      # of voters, and a leader overrides both.
      - alert: QuorateQuorumLost
        expr: >-
          (count by (job) (etcd_server_is_learner == 0) or 0 * count by (job) (up{job=~".*(quorate|etcd).*"}))
          <= (max by (job) (quorate_voters) or count by (job) (up{job=~".*(quorate|etcd).*"})) / 2
          unless on (job) etcd_server_has_leader == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} voters up, too few for a quorum"
          description: "Writes fail. Bring members back, or see docs/operations/recovery.md#lost-quorum."

      - alert: QuorateNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has no leader"
          description: "For one member, check its network. For all, check the quorum, disk latency and the clocks of virtual machines."

      - alert: QuorateLeaderUnstable
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has seen more than 3 leader changes in 15 minutes"
          description: "Check disk latency and CPU. On a slow network, raise --election-timeout."

      - alert: QuorateHeartbeatsLate
        expr: increase(etcd_server_heartbeat_send_failures_total[5m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is the leader and is sending heartbeats late"
          description: "Check the CPU and the disk latency of the leader."

      # Every member reports the alarms of all members, so aggregate them into one alert per alarm.
      - alert: QuorateAlarm
        expr: max by (job, server_id, alarm_type) (etcd_debugging_server_alarms) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.alarm_type }} alarm is active in {{ $labels.job }} for member {{ $labels.server_id }}"
          description: "For NOSPACE, see docs/operations/usage.md#clear-a-nospace-alarm. For CORRUPT, see docs/operations/recovery.md#corrupt-alarm."

      # A negative quota means that there is no limit.
      - alert: QuorateQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has used {{ $value | humanizePercentage }} of its storage quota"
          description: "Delete keys and compact, or raise the quota with quoratectl config set."

      - alert: QuoratePrefixQuotaNearlyUsed
        expr: max by (job, each, prefix) (quorate_prefix_quota_used_ratio) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a prefix in {{ $labels.job }} has used {{ $value | humanizePercentage }} of its quota; run quoratectl quota list"
          description: "Delete keys and compact, or raise the limit. See docs/operations/usage.md#limit-a-prefix."

      - alert: QuorateMemoryNearLimit
        expr: quorate_memory_held_bytes > 0.8 * quorate_memory_limit_bytes
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has little memory left for its {{ $labels.by }}"
          description: "Compact, find the client with quoratectl top, or add memory."

      - alert: QuorateDiskNearlyShort
        expr: quorate_disk_free_bytes < quorate_disk_needed_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is running out of disk space"
          description: "Clients are not affected yet. Enlarge the disk, or delete keys and compact."

      - alert: QuorateDiskShort
        expr: quorate_disk_short == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is short of disk space"
          description: "See docs/operations/troubleshooting.md#full-disk."

      - alert: QuorateMemberStalled
        expr: quorate_member_stalled == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} does not sync its log or apply entries"
          description: "See docs/operations/troubleshooting.md#hung-disk."

      - alert: QuorateInodesLow
        expr: quorate_disk_free_inodes < clamp_max(quorate_disk_inodes / 10, 1000)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is running out of inodes"
          description: "Delete other programs' files on that disk."

      - alert: QuoratePutsRefused
        expr: max by (job) (quorate_puts_refused) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} refuses puts, because no quorum has room"
          description: "Start the members that are down, and see docs/operations/troubleshooting.md#full-disk."

      - alert: QuorateAwaitsRestore
        expr: max by (job) (quorate_restore_awaited) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} serves no data, because it awaits a restore"
          description: "Restore a backup. See docs/operations/backup.md#restore-a-lost-cluster."

      - alert: QuoratePausedForRestore
        expr: max by (job) (quorate_restore_paused) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} serves no data, because a restore is replacing it"
          description: "The pause ends by itself. See docs/operations/backup.md#the-pause."

      - alert: QuorateCommitStalled
        expr: max by (job) (quorate_commit_stalled) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} commits no writes, because too few voters store new entries"
          description: "Start the members that are down, and look for full or hung disks."

      - alert: QuorateSyncSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has a p99 WAL fsync latency above 500 ms"
          description: "Look for other processes that write to the disk, or give Quorate its own disk."

      - alert: QuorateApplySlow
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket[5m])) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has a p99 backend commit latency above 250 ms"
          description: "Look for other processes that write to the disk, or give Quorate its own disk."

      - alert: QuorateMemberBehind
        expr: max by (job) (etcd_server_proposals_applied_total) - on (job) group_right etcd_server_proposals_applied_total > 5000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is {{ $value }} entries behind"
          description: "Check its disk and its network."

      - alert: QuoratePeerSlow
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket[5m])) > 0.15
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.To }} has a p99 round-trip time above 150 ms from {{ $labels.instance }} of {{ $labels.job }}"
          description: "Check the network between the two members."

      - alert: QuorateRequestsFail
        expr: |
          sum by (job, instance) (rate(grpc_server_handled_total{grpc_code=~"Unavailable|DeadlineExceeded|Internal|Unknown|DataLoss"}[5m]))
            / sum by (job, instance) (rate(grpc_server_handled_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is failing {{ $value | humanizePercentage }} of its gRPC calls"
          description: "Resolve other alerts first. Then see docs/operations/troubleshooting.md#slow-or-rejected-requests."

      - alert: QuorateRequestsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_server_request_duration_seconds_bucket[5m]))) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has a p99 request latency above 1 s"
          description: "Resolve other alerts first. Then see docs/operations/troubleshooting.md#slow-or-rejected-requests."

      - alert: QuorateFilesNearlyUsed
        expr: os_fd_used / os_fd_limit > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is using more than 80% of its file descriptor limit"
          description: "Raise LimitNOFILE, or the member will stop accepting connections."

      # The delay gives tools that renew 30 days before the expiry, such as cert-manager, time to do so.
      - alert: QuorateCertificateExpiring
        expr: quorate_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} depends on the certificate {{ $labels.subject }}, which has less than 30 days left"
          description: "Renew it, or remove a CA that is no longer used. See docs/operations/security.md#renew-certificates."

      - alert: QuorateCertificateExpiryImminent
        expr: quorate_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} depends on the certificate {{ $labels.subject }}, which has expired or has less than 7 days left"
          description: "New connections fail once it expires. See docs/operations/security.md#renew-certificates."

      # Only members with --archive have these metrics. The alerts are per cluster, so that they outlast a leader change.
      - alert: QuorateArchiveBehind
        expr: |
          max by (job) (
            quorate_archive_restorable_age_seconds > 60
            unless quorate_archive_restorable_age_seconds <= quorate_archive_interval_seconds + 30
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has not archived the changes of the last {{ $value | humanizeDuration }}"
          description: "See docs/operations/archive.md#the-archive-is-behind."

      # The age stays low if the leader runs without --archive, or if each new leader fails to reach the storage.
      - alert: QuorateArchiveStopped
        expr: max by (job) (quorate_archive_is_writer * quorate_archive_restorable_revision) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has no leader with --archive, or its leader knows no restorable point"
          description: "See docs/operations/archive.md#the-archive-is-behind."

      # A task such as the daily base can fail while the latest changes are still uploaded.
      - alert: QuorateArchiveFailing
        expr: max by (job, task) (quorate_archive_failing_seconds) > 20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The task '{{ $labels.task }}' of the archive of {{ $labels.job }} keeps failing"
          description: "See docs/operations/archive.md#a-task-keeps-failing."

      # The second condition catches a gap that arises before a member's first scrape.
      - alert: QuorateArchiveGap
        expr: max by (job) (increase(quorate_archive_gaps_total[1h]) > 0 or 0 < quorate_archive_gap_age_seconds <= 3600)
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.job }} has a new gap, so some revisions cannot be restored"
          description: "See docs/operations/archive.md#the-archive-has-a-gap."
      - alert: QuorateArchiveForked
        expr: max by (job) (0 < quorate_archive_fork_age_seconds <= 3600)
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.job }} has changes that the cluster has not made, or has lost"
          description: "See docs/operations/archive.md#timelines."

      # New keys take effect only once all voters have them. Only the writer has the second metric.
      - alert: QuorateArchiveKeysPending
        expr: |
          count by (job) (quorate_archive_recipients unless on (job, fingerprint) quorate_archive_recipients_in_use)
          and on (job) quorate_archive_recipients_in_use
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.job }} does not use the keys that some members were given"
          description: "See docs/operations/archive.md#change-the-keys-or-the-retention."
