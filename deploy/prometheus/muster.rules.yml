# Alerts for Muster. Every agent tells cluster-wide figures from its own copy of the state, and that of a host that is
# cut off is old. So the rules for the quorum take those of the node that leads, the others the largest of all.
groups:
  - name: muster
    rules:
      - alert: MusterQuorumLost
        expr: >-
          (max(muster_raft_is_leader) or vector(0)) == 0
          or max(muster_quorum_margin and on (instance) muster_raft_is_leader == 1) < 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: Nobody leads, or the leader has no majority behind it
          description: >-
            Exclusive services stop within one lease; others go on, and nothing can be changed. Bring a majority of the
            voters back (docs/concepts/failures.md).
      - alert: MusterNoMargin
        # A single voter never has a margin; with more than one host, MusterHostProblem reports it.
        expr: max(muster_quorum_margin and on (instance) muster_raft_is_leader == 1 and on (instance) muster_quorum_voters > 1) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The next lost voter costs the quorum
      - alert: MusterLogStopped
        expr: max by (node, kind) (muster_problem{kind=~"disk_hung|disk_failed|log_stalled"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node }} does not store or apply the log ({{ $labels.kind }})"
          description: "'musterctl check' shows the cause."
      - alert: MusterSecondCopy
        expr: max by (node, service) (muster_problem{kind="second_copy"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "systemd runs a second copy of {{ $labels.service }} on {{ $labels.node }}"
      - alert: MusterHostProblem
        expr: max by (node, kind, service) (muster_problem{kind!~"disk_hung|disk_failed|log_stalled|second_copy|paused|backup_stale|rto_missed|fence_pending|fence_device|no_primary|commits_blocked|confirmations_reduced|cannot_fail_over|failover_paused|replica_fault|replica_stale|pending_restart"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} reports {{ $labels.kind }} {{ $labels.service }}"
          description: "'musterctl check' shows the cause and the remedy."
      - alert: MusterBackupFailing
        expr: max(muster_backup_last_failure_timestamp_seconds and on (instance) muster_raft_is_leader == 1) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Scheduled backups fail
          description: "'musterctl snapshot status' shows the cause."
      - alert: MusterBackupStale
        expr: >-
          time() - max(muster_backup_last_success_timestamp_seconds)
          > 2 * max(muster_backup_interval_seconds > 0) + 60
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: There has been no good backup for two intervals
          description: "'musterctl snapshot status' shows the last good backup and the last failure."
      - alert: MusterNoBackup
        expr: >-
          max(muster_backup_interval_seconds) == 0
          and time() - max(muster_backup_last_success_timestamp_seconds) > 7 * 86400
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: Backups are not scheduled, and none was saved in the last week
          description: See docs/how-to/backup.md.
      - alert: MusterPausedTooLong
        expr: max(muster_paused) == 1
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: The cluster is paused, and lost hosts are not replaced
          description: "Run 'musterctl cluster resume' if the maintenance is over."
      - alert: MusterRtoMissed
        expr: max(increase(muster_recoveries_rto_missed_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: A failover took longer than its service's recovery time objective
          description: "'musterctl recoveries --missed' shows which phase was slow."
      - alert: MusterFencePending
        expr: max(muster_fence_held_instances and on (instance) muster_raft_is_leader == 1) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: A service is down until its previous host is fenced
          description: Follow docs/runbooks/fence-failed.md.
      - alert: MusterFenceDeviceBroken
        expr: max by (state) (muster_fence_plugs{state=~"failed|refuted"} and on (instance) muster_raft_is_leader == 1) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A fence device is in the state {{ $labels.state }}"
          description: "'musterctl check' names the device and the remedy."
      - alert: MusterFenceDeviceUntested
        expr: max(muster_fence_plugs{kind="power",state="untested"} and on (instance) muster_raft_is_leader == 1) > 0
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: A power device is untested and releases no instance
          description: "Run 'musterctl node fence NODE --test'."
      - alert: MusterNodeLost
        expr: max(muster_nodes{state="lost"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} node(s) lost"
      - alert: MusterCertificateEnds
        expr: min by (instance, of) (muster_certificate_end_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.of }} on {{ $labels.instance }} ends within a week
          description: >-
            An agent renews its own at half of its life; look at its log. The CA is replaced with
            'musterctl cert rotate-ca'.
      - alert: MusterAgentDown
        expr: up{job="muster"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The agent on {{ $labels.instance }} does not answer"
          description: Its guard keeps the services of that host; 60 s without an agent may move exclusive ones.
      - alert: MusterServiceDegraded
        expr: max by (service) (muster_service_running) < max by (service) (muster_service_wanted)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }} has fewer instances than it should"
          description: "'musterctl service explain {{ $labels.service }}' says why."
      - alert: MusterServiceUnhealthy
        expr: max by (service) (muster_service_healthy) < max by (service) (muster_service_running)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }} runs, but not all of it is healthy"
      - alert: MusterLeaseShort
        # The leader alone tells it: the smallest time that any host has left, here below 300 ms of the default 1000.
        expr: min(muster_lease_headroom_min_seconds) < 0.3
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: Some host's heartbeats arrive late
          description: Look for lost packets, starved CPUs or paused virtual machines, or choose a slower timing profile.
      - alert: MusterFollowerBehind
        expr: muster_raft_committed_index - muster_raft_applied_index > 64
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The agent on {{ $labels.instance }} does not keep up with the log"
      - alert: MusterForeignDatagrams
        expr: rate(muster_heartbeats_rejected_total[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} receives heartbeats that do not verify"
      - alert: MusterHistoryIncomplete
        expr: increase(muster_history_dropped_events_total[1h]) > 0
        labels: { severity: info }
        annotations:
          summary: "The history of {{ $labels.instance }} misses events"
  - name: muster-replication
    rules:
      - alert: MusterNoPrimary
        expr: max by (service) (muster_replication_has_primary and on (instance) muster_raft_is_leader == 1) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }} has no primary"
          description: "'musterctl service explain {{ $labels.service }}' names the missing responses."
      - alert: MusterCommitsBlocked
        expr: max by (service) (muster_replication_commits_blocked and on (instance) muster_raft_is_leader == 1) == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "Commits of {{ $labels.service }} wait for a standby"
          description: "'musterctl service show {{ $labels.service }}' lists the state of each instance."
      - alert: MusterConfirmationsReduced
        expr: >-
          max by (service) (muster_replication_confirmed_by and on (instance) muster_raft_is_leader == 1)
          < max by (service) (muster_replication_declared_confirmed_by and on (instance) muster_raft_is_leader == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }} commits with fewer confirmations than declared"
          description: "'musterctl service show {{ $labels.service }}' lists the state of each instance."
      - alert: MusterCannotFailOver
        expr: >-
          max by (service) (muster_replication_can_fail_over and on (instance) muster_raft_is_leader == 1) == 0
          and max by (service) (muster_replication_has_primary and on (instance) muster_raft_is_leader == 1) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }} could not fail over if its primary failed"
          description: "'musterctl service show {{ $labels.service }}' lists the state of each instance."
      - alert: MusterFailoverPaused
        expr: max by (service) (muster_replication_failover_paused and on (instance) muster_raft_is_leader == 1) == 1
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "Automatic failover of {{ $labels.service }} is paused"
          description: "Run 'musterctl service resume-failover {{ $labels.service }}' if the maintenance is over."
      - alert: MusterReplicaFault
        expr: max by (service, node) (muster_replica_problem and on (instance) muster_raft_is_leader == 1) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The instance of {{ $labels.service }} on {{ $labels.node }} reports a fault"
          description: "'musterctl service show {{ $labels.service }}' lists the state of each instance."
      - alert: MusterReplicaStale
        expr: max by (service, node) (muster_replica_stale and on (instance) muster_raft_is_leader == 1) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The replication status of {{ $labels.service }} on {{ $labels.node }} is out of date"
          description: "Check the agent on {{ $labels.node }}."
      - alert: MusterReplicaLagging
        expr: max by (service, node) (muster_replica_lag_bytes and on (instance) muster_raft_is_leader == 1) > 256 * 1024 * 1024
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The standby of {{ $labels.service }} on {{ $labels.node }} is more than 256 MiB behind"
          description: "'musterctl service show {{ $labels.service }}' lists the state of each instance."
      - alert: MusterRestartPending
        expr: max by (service, node) (muster_replica_pending_restart and on (instance) muster_raft_is_leader == 1) == 1
        for: 1d
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.service }} on {{ $labels.node }} needs a restart to apply a parameter"
          description: "Run 'musterctl service restart {{ $labels.service }}'."
