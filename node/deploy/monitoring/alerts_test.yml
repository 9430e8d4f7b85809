# Checks that each alert fires for the faulty member, only after its delay, and never for a healthy member.
# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  # QuorateMemberDown
  - interval: 1m
    input_series:
      - series: 'up{job="quorate",instance="a"}'
        values: '1 0x20'
      - series: 'up{job="etcd-main",instance="b"}'
        values: '1x20'
      - series: 'up{job="node",instance="c"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateMemberDown
        exp_alerts: []
      - eval_time: 7m
        alertname: QuorateMemberDown
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "a of quorate is down"
              description: "Read its log to see why it exited, and start it."

  # QuorateQuorumLost
  - interval: 1m
    input_series:
      # Two of three voters hold an election. The targets still include a removed member.
      - series: 'up{job="quorate-shrunk",instance="a"}'
        values: '1x9'
      - series: 'etcd_server_is_learner{job="quorate-shrunk",instance="a"}'
        values: '0x9'
      - series: 'etcd_server_has_leader{job="quorate-shrunk",instance="a"}'
        values: '0x9'
      - series: 'quorate_voters{job="quorate-shrunk",instance="a"}'
        values: '3x9'
      - series: 'up{job="quorate-shrunk",instance="b"}'
        values: '1x9'
      - series: 'etcd_server_is_learner{job="quorate-shrunk",instance="b"}'
        values: '0x9'
      - series: 'etcd_server_has_leader{job="quorate-shrunk",instance="b"}'
        values: '0x9'
      - series: 'quorate_voters{job="quorate-shrunk",instance="b"}'
        values: '3x9'
      - series: 'up{job="quorate-shrunk",instance="c"}'
        values: '0x9'
      - series: 'up{job="quorate-shrunk",instance="d"}'
        values: '0x9'
      # The targets lack the members that were added.
      - series: 'up{job="quorate-grown",instance="a"}'
        values: '1x9'
      - series: 'etcd_server_is_learner{job="quorate-grown",instance="a"}'
        values: '0x9'
      - series: 'etcd_server_has_leader{job="quorate-grown",instance="a"}'
        values: '1x9'
      - series: 'quorate_voters{job="quorate-grown",instance="a"}'
        values: '3x9'
      # One of three voters is left, beside a learner.
      - series: 'up{job="quorate-lost",instance="a"}'
        values: '1x9'
      - series: 'etcd_server_is_learner{job="quorate-lost",instance="a"}'
        values: '0x9'
      - series: 'etcd_server_has_leader{job="quorate-lost",instance="a"}'
        values: '0x9'
      - series: 'quorate_voters{job="quorate-lost",instance="a"}'
        values: '3x9'
      - series: 'up{job="quorate-lost",instance="b"}'
        values: '1x9'
      - series: 'etcd_server_is_learner{job="quorate-lost",instance="b"}'
        values: '1x9'
      - series: 'etcd_server_has_leader{job="quorate-lost",instance="b"}'
        values: '0x9'
      - series: 'quorate_voters{job="quorate-lost",instance="b"}'
        values: '3x9'
      - series: 'up{job="quorate-lost",instance="c"}'
        values: '0x9'
      # etcd does not report the number of voters.
      - series: 'up{job="quorate-etcd",instance="a"}'
        values: '1x9'
      - series: 'etcd_server_is_learner{job="quorate-etcd",instance="a"}'
        values: '0x9'
      - series: 'etcd_server_has_leader{job="quorate-etcd",instance="a"}'
        values: '0x9'
      - series: 'up{job="quorate-etcd",instance="b"}'
        values: '0x9'
      - series: 'up{job="quorate-etcd",instance="c"}'
        values: '0x9'
      # No member is left.
      - series: 'up{job="quorate-off",instance="a"}'
        values: '0x9'
    alert_rule_test:
      - eval_time: 0m
        alertname: QuorateQuorumLost
        exp_alerts: []
      - eval_time: 2m
        alertname: QuorateQuorumLost
        exp_alerts:
          - exp_labels: {job: quorate-lost, severity: critical}
            exp_annotations:
              summary: "quorate-lost has 1 voters up, too few for a quorum"
              description: "Writes fail. Bring members back, or see docs/operations/recovery.md#lost-quorum."
          - exp_labels: {job: quorate-etcd, severity: critical}
            exp_annotations:
              summary: "quorate-etcd has 1 voters up, too few for a quorum"
              description: "Writes fail. Bring members back, or see docs/operations/recovery.md#lost-quorum."
          - exp_labels: {job: quorate-off, severity: critical}
            exp_annotations:
              summary: "quorate-off has 0 voters up, too few for a quorum"
              description: "Writes fail. Bring members back, or see docs/operations/recovery.md#lost-quorum."

  # QuorateNoLeader
  - interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{job="quorate",instance="a"}'
        values: '1 1 1 0x10'
      - series: 'etcd_server_has_leader{job="quorate",instance="b"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateNoLeader
        exp_alerts: []
      - eval_time: 5m
        alertname: QuorateNoLeader
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: critical}
            exp_annotations:
              summary: "a of quorate has no leader"
              description: "For one member, check its network. For all, check the quorum, disk latency and the clocks of virtual machines."

  # QuorateLeaderUnstable
  - interval: 1m
    input_series:
      - series: 'etcd_server_leader_changes_seen_total{job="quorate",instance="a"}'
        values: '1x15 2 3 4 5 6 7 8'
      - series: 'etcd_server_leader_changes_seen_total{job="quorate",instance="b"}'
        values: '1x10 2x20'
    alert_rule_test:
      - eval_time: 15m
        alertname: QuorateLeaderUnstable
        exp_alerts: []
      - eval_time: 20m
        alertname: QuorateLeaderUnstable
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "a of quorate has seen more than 3 leader changes in 15 minutes"
              description: "Check disk latency and CPU. On a slow network, raise --election-timeout."

  # QuorateHeartbeatsLate
  - interval: 1m
    input_series:
      - series: 'etcd_server_heartbeat_send_failures_total{job="quorate",instance="a"}'
        values: '0x5 4 8 12 16'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateHeartbeatsLate
        exp_alerts: []
      - eval_time: 9m
        alertname: QuorateHeartbeatsLate
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "a of quorate is the leader and is sending heartbeats late"
              description: "Check the CPU and the disk latency of the leader."

  # QuorateAlarm
  - interval: 1m
    input_series:
      - series: 'etcd_debugging_server_alarms{job="quorate",instance="a",server_id="8e9e05c52164694d",alarm_type="NOSPACE"}'
        values: '_ _ 1x5'
      - series: 'etcd_debugging_server_alarms{job="quorate",instance="b",server_id="8e9e05c52164694d",alarm_type="NOSPACE"}'
        values: '_ _ 1x5'
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateAlarm
        exp_alerts: []
      - eval_time: 3m
        alertname: QuorateAlarm
        exp_alerts:
          - exp_labels: {job: quorate, server_id: 8e9e05c52164694d, alarm_type: NOSPACE, severity: critical}
            exp_annotations:
              summary: "NOSPACE alarm is active in quorate for member 8e9e05c52164694d"
              description: "For NOSPACE, see docs/operations/usage.md#clear-a-nospace-alarm. For CORRUPT, see docs/operations/recovery.md#corrupt-alarm."

  # QuorateMemoryNearLimit
  - interval: 1m
    input_series:
      - series: 'quorate_memory_held_bytes{job="quorate",instance="a",by="index"}'
        values: '79x9 81x20'
      - series: 'quorate_memory_limit_bytes{job="quorate",instance="a",by="index"}'
        values: '100x30'
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateMemoryNearLimit
        exp_alerts: []
      - eval_time: 20m
        alertname: QuorateMemoryNearLimit
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, by: index, severity: warning}
            exp_annotations:
              summary: "a of quorate has little memory left for its index"
              description: "Compact, find the client with quoratectl top, or add memory."

  # QuorateDiskNearlyShort
  - interval: 1m
    input_series:
      - series: 'quorate_disk_free_bytes{job="quorate",instance="a"}'
        values: '110x9 90x20'
      - series: 'quorate_disk_needed_bytes{job="quorate",instance="a"}'
        values: '100x30'
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateDiskNearlyShort
        exp_alerts: []
      - eval_time: 20m
        alertname: QuorateDiskNearlyShort
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "a of quorate is running out of disk space"
              description: "Clients are not affected yet. Enlarge the disk, or delete keys and compact."

  # QuorateDiskShort
  - interval: 1m
    input_series:
      - series: 'quorate_disk_short{job="quorate",instance="a"}'
        values: '0x9 1x20'
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateDiskShort
        exp_alerts: []
      - eval_time: 20m
        alertname: QuorateDiskShort
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: critical}
            exp_annotations:
              summary: "a of quorate is short of disk space"
              description: "See docs/operations/troubleshooting.md#full-disk."

  # QuorateMemberStalled
  - interval: 1m
    input_series:
      - series: 'quorate_member_stalled{job="quorate",instance="a"}'
        values: '0x9 1x20'
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateMemberStalled
        exp_alerts: []
      - eval_time: 20m
        alertname: QuorateMemberStalled
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: critical}
            exp_annotations:
              summary: "a of quorate does not sync its log or apply entries"
              description: "See docs/operations/troubleshooting.md#hung-disk."

  # QuorateInodesLow
  - interval: 1m
    input_series:
      - series: 'quorate_disk_free_inodes{job="quorate",instance="a"}'
        values: '1100x9 900x20'
      - series: 'quorate_disk_inodes{job="quorate",instance="a"}'
        values: '100000x30'
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateInodesLow
        exp_alerts: []
      - eval_time: 20m
        alertname: QuorateInodesLow
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "a of quorate is running out of inodes"
              description: "Delete other programs' files on that disk."

  # QuoratePutsRefused
  - interval: 1m
    input_series:
      - series: 'quorate_puts_refused{job="quorate",instance="a"}'
        values: '0x9 1x20'
    alert_rule_test:
      - eval_time: 9m
        alertname: QuoratePutsRefused
        exp_alerts: []
      - eval_time: 20m
        alertname: QuoratePutsRefused
        exp_alerts:
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations:
              summary: "quorate refuses puts, because no quorum has room"
              description: "Start the members that are down, and see docs/operations/troubleshooting.md#full-disk."

  # QuorateAwaitsRestore and QuoratePausedForRestore
  - interval: 1m
    input_series:
      - series: 'quorate_restore_awaited{job="quorate",instance="a"}'
        values: '1x9 0x20'
      - series: 'quorate_restore_paused{job="quorate",instance="a"}'
        values: '0x19 1 0x9'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateAwaitsRestore
        exp_alerts:
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations:
              summary: "quorate serves no data, because it awaits a restore"
              description: "Restore a backup. See docs/operations/backup.md#restore-a-lost-cluster."
      - eval_time: 20m
        alertname: QuorateAwaitsRestore
        exp_alerts: []
      - eval_time: 20m
        alertname: QuoratePausedForRestore
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations:
              summary: "quorate serves no data, because a restore is replacing it"
              description: "The pause ends by itself. See docs/operations/backup.md#the-pause."
      - eval_time: 21m
        alertname: QuoratePausedForRestore
        exp_alerts: []

  # QuorateCommitStalled
  - interval: 1m
    input_series:
      - series: 'quorate_commit_stalled{job="quorate",instance="a"}'
        values: '0x9 1x20'
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateCommitStalled
        exp_alerts: []
      - eval_time: 20m
        alertname: QuorateCommitStalled
        exp_alerts:
          - exp_labels: {job: quorate, severity: critical}
            exp_annotations:
              summary: "quorate commits no writes, because too few voters store new entries"
              description: "Start the members that are down, and look for full or hung disks."

  # QuorateQuotaNearlyUsed
  - interval: 1m
    input_series:
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="quorate",instance="a"}'
        values: '50 50 90x20'
      - series: 'etcd_server_quota_backend_bytes{job="quorate",instance="a"}'
        values: '100x22'
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="quorate",instance="b"}'
        values: '90x22'
      - series: 'etcd_server_quota_backend_bytes{job="quorate",instance="b"}'
        values: '-1x22'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateQuotaNearlyUsed
        exp_alerts: []
      - eval_time: 8m
        alertname: QuorateQuotaNearlyUsed
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "a of quorate has used 90% of its storage quota"
              description: "Delete keys and compact, or raise the quota with quoratectl config set."

  # QuoratePrefixQuotaNearlyUsed
  - interval: 1m
    input_series:
      - series: 'quorate_prefix_quota_used_ratio{job="quorate",instance="a",each="false",prefix="/jobs/"}'
        values: '0.5 0.5 0.9x20'
      - series: 'quorate_prefix_quota_used_ratio{job="quorate",instance="b",each="false",prefix="/jobs/"}'
        values: '0.5 0.5 0.85x20'
      - series: 'quorate_prefix_quota_used_ratio{job="quorate",instance="a",each="true",prefix="/registry/"}'
        values: '0.7x22'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuoratePrefixQuotaNearlyUsed
        exp_alerts: []
      - eval_time: 8m
        alertname: QuoratePrefixQuotaNearlyUsed
        exp_alerts:
          - exp_labels: {job: quorate, each: "false", prefix: /jobs/, severity: warning}
            exp_annotations:
              summary: "a prefix in quorate has used 90% of its quota; run quoratectl quota list"
              description: "Delete keys and compact, or raise the limit. See docs/operations/usage.md#limit-a-prefix."

  # QuorateSyncSlow
  - interval: 1m
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="a",le="0.256"}'
        values: '0x20'
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="a",le="0.512"}'
        values: '0x20'
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="a",le="1.024"}'
        values: '0x20'
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="a",le="+Inf"}'
        values: '0+60x20'
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="b",le="0.256"}'
        values: '0+60x20'
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="b",le="0.512"}'
        values: '0+60x20'
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="b",le="1.024"}'
        values: '0+60x20'
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="b",le="+Inf"}'
        values: '0+60x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateSyncSlow
        exp_alerts: []
      - eval_time: 12m
        alertname: QuorateSyncSlow
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "a of quorate has a p99 WAL fsync latency above 500 ms"
              description: "Look for other processes that write to the disk, or give Quorate its own disk."

  # QuorateApplySlow
  - interval: 1m
    input_series:
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="quorate",instance="a",le="0.128"}'
        values: '0x20'
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="quorate",instance="a",le="0.256"}'
        values: '0x20'
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="quorate",instance="a",le="+Inf"}'
        values: '0+60x20'
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="quorate",instance="b",le="0.128"}'
        values: '0+60x20'
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="quorate",instance="b",le="0.256"}'
        values: '0+60x20'
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="quorate",instance="b",le="+Inf"}'
        values: '0+60x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateApplySlow
        exp_alerts: []
      - eval_time: 12m
        alertname: QuorateApplySlow
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "a of quorate has a p99 backend commit latency above 250 ms"
              description: "Look for other processes that write to the disk, or give Quorate its own disk."

  # QuorateMemberBehind
  - interval: 1m
    input_series:
      - series: 'etcd_server_proposals_applied_total{job="quorate",instance="a"}'
        values: '1000x20'
      - series: 'etcd_server_proposals_applied_total{job="quorate",instance="b"}'
        values: '1000 2000 9000x20'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateMemberBehind
        exp_alerts: []
      - eval_time: 8m
        alertname: QuorateMemberBehind
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "a of quorate is 8000 entries behind"
              description: "Check its disk and its network."

  # QuoratePeerSlow
  - interval: 1m
    input_series:
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate",instance="a",To="c",le="0.1024"}'
        values: '0x20'
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate",instance="a",To="c",le="0.2048"}'
        values: '0x20'
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate",instance="a",To="c",le="+Inf"}'
        values: '0+60x20'
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate",instance="b",To="c",le="0.1024"}'
        values: '0+60x20'
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate",instance="b",To="c",le="0.2048"}'
        values: '0+60x20'
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate",instance="b",To="c",le="+Inf"}'
        values: '0+60x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: QuoratePeerSlow
        exp_alerts: []
      - eval_time: 12m
        alertname: QuoratePeerSlow
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, To: c, severity: warning}
            exp_annotations:
              summary: "c has a p99 round-trip time above 150 ms from a of quorate"
              description: "Check the network between the two members."

  # QuorateRequestsFail
  - interval: 1m
    input_series:
      - series: 'grpc_server_handled_total{job="quorate",instance="a",grpc_code="OK"}'
        values: '0+90x20'
      - series: 'grpc_server_handled_total{job="quorate",instance="a",grpc_code="Unavailable"}'
        values: '0+10x20'
      - series: 'grpc_server_handled_total{job="quorate",instance="b",grpc_code="OK"}'
        values: '0+90x20'
      - series: 'grpc_server_handled_total{job="quorate",instance="b",grpc_code="NotFound"}'
        values: '0+10x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateRequestsFail
        exp_alerts: []
      - eval_time: 12m
        alertname: QuorateRequestsFail
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: critical}
            exp_annotations:
              summary: "a of quorate is failing 10% of its gRPC calls"
              description: "Resolve other alerts first. Then see docs/operations/troubleshooting.md#slow-or-rejected-requests."

  # QuorateRequestsSlow
  - interval: 1m
    input_series:
      - series: 'etcd_server_request_duration_seconds_bucket{job="quorate",instance="a",type="Put",success="true",le="0.512"}'
        values: '0x20'
      - series: 'etcd_server_request_duration_seconds_bucket{job="quorate",instance="a",type="Put",success="true",le="1.024"}'
        values: '0x20'
      - series: 'etcd_server_request_duration_seconds_bucket{job="quorate",instance="a",type="Put",success="true",le="+Inf"}'
        values: '0+60x20'
      - series: 'etcd_server_request_duration_seconds_bucket{job="quorate",instance="b",type="Put",success="true",le="0.512"}'
        values: '0+60x20'
      - series: 'etcd_server_request_duration_seconds_bucket{job="quorate",instance="b",type="Put",success="true",le="1.024"}'
        values: '0+60x20'
      - series: 'etcd_server_request_duration_seconds_bucket{job="quorate",instance="b",type="Put",success="true",le="+Inf"}'
        values: '0+60x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateRequestsSlow
        exp_alerts: []
      - eval_time: 12m
        alertname: QuorateRequestsSlow
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "a of quorate has a p99 request latency above 1 s"
              description: "Resolve other alerts first. Then see docs/operations/troubleshooting.md#slow-or-rejected-requests."

  # QuorateFilesNearlyUsed
  - interval: 1m
    input_series:
      - series: 'os_fd_used{job="quorate",instance="a"}'
        values: '10 10 900x20'
      - series: 'os_fd_limit{job="quorate",instance="a"}'
        values: '1000x22'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateFilesNearlyUsed
        exp_alerts: []
      - eval_time: 8m
        alertname: QuorateFilesNearlyUsed
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: "a of quorate is using more than 80% of its file descriptor limit"
              description: "Raise LimitNOFILE, or the member will stop accepting connections."

  # QuorateCertificateExpiring: the CA has 30 days left after 10 minutes, and is renewed after 80.
  - interval: 1m
    input_series:
      - series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate",instance="a",kind="ca",subject="CN=ca"}'
        values: '2592600x80 stale'
      - series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate",instance="a",kind="leaf",subject="CN=a"}'
        values: '31536000x90'
    alert_rule_test:
      - eval_time: 65m
        alertname: QuorateCertificateExpiring
        exp_alerts: []
      - eval_time: 75m
        alertname: QuorateCertificateExpiring
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, kind: ca, subject: CN=ca, severity: warning}
            exp_annotations:
              summary: "a of quorate depends on the certificate CN=ca, which has less than 30 days left"
              description: "Renew it, or remove a CA that is no longer used. See docs/operations/security.md#renew-certificates."
      - eval_time: 82m
        alertname: QuorateCertificateExpiring
        exp_alerts: []

  # QuorateCertificateExpiryImminent: the certificate has 7 days left after 5 minutes, and has expired after 10.
  - interval: 1m
    input_series:
      - series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate",instance="a",subject="CN=a"}'
        values: '605100x9 0x5'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateCertificateExpiryImminent
        exp_alerts: []
      - eval_time: 7m
        alertname: QuorateCertificateExpiryImminent
        exp_alerts: &imminent
          - exp_labels: {job: quorate, instance: a, subject: CN=a, severity: critical}
            exp_annotations:
              summary: "a of quorate depends on the certificate CN=a, which has expired or has less than 7 days left"
              description: "New connections fail once it expires. See docs/operations/security.md#renew-certificates."
      - eval_time: 12m
        alertname: QuorateCertificateExpiryImminent
        exp_alerts: *imminent

  # QuorateArchiveBehind: uploads fail for 6 minutes, and the leader changes meanwhile.
  - interval: 1m
    input_series:
      - series: 'quorate_archive_restorable_age_seconds{job="quorate",instance="a"}'
        values: '0 60 120 180 0x5'
      - series: 'quorate_archive_restorable_age_seconds{job="quorate",instance="b"}'
        values: '0x3 240 300 360 2 2'
      - series: 'quorate_archive_restorable_age_seconds{job="quorate-healthy",instance="c"}'
        values: '4x9'
      - series: 'quorate_archive_interval_seconds{job="quorate",instance="b"}'
        values: '4x9'
      - series: 'quorate_archive_restorable_age_seconds{job="quorate-long-interval",instance="d"}'
        values: '60+60x9'
      - series: 'quorate_archive_interval_seconds{job="quorate-long-interval",instance="d"}'
        values: '600x9'
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateArchiveBehind
        exp_alerts: []
      - eval_time: 5m
        alertname: QuorateArchiveBehind
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations:
              summary: "quorate has not archived the changes of the last 5m 0s"
              description: "See docs/operations/archive.md#the-archive-is-behind."
      - eval_time: 7m
        alertname: QuorateArchiveBehind
        exp_alerts: []

  # QuorateArchiveStopped: a member without --archive takes over from a, and b never completes a base.
  - interval: 1m
    input_series:
      - series: 'quorate_archive_is_writer{job="quorate",instance="a"}'
        values: '1 0x9'
      - series: 'quorate_archive_restorable_revision{job="quorate",instance="a"}'
        values: '7 0x9'
      - series: 'quorate_archive_is_writer{job="quorate-empty",instance="b"}'
        values: '1x10'
      - series: 'quorate_archive_restorable_revision{job="quorate-empty",instance="b"}'
        values: '0x10'
      - series: 'quorate_archive_is_writer{job="quorate-healthy",instance="c"}'
        values: '1x10'
      - series: 'quorate_archive_restorable_revision{job="quorate-healthy",instance="c"}'
        values: '7x10'
      - series: 'quorate_archive_is_writer{job="quorate-healthy",instance="d"}'
        values: '0x10'
      - series: 'quorate_archive_restorable_revision{job="quorate-healthy",instance="d"}'
        values: '0x10'
      - series: 'etcd_server_is_leader{job="quorate-without-archive",instance="e"}'
        values: '1x10'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateArchiveStopped
        exp_alerts: []
      - eval_time: 7m
        alertname: QuorateArchiveStopped
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations:
              summary: "quorate has no leader with --archive, or its leader knows no restorable point"
              description: "See docs/operations/archive.md#the-archive-is-behind."
          - exp_labels: {job: quorate-empty, severity: warning}
            exp_annotations:
              summary: "quorate-empty has no leader with --archive, or its leader knows no restorable point"
              description: "See docs/operations/archive.md#the-archive-is-behind."

  # QuorateArchiveFailing: bases fail for 8 minutes, and a merge fails once.
  - interval: 1m
    input_series:
      - series: 'quorate_archive_failing_seconds{job="quorate",instance="a",task="base"}'
        values: '0+60x8 0 0'
      - series: 'quorate_archive_failing_seconds{job="quorate",instance="a",task="merge"}'
        values: '0x6 59 0x3'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateArchiveFailing
        exp_alerts: []
      - eval_time: 7m
        alertname: QuorateArchiveFailing
        exp_alerts:
          - exp_labels: {job: quorate, task: base, severity: warning}
            exp_annotations:
              summary: "The task 'base' of the archive of quorate keeps failing"
              description: "See docs/operations/archive.md#a-task-keeps-failing."
      - eval_time: 10m
        alertname: QuorateArchiveFailing
        exp_alerts: []

  # QuorateArchiveGap: a counts a gap and restarts, b has one at its first scrape, and c has none.
  - interval: 1m
    input_series:
      - series: 'quorate_archive_gaps_total{job="quorate",instance="a"}'
        values: '0 0 1 0x70'
      - series: 'quorate_archive_gaps_total{job="quorate-new",instance="b"}'
        values: '1x70'
      - series: 'quorate_archive_gap_age_seconds{job="quorate-new",instance="b"}'
        values: '5+60x70'
      - series: 'quorate_archive_gap_age_seconds{job="quorate-healthy",instance="c"}'
        values: '0x70'
    alert_rule_test:
      - eval_time: 30m
        alertname: QuorateArchiveGap
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations:
              summary: "The archive of quorate has a new gap, so some revisions cannot be restored"
              description: "See docs/operations/archive.md#the-archive-has-a-gap."
          - exp_labels: {job: quorate-new, severity: warning}
            exp_annotations:
              summary: "The archive of quorate-new has a new gap, so some revisions cannot be restored"
              description: "See docs/operations/archive.md#the-archive-has-a-gap."
      - eval_time: 65m
        alertname: QuorateArchiveGap
        exp_alerts: []

  # QuorateArchiveForked: a has found a fork, and b has not.
  - interval: 1m
    input_series:
      - series: 'quorate_archive_fork_age_seconds{job="quorate",instance="a"}'
        values: '5+60x70'
      - series: 'quorate_archive_fork_age_seconds{job="quorate-healthy",instance="b"}'
        values: '0x70'
    alert_rule_test:
      - eval_time: 30m
        alertname: QuorateArchiveForked
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations:
              summary: "The archive of quorate has changes that the cluster has not made, or has lost"
              description: "See docs/operations/archive.md#timelines."
      - eval_time: 65m
        alertname: QuorateArchiveForked
        exp_alerts: []

  # QuorateArchiveKeysPending: the writer a uses its new key after 20 minutes. The version of b lacks the second metric.
  - interval: 1m
    input_series:
      - series: 'quorate_archive_recipients{job="quorate",instance="a",fingerprint="new"}'
        values: '1x30'
      - series: 'quorate_archive_recipients_in_use{job="quorate",instance="a",fingerprint="old"}'
        values: '1x19 stale'
      - series: 'quorate_archive_recipients_in_use{job="quorate",instance="a",fingerprint="new"}'
        values: '_x20 1x10'
      - series: 'quorate_archive_recipients{job="quorate-older",instance="b",fingerprint="new"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateArchiveKeysPending
        exp_alerts: []
      - eval_time: 18m
        alertname: QuorateArchiveKeysPending
        exp_alerts:
          - exp_labels: {job: quorate, severity: warning}
            exp_annotations:
              summary: "The archive of quorate does not use the keys that some members were given"
              description: "See docs/operations/archive.md#change-the-keys-or-the-retention."
      - eval_time: 25m
        alertname: QuorateArchiveKeysPending
        exp_alerts: []
