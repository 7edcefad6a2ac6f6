# Alert rules for Muster. To monitor several clusters, give the targets of each a different `cluster` label, as in
# prometheus.yml; a single cluster needs none. Every aggregation and join must preserve that label.
#
# Each agent reports cluster-wide values from its own copy of the state, which is stale on an isolated host. Rules that a
# stale value could silence therefore use the leader's values.
groups:
  - name: muster
    rules:
      - alert: MusterQuorumLost
        # Every known cluster, except those whose leader has a majority. It also fires if there is no target at all.
        expr: >-
          (
          group by (cluster) (up{job="muster"} or muster_raft_is_leader)
          or absent(up{job="muster"} or muster_raft_is_leader)
          )
          unless on (cluster) (muster_quorum_margin >= 0 and on (cluster, instance) muster_raft_is_leader == 1)
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: The cluster has no leader with a majority of the voters
          description: >-
            Nothing can fail over, and no changes are possible. If only agents have failed, services keep running. If hosts or
            the network have failed, exclusive services are suspended or stopped, unless the cluster is paused. Restore a
            majority of the voters (/usr/share/doc/muster/docs/runbooks/lost-quorum.md).
      - alert: MusterClustersMixed
        expr: count by (cluster) (group by (cluster, cluster_id) (muster_agent_info)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} clusters have the same cluster label, so one can hide the alerts of another"
          description: Give the targets of each cluster their own cluster label (docs/how-to/monitoring.md).
      - alert: MusterNoMargin
        # A single voter never has a margin; with more than one host, MusterHostProblem reports it.
        expr: max by (cluster) (muster_quorum_margin and on (cluster, instance) muster_raft_is_leader == 1 and on (cluster, instance) muster_quorum_voters > 1) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The cluster loses its quorum if one more voter fails
          description: "Restore or replace the missing voters; 'musterctl check' names them."
      - alert: MusterLogStopped
        expr: max by (cluster, node, kind) (muster_problem{kind=~"disk_hung|disk_failed|log_stalled"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.node }} does not store or apply the log ({{ $labels.kind }})"
          description: "'musterctl check' shows the cause."
      - alert: MusterSecondCopy
        expr: max by (cluster, node, service) (muster_problem{kind="second_copy"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "systemd runs a second copy of {{ $labels.service }} on {{ $labels.node }}"
          description: "Run 'systemctl mask --now UNIT' there; 'musterctl check' names the unit."
      - alert: MusterHostProblem
        expr: max by (cluster, node, kind, service) (muster_problem{kind!~"disk_hung|disk_failed|log_stalled|second_copy|restart_loop|paused|backup_.+|no_backup|archive_gap|restore_failed|restore_keeps_data|rto_missed|fence_pending|fence_device|no_primary|commits_blocked|confirmations_reduced|cannot_fail_over|failover_paused|replica_fault|replica_stale|pending_restart|slot_unprotected|not_suspendable|process_demoted|library_replaced|secret_outdated|database_repaired|containers_isolated|hook_failing|job_failed|volume_.+|address_unclaimed|no_ingress|route_down|route_failing|certificate_(pending|missing|order_failed|expiring|expired)"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} reports {{ $labels.kind }} {{ $labels.service }}"
          description: "'musterctl check' shows the cause and the remedy."
      - alert: MusterCrashLoop
        # The kind and the node change during one loop.
        expr: max by (cluster, service) (muster_health{kind=~"service_crashing|restart_loop"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "An instance of {{ $labels.service }} keeps failing"
          description: "'musterctl service show {{ $labels.service }}' shows the cause and the last output."
      - alert: MusterNeedsAttention
        # The kinds that 'musterctl status' lists and no other rule covers.
        expr: max by (cluster, node, kind, service) (muster_health{severity!="advice",kind=~"rollout_paused|drain_blocked|stop_blocked|other"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.kind }} {{ $labels.service }} {{ $labels.node }}"
          description: "'musterctl check' shows the cause and the remedy."
      - alert: MusterBackupFailing
        expr: max by (cluster) (muster_backup_last_failure_timestamp_seconds and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Scheduled backups fail
          description: "'musterctl snapshot status' shows the cause."
      - alert: MusterBackupStale
        expr: >-
          time() - max by (cluster) (muster_backup_last_success_timestamp_seconds)
          > 2 * max by (cluster) (muster_backup_interval_seconds > 0) + 60
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: There has been no good snapshot for two intervals
          description: "'musterctl snapshot status' shows the last good snapshot and the last failure."
      - alert: MusterNoBackup
        expr: >-
          max by (cluster) (muster_backup_interval_seconds) == 0
          and time() - max by (cluster) (muster_backup_last_success_timestamp_seconds) > 7 * 86400
          unless max by (cluster) (muster_backup_repository_enabled) == 1
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: Snapshots are not scheduled, and none was saved in the last week
          description: See docs/how-to/backup.md.
      - alert: MusterBackupRepositoryStale
        expr: >-
          time() - max by (cluster) (muster_backup_repository_state_timestamp_seconds) > 2 * 3600
          and max by (cluster) (muster_backup_repository_enabled and on (cluster, instance) muster_raft_is_leader == 1) == 1
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: The backup repository has no cluster state from the last two hours
          description: "'musterctl backup status' shows the cause."
      - alert: MusterBackupAtRisk
        # The kind changes during one outage of the store. The rules above cover backup_stale without a service.
        expr: >-
          max by (cluster, service) (
          (muster_health{kind=~"backup_failing|backup_untested|archive_gap"} or muster_health{kind="backup_stale",service!=""})
          and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The backups of {{ or $labels.service \"the cluster\" }} fail, are out of date or are untested"
          description: "'musterctl backup status' shows the cause and the latest restorable time."
      - alert: MusterRestoreFailed
        expr: max by (cluster, service) (muster_health{kind="restore_failed"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }} has no data, because its restore has failed"
          description: "'musterctl check' shows the cause and the remedy."
      - alert: MusterPausedTooLong
        expr: max by (cluster) (muster_paused) == 1
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: The cluster is paused, and lost hosts are not replaced
          description: "Run 'musterctl cluster resume' if the maintenance is over."
      - alert: MusterRtoMissed
        expr: max by (cluster) (increase(muster_recoveries_rto_missed_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: A failover took longer than its service's recovery time objective
          description: "'musterctl recoveries --missed' shows which phase was slow."
      - alert: MusterFencePending
        expr: max by (cluster) (muster_fence_held_instances and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: A service is down until its previous host is fenced
          description: Follow /usr/share/doc/muster/docs/runbooks/fence-failed.md.
      - alert: MusterFenceDeviceBroken
        expr: max by (cluster, state) (muster_fence_plugs{state=~"failed|refuted"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A fence device is in the state {{ $labels.state }}"
          description: "'musterctl check' names the device and the remedy."
      - alert: MusterFenceDeviceUntested
        expr: max by (cluster) (muster_fence_plugs{kind="power",state="untested"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: A power device is untested and releases no instance
          description: "Run 'musterctl node fence NODE --test'."
      - alert: MusterNodeLost
        expr: max by (cluster) (muster_nodes{state="lost"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Lost nodes: {{ $value }}"
          description: Start the host, or follow /usr/share/doc/muster/docs/runbooks/dead-host.md.
      - alert: MusterCertificateEnds
        expr: min by (cluster, instance, of) (muster_certificate_end_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The {{ $labels.of }} certificate on {{ $labels.instance }} expires within a week
          description: >-
            An agent renews its certificate after half of its lifetime; check the agent's log. Replace the CA with
            'musterctl cert rotate-ca'.
      - alert: MusterAgentDown
        expr: up{job="muster"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The agent on {{ $labels.instance }} does not respond"
          description: >-
            The host's guard keeps its services running. Exclusive services may move after 60 s without an agent. A voter
            without its agent cannot take part in a failover.
      - alert: MusterNoVoterProcess
        expr: muster_voter_process == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The voter on {{ $labels.instance }} renews leases only while its agent runs"
          description: >-
            Finish the upgrade of all agents, and run 'muster guard --upgrade' on that host. 'musterctl check' shows other causes.
      - alert: MusterHostSuspended
        # Most suspensions end between two scrapes.
        expr: muster_suspended == 1 or increase(muster_suspensions_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The exclusive tasks on {{ $labels.instance }} are suspended, or were within 15 minutes"
          description: "The host could not renew its lease. Check its network; 'musterctl status' shows the duration."
      - alert: MusterServiceDegraded
        expr: max by (cluster, service) (muster_service_running < muster_service_wanted and on (cluster, instance) muster_raft_is_leader == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }} has fewer running instances than desired"
          description: "'musterctl service explain {{ $labels.service }}' shows the cause."
      - alert: MusterServiceUnhealthy
        expr: max by (cluster, service) (muster_service_healthy < muster_service_running and on (cluster, instance) muster_raft_is_leader == 1)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }} has unhealthy instances"
      - alert: MusterLeaseShort
        # Less than 30 % of a lease remains.
        expr: min by (cluster) (muster_lease_headroom_min_seconds < 0.3 * muster_lease_duration_seconds)
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: The heartbeats of a host arrive late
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
          summary: "{{ $labels.instance }} receives heartbeats that fail verification"
      - alert: MusterHistoryIncomplete
        expr: increase(muster_history_dropped_events_total[1h]) > 0
        labels: { severity: info }
        annotations:
          summary: "Events are missing from the history of {{ $labels.instance }}"
      - alert: MusterHookFailing
        expr: max by (cluster, hook) (muster_hook_failing and on (cluster, instance) muster_raft_is_leader == 1) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Deliveries to the hook {{ $labels.hook }} fail"
          description: "'musterctl hook test {{ $labels.hook }}' shows the cause."
      - alert: MusterTracesDropped
        expr: sum by (cluster) (increase(muster_traces_dropped_total[1h])) > 0
        labels: { severity: info }
        annotations:
          summary: Traces of failovers were not exported
          description: "'musterctl events' shows the cause, as the problem trace_export."
  - name: muster-replication
    rules:
      - alert: MusterNoPrimary
        expr: max by (cluster, service) (muster_replication_has_primary and on (cluster, instance) muster_raft_is_leader == 1) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }} has no primary"
          description: "'musterctl service explain {{ $labels.service }}' names the missing responses."
      - alert: MusterCommitsBlocked
        expr: max by (cluster, service) (muster_replication_commits_blocked and on (cluster, instance) muster_raft_is_leader == 1) == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "Commits of {{ $labels.service }} wait for a standby"
          description: "'musterctl service show {{ $labels.service }}' lists the state of each instance."
      - alert: MusterConfirmationsReduced
        expr: >-
          max by (cluster, service) (muster_replication_confirmed_by and on (cluster, instance) muster_raft_is_leader == 1)
          < max by (cluster, service) (muster_replication_declared_confirmed_by and on (cluster, instance) muster_raft_is_leader == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }} commits with fewer confirmations than declared"
          description: "'musterctl service show {{ $labels.service }}' lists the state of each instance."
      - alert: MusterCannotFailOver
        expr: >-
          max by (cluster, service) (muster_replication_can_fail_over and on (cluster, instance) muster_raft_is_leader == 1) == 0
          and max by (cluster, service) (muster_replication_has_primary and on (cluster, instance) muster_raft_is_leader == 1) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }} could not fail over if its primary failed"
          description: "'musterctl service show {{ $labels.service }}' lists the state of each instance."
      - alert: MusterFailoverPaused
        expr: max by (cluster, service) (muster_replication_failover_paused and on (cluster, instance) muster_raft_is_leader == 1) == 1
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "Automatic failover of {{ $labels.service }} is paused"
          description: "Run 'musterctl service resume-failover {{ $labels.service }}' if the maintenance is over."
      - alert: MusterReplicaFault
        expr: max by (cluster, service, node) (muster_replica_problem and on (cluster, instance) muster_raft_is_leader == 1) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The instance of {{ $labels.service }} on {{ $labels.node }} reports a fault"
          description: "'musterctl service show {{ $labels.service }}' lists the state of each instance."
      - alert: MusterReplicaStale
        expr: max by (cluster, service, node) (muster_replica_stale and on (cluster, instance) muster_raft_is_leader == 1) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The replication status of {{ $labels.service }} on {{ $labels.node }} is out of date"
          description: "Check the agent on {{ $labels.node }}."
      - alert: MusterReplicaLagging
        expr: max by (cluster, service, node) (muster_replica_lag_bytes and on (cluster, instance) muster_raft_is_leader == 1) > 256 * 1024 * 1024
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The standby of {{ $labels.service }} on {{ $labels.node }} is more than 256 MiB behind"
          description: "'musterctl service show {{ $labels.service }}' lists the state of each instance."
      - alert: MusterRestartPending
        expr: max by (cluster, service, node) (muster_replica_pending_restart and on (cluster, instance) muster_raft_is_leader == 1) == 1
        for: 1d
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.service }} on {{ $labels.node }} needs a restart to apply a parameter"
          description: "Run 'musterctl service restart {{ $labels.service }}'."
  - name: muster-volumes
    rules:
      - alert: MusterVolumeUnavailable
        expr: max by (cluster, service) (muster_health{kind="volume_unavailable"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }} waits for a current copy of its volumes"
          description: "'musterctl check' shows the cause. Follow /usr/share/doc/muster/docs/runbooks/volumes.md."
      - alert: MusterVolumeSuspended
        expr: max by (cluster, service) (muster_health{kind="volume_suspended"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "Writes to the volumes of {{ $labels.service }} are suspended"
          description: "'musterctl check' shows the cause. Follow /usr/share/doc/muster/docs/runbooks/volumes.md."
      - alert: MusterVolumeFull
        expr: max by (cluster, service) (muster_health{kind="volume_full"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A volume of {{ $labels.service }} is full"
          description: "'musterctl check' shows the cause. Follow /usr/share/doc/muster/docs/runbooks/volumes.md."
      - alert: MusterVolumeDegraded
        expr: max by (cluster, service) (muster_health{kind="volume_degraded"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The volumes of {{ $labels.service }} have no redundancy"
          description: "'musterctl check' shows the cause. Follow /usr/share/doc/muster/docs/runbooks/volumes.md."
      - alert: MusterVolumeNearlyFull
        expr: max by (cluster, service) (muster_health{kind="volume_nearly_full"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A volume of {{ $labels.service }} is at least 90% full"
          description: "'musterctl check' shows the cause. Follow /usr/share/doc/muster/docs/runbooks/volumes.md."
      - alert: MusterVolumeFault
        expr: max by (cluster, kind, node, service) (muster_health{kind=~"volume_fault|volume_pool|volume_differs|volume_growing"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.kind }} {{ $labels.service }} {{ $labels.node }}"
          description: "'musterctl check' shows the cause. Follow /usr/share/doc/muster/docs/runbooks/volumes.md."
  - name: muster-routes
    rules:
      - alert: MusterRoutesNotServed
        expr: max by (cluster) (muster_health{kind="no_ingress"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No ingress node serves the routes"
          description: "'musterctl check' shows the cause. Follow /usr/share/doc/muster/docs/runbooks/ingress.md."
      - alert: MusterRouteDown
        expr: max by (cluster, service) (muster_health{kind="route_down"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A route of {{ $labels.service }} has no ready instance"
          description: "'musterctl check' shows the cause. Follow /usr/share/doc/muster/docs/runbooks/ingress.md."
      - alert: MusterRouteFailing
        expr: max by (cluster, service) (muster_health{kind="route_failing"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Most requests for a route of {{ $labels.service }} fail"
          description: "'musterctl route list' shows the share of errors. Follow /usr/share/doc/muster/docs/runbooks/ingress.md."
      - alert: MusterRouteCertificateUnusable
        expr: max by (cluster, kind) (muster_health{kind=~"certificate_missing|certificate_expired"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A routed host has no valid certificate ({{ $labels.kind }})"
          description: "'musterctl check' shows the cause. Follow /usr/share/doc/muster/docs/runbooks/ingress.md."
      - alert: MusterRouteCertificateAtRisk
        expr: max by (cluster, kind) (muster_health{kind=~"certificate_pending|certificate_order_failed|certificate_expiring"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The certificate of a routed host needs attention ({{ $labels.kind }})"
          description: "'musterctl check' shows the cause. Follow /usr/share/doc/muster/docs/runbooks/ingress.md."
      - alert: MusterAddressUnclaimed
        expr: max by (cluster, service) (muster_health{kind="address_unclaimed"} and on (cluster, instance) muster_raft_is_leader == 1) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The address of {{ $labels.service }} is not known to point at its host"
          description: "'musterctl check' shows the cause. Follow /usr/share/doc/muster/docs/runbooks/claim.md."
  - name: muster-jobs
    rules:
      - alert: MusterJobFailed
        expr: max by (cluster, service) (muster_job_failed and on (cluster, instance) muster_raft_is_leader == 1) == 1
        labels: { severity: warning }
        annotations:
          summary: "The latest run of {{ $labels.service }} failed, timed out or was lost"
          description: "'musterctl job logs {{ $labels.service }}' shows its output. The alert ends with the next successful run."
      - alert: MusterJobOverdue
        # A tick has not been fired, or a run has no node.
        expr: >-
          time() - max by (cluster, service) (muster_job_next_tick_timestamp_seconds and on (cluster, instance) muster_raft_is_leader == 1) > 60
          or max by (cluster, service) (muster_job_unplaced and on (cluster, instance) muster_raft_is_leader == 1) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A run of {{ $labels.service }} is due, but has not started"
          description: "'musterctl check' shows the cause."
      - alert: MusterJobSkipped
        expr: max by (cluster, service, reason) (increase(muster_job_skipped_ticks_total{reason!="stopped"}[1h])) > 0
        labels: { severity: info }
        annotations:
          summary: "Ticks of {{ $labels.service }} got no run ({{ $labels.reason }})"
          description: "'musterctl job history {{ $labels.service }}' lists them. Set a timeout if a run hangs."
