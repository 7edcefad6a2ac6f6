//! Checks the cluster after the upgrade of one host. Only the problems that are new since the start of the command count.

use std::time::Duration;

use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_core::problem::kind;

use super::runs_installed;
use crate::setup::facts::{Cluster, Facts, Host, Problem};
use crate::setup::failed;
use crate::setup::remote::Remote;

/// How long the host and the services may take to recover. It allows for an election and for a failover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// This many looks in a row must find no fault, so that a new agent has time to report its problems, or to crash.
const GOOD_LOOKS: u32 = 5;

/// The problems of a failing service, between which it alternates.
const OF_INSTANCES: [&str; 6] = [
    kind::SERVICE_DOWN,
    kind::SERVICE_CRASHING,
    kind::SERVICE_DEGRADED,
    kind::SERVICE_STARTING,
    kind::SERVICE_UNPLACED,
    kind::RESTART_LOOP,
];
/// The other warnings that mean a lost component or lost redundancy. The remaining kinds do not stop an upgrade, because a newer
/// version often inspects more than its predecessor.
const OF_COMPONENTS: [&str; 19] = [
    kind::QUORUM_AT_RISK,
    kind::NODE_SUSPECT,
    kind::NODE_LOST,
    kind::AGENT_DOWN,
    kind::LOG_STALLED,
    kind::VOTER_PROCESS,
    kind::WATCHDOG,
    kind::CLAIM,
    kind::BALANCER,
    kind::INGRESS,
    kind::DNS,
    kind::DASHBOARD,
    kind::FILE_FAILED,
    kind::CANNOT_FAIL_OVER,
    kind::CONFIRMATIONS_REDUCED,
    kind::REPLICA_FAULT,
    kind::REPLICA_STALE,
    kind::VOLUME_DEGRADED,
    kind::VOLUME_FAULT,
];

/// The result of one look.
#[derive(Debug, Default)]
struct Assessment {
    /// The reasons not to continue.
    faults: Vec<String>,
    /// The other new problems.
    warnings: Vec<String>,
}

