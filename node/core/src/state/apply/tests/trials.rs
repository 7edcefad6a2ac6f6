//! Tests when a rollout's new instance counts as successful, and the record of the spec that it runs.

use super::*;
use crate::command::Observation;
use crate::state::slot::InstanceState::{self, Running, Unhealthy};

const MIN_HEALTHY: Duration = Duration::from_secs(10);

fn web(command: &str) -> ServiceSpec {
    let mut web = spec("web", Mode::Replicated { count: 1 });
    web.update.min_healthy = MIN_HEALTHY;
    let exec = web.tasks[0].driver.as_exec_mut().unwrap();
    exec.command = vec![command.to_owned()];
    web
}

/// An instance that has just replaced one of the previous spec.
struct Trial {
    cluster: Cluster,
    id: SlotId,
}

impl Trial {
    fn new() -> Self {
        let mut cluster = Cluster::new(1);
        let (id, node) = (slot("web", 0), cluster.nodes[0]);
        cluster.put(web("/bin/old"));
        let old = cluster.place(&id, node);
        cluster.put(web("/bin/new"));
        let in_place = ActionKind::Revoke { generation: old.generation, target: Some(cluster.target(node)) };
        assert!(cluster.plan(vec![(id.clone(), in_place)]).is_empty());
        cluster.must(Command::Stopped(stopped(&id, &old, StopCause::Revoked)));
        Self { cluster, id }
    }

    /// Reports this state after `seconds`. Returns whether the rollout is then paused.
    fn sees(&mut self, seconds: u64, state: InstanceState, restarts: u32) -> bool {
        self.cluster.wait(seconds);
        let Placement { node, generation, .. } = self.cluster.current(&self.id);
        let slot = self.id.clone();
        let (message, restarted_for) = (None, None);
        let seen = Observation {
            slot,
            node,
            generation,
            state,
            restarts,
            message,
            restarted_for,
            updated: crate::id::Revision(0),
        };
        self.cluster.must(Command::Observe(seen));
        self.cluster.state.services[&self.id.service].is_paused()
    }
}

#[test]
fn a_new_instance_that_fails_during_its_trial_halts_the_rollout() {
    let cases = [
        (vec![(9, Unhealthy, 0)], true),
        (vec![(9, Running, 1)], true),
        (vec![(10, Unhealthy, 0)], false),
        // Once it has passed the trial, a later restart is not evaluated again.
        (vec![(10, Running, 1), (1, Running, 2)], false),
    ];
    for (seen, ends) in cases {
        let mut trial = Trial::new();
        assert!(!trial.sees(1, Running, 0), "it has only begun");
        let ended = seen.iter().any(|(seconds, state, restarts)| trial.sees(*seconds, *state, *restarts));
        assert_eq!(ended, ends, "{seen:?}");
    }
}

#[test]
fn a_passed_trial_is_not_repeated_when_the_node_returns() {
    for (seconds, ends) in [(9, true), (10, false)] {
        let mut trial = Trial::new();
        trial.sees(1, Running, 0);
        trial.cluster.wait(seconds);
        let Placement { node, generation, .. } = trial.cluster.current(&trial.id);
        trial.cluster.lose(node);
        trial.cluster.open(node, vec![(trial.id.clone(), generation)]);
        assert_eq!(trial.sees(1, Unhealthy, 0), ends, "after {seconds} s");
    }
}

#[test]
fn an_instance_keeps_the_spec_that_it_was_placed_with() {
    let mut cluster = Cluster::new(1);
    let (id, node) = (slot("web", 0), cluster.nodes[0]);
    cluster.put(web("/bin/old"));
    let placement = cluster.place(&id, node);
    cluster.put(web("/bin/new"));
    assert_eq!(**cluster.state.services[&id.service].declaration_of(&placement), web("/bin/old"));
}
