//! Explains why a Pacemaker element, attribute or option has no equivalent.

use crate::mark::reason_for;

const REASONS: &[(&str, &str)] = &[
    (
        "description dc-version cluster-infrastructure cluster-name have-watchdog last-lrm-refresh",
        "it is informational",
    ),
    (
        "stonith-* fencing-* concurrent-fencing startup-fencing priority-fencing-delay pcmk_* requires provides",
        "Muster relies on leases, and fences only for services that set 'fence'",
    ),
    ("no-quorum-policy", "a host without a lease always suspends or kills its exclusive services"),
    ("standby maintenance maintenance-mode", "use 'musterctl drain' or 'musterctl service pause-failover'"),
    ("on-fail", "a failed task is restarted, then moved; see the task's on_failure key"),
    ("timeout", "only start and stop have configurable timeouts; other actions use the agent's metadata"),
    ("op", "Muster runs start, stop and one monitor action, and only for resource agents"),
    ("utilization placement-strategy", "set [service.resources], and [node.capacity] in agent.toml"),
    ("alerts", "use 'musterctl hook'"),
    ("acls enable-acl", "use 'musterctl user create --role'"),
    ("bundle", "write a service with a container task"),
    ("template", "no converted resource uses it"),
    (
        "resource-stickiness migration-threshold failure-timeout priority target-role is-managed",
        "the value is overridden or not supported, or it has no effect on the converted services",
    ),
    ("interleave ordered notify globally-unique", "the instances of a service start and stop independently"),
    ("symmetrical", "Muster orders the start of services, not their stop"),
    (
        "run_fsck fast_stop force_unmount force_clones statusfile_prefix",
        "Muster mounts and unmounts in its own way",
    ),
];

/// The reason for a part that the conversion did not read.
pub fn of(key: &str) -> &'static str {
    reason_for(REASONS, key).unwrap_or("Muster has no equivalent")
}
