//! Finds the nodes and tasks that are too old for this release. Only those of the previous one can work beside it.

use std::collections::BTreeSet;

use muster_core::state::features::{HIGHEST, PREVIOUS_RELEASE};

use crate::setup::facts::{Cluster, Facts};
use crate::setup::obstacles::numbers;

/// The reasons why a host cannot get the first package with the feature level of this release.
pub fn obstacles(facts: &Facts, cluster: Option<&Cluster>) -> Vec<String> {
    let has_this_level = |key| facts.one(key).and_then(|level| level.parse().ok()) >= Some(HIGHEST);
    let mut obstacles = Vec::new();
    if !has_this_level("package_level") || has_this_level("host_level") {
        return obstacles;
    }

    // The feature level of the previous release is active once all nodes have reported it.
    for node in cluster.iter().flat_map(|cluster| &cluster.nodes).filter(|node| is_too_old(&node.version)) {
        obstacles.push(format!(
            "node {} has last run Muster {}; upgrade it to {PREVIOUS_RELEASE} first, or remove it",
            node.name, node.version
        ));
    }
    for instance in old_instances(facts) {
        obstacles.push(format!(
            "a release before {PREVIOUS_RELEASE} has started {instance}; run 'musterctl service restart' for it first, or wait for the end of a job"
        ));
    }
    obstacles
}

fn is_too_old(version: &str) -> bool {
    let version = numbers(version);
    !version.is_empty() && version < numbers(PREVIOUS_RELEASE)
}

/// The instances that have an init without a reaper.
fn old_instances(facts: &Facts) -> BTreeSet<&str> {
    let reapers: BTreeSet<(&str, &str)> = facts.pairs("reap").collect();
    // Muster's own processes have this index, and no command restarts them.
    let of_muster = format!("/{}", u64::MAX);

    let mut instances = BTreeSet::new();
    for (instance, task) in facts.pairs("init") {
        if !reapers.contains(&(instance, task)) && !instance.ends_with(&of_muster) {
            instances.insert(instance);
        }
    }
    instances
}

#[cfg(test)]
mod tests {
    use super::*;

    fn obstacles_of(levels: [u32; 2], node: &str, helpers: &str) -> Vec<String> {
        let [host, package] = levels;
        let status = format!(
            r#"{{"cluster": {{"quorum": {{"voters": 1}}}}, "nodes": [{{"name": "h2", "version": "{node}"}}]}}"#
        );
        let facts =
            Facts::parse(&format!("host_level={host}\npackage_level={package}\nstatus={status}\n{helpers}"));
        obstacles(&facts, facts.cluster().as_ref())
    }

    #[test]
    fn nodes_and_tasks_before_the_previous_release_are_named() {
        let helpers = "init=db/0 server\ninit=db/0 address\ninit=web/1 main\nreap=web/1 main";
        let [node, task] = &obstacles_of([HIGHEST - 1, HIGHEST], "0.5.0", helpers)[..] else {
            panic!("two are expected")
        };
        assert_eq!(node, "node h2 has last run Muster 0.5.0; upgrade it to 0.6.0 first, or remove it");
        assert!(
            task.starts_with("a release before 0.6.0 has started db/0; run 'musterctl service restart'"),
            "{task}"
        );

        for other_upgrade in [[HIGHEST - 2, HIGHEST - 1], [HIGHEST, HIGHEST]] {
            assert_eq!(obstacles_of(other_upgrade, "0.5.0", helpers), [""; 0]);
        }
    }

    #[test]
    fn later_versions_and_own_processes_are_no_obstacle() {
        let helpers = format!("init=muster-ingress/{} haproxy", u64::MAX);
        for version in ["0.6.0+43e9c16", "0.10.0"] {
            assert_eq!(obstacles_of([HIGHEST - 1, HIGHEST], version, &helpers), [""; 0]);
        }
    }
}