/// Waits until the host runs the new programs and the cluster is no worse than `before`, and returns the warnings.
pub async fn verify(remote: Remote, host: &Host, before: Option<&Cluster>) -> Result<Vec<String>, Failure> {
    let mut last_faults = vec!["the cluster does not respond".to_owned()];
    let waiting = async {
        let mut good_looks = 0;
        let mut processes = Vec::new();
        loop {
            let mut found = match remote.try_call(host, &["upgrade_status"], &[]).await {
                Ok(facts) => {
                    let mut found = assess(&facts, &host.node_name(), before);
                    let previous =
                        std::mem::replace(&mut processes, facts.all("current").map(str::to_owned).collect());
                    if good_looks > 0 && previous != processes {
                        found.faults.push(
                            "its agent or guard has restarted; see 'journalctl -u muster' there".to_owned(),
                        );
                    }
                    found
                }
                Err(error) if error.is_transient => {
                    Assessment { faults: vec![error.message], warnings: Vec::new() }
                }
                Err(error) => return Err(failed(vec![host.about(&error.message)])),
            };
            if found.faults.is_empty() {
                good_looks += 1;
            } else {
                good_looks = 0;
                last_faults = std::mem::take(&mut found.faults);
            }
            if good_looks == GOOD_LOOKS {
                return Ok(found.warnings);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    let verified = tokio::time::timeout(RECOVERY_TIMEOUT, waiting).await;
    verified.unwrap_or_else(|_| {
        let heading = format!("the cluster has not recovered within {} s after this host's upgrade:", RECOVERY_TIMEOUT.as_secs());
        Err(Failure::Setup {
            message: format!("{}\n{}", host.about(&heading), last_faults.join("\n")),
            hint: "no further host was changed; see 'musterctl check', and remove the cause before you repeat the command, \
                   because it accepts the problems that exist when it starts",
            exit: Exit::Failed,
        })
    })
}

fn assess(facts: &Facts, name: &str, before: Option<&Cluster>) -> Assessment {
    let mut found = Assessment::default();
    if !runs_installed(facts) {
        found.faults.push(
            "its agent or guard does not run the installed program; see 'journalctl -u muster' there"
                .to_owned(),
        );
    }
    let Some(cluster) = facts.cluster() else {
        found.faults.push("its agent does not respond, or the cluster has no quorum".to_owned());
        return found;
    };
    if !cluster.node(name).is_some_and(|node| node.is_up() && facts.has("muster_version", &node.version)) {
        found.faults.push(format!("node {name} is not alive with the new version"));
    }
    let Some(before) = before else { return found };
    for problem in cluster.problems.iter().filter(|new| !before.problems.iter().any(|old| covers(old, new))) {
        let kind = problem.kind.as_str();
        if problem.is_critical || OF_INSTANCES.contains(&kind) || OF_COMPONENTS.contains(&kind) {
            found.faults.push(problem.message.clone());
        } else {
            found.warnings.push(format!("since the upgrade: {}", problem.message));
        }
    }
    found
}

/// Whether a problem is the continuation of an earlier one. Messages are not compared, because they differ between versions.
fn covers(old: &Problem, new: &Problem) -> bool {
    if old.service != new.service {
        return false;
    }
    if [old, new].iter().all(|it| OF_INSTANCES.contains(&it.kind.as_str())) {
        let has_lost_the_rest = old.kind == kind::SERVICE_DEGRADED && new.is_critical && !old.is_critical;
        return !has_lost_the_rest;
    }
    let is_away = |it: &Problem| [kind::NODE_SUSPECT, kind::NODE_LOST].contains(&it.kind.as_str());
    old.node == new.node && (old.kind == new.kind || (is_away(old) && is_away(new)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const RUNNING: &str = "current=muster.service 7\ncurrent=muster-guard.service 8\nmuster_version=0.5.0";

    /// Each problem is written as `SEVERITY KIND NODE SERVICE`.
    fn facts(processes: &str, version: &str, problems: &[&str]) -> Facts {
        let finding = |text: &&str| {
            let words: Vec<&str> = text.split(' ').collect();
            json!({ "severity": words[0], "kind": words[1], "node": words[2], "service": words[3], "message": text })
        };
        let health: Vec<_> = problems.iter().map(finding).collect();
        let node = json!({ "name": "h1", "state": "alive", "agent": "up", "version": version });
        let status = json!({ "cluster": { "quorum": { "voters": 3 }, "health": health }, "nodes": [node] });
        Facts::parse(&format!("{processes}\nstatus={status}"))
    }

    #[test]
    fn only_a_new_loss_stops_the_upgrade() {
        let old = [
            "warning node_suspect h3 -",
            "critical service_crashing - a",
            "warning service_degraded - b",
            "warning ingress h2 -",
        ];
        let before = facts("", "0.4.0", &old).cluster();
        let counts = |problem: &str| {
            let found = assess(&facts(RUNNING, "0.5.0", &[problem]), "h1", before.as_ref());
            (found.faults.len(), found.warnings.len())
        };
        let continued =
            ["warning node_lost h3 -", "critical restart_loop h1 a", "advice not_suspendable h1 c"];
        for problem in old.into_iter().chain(continued) {
            assert_eq!(counts(problem), (0, 0), "{problem}");
        }
        for problem in ["warning backup_failing h1 c", "warning of_a_later_version h1 -"] {
            assert_eq!(counts(problem), (0, 1), "{problem}");
        }
        for problem in [
            "warning ingress h1 -",
            "critical service_down - b",
            "warning service_degraded - c",
            "critical later - -",
        ] {
            assert_eq!(counts(problem), (1, 0), "{problem}");
        }
    }

    #[test]
    fn the_host_must_run_the_new_programs() {
        let faults = |facts: &Facts| assess(facts, "h1", None).faults.len();
        assert_eq!(faults(&facts(RUNNING, "0.5.0", &[])), 0);
        assert_eq!(faults(&facts(RUNNING, "0.4.0", &[])), 1);
        assert_eq!(faults(&facts("current=muster.service 7\nmuster_version=0.5.0", "0.5.0", &[])), 1);
        assert_eq!(faults(&Facts::parse(RUNNING)), 1);
    }
}
