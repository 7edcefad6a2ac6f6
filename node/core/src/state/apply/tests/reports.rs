//! Tests of the reports of guards and agents.

use super::*;
use crate::command::Observation;
use crate::state::slot::{InstanceState, KEPT_FAILURES};

#[test]
fn an_exclusive_slot_is_freed_only_under_the_session_that_holds_it() {
    let mut cluster = Cluster::new(2);
    cluster.put(spec("db", Mode::Exclusive));
    let id = slot("db", 0);
    let placement = cluster.place(&id, cluster.nodes[0]);
    let right = stopped(&id, &placement, StopCause::Revoked);
    // The guards of both nodes have the same number, so only the session distinguishes them.
    let session = cluster.session(cluster.nodes[1]);
    let refused = cluster.refuses(Command::Stopped(Stopped { session, ..right.clone() }));
    assert_eq!(refused, Refusal::StaleReport { slot: id, node: placement.node });
    cluster.must(Command::Stopped(right));
}

#[test]
fn a_replica_is_freed_by_its_node_regardless_of_the_guard() {
    let mut cluster = Cluster::new(2);
    cluster.put(spec("web", Mode::Replicated { count: 1 }));
    let id = slot("web", 0);
    let placement = cluster.place(&id, cluster.nodes[0]);
    let right = Stopped { session: None, guard_boot: None, ..stopped(&id, &placement, StopCause::Revoked) };
    let other = Stopped { node: cluster.nodes[1], ..right.clone() };
    cluster.refuses(Command::Stopped(other));
    cluster.must(Command::Stopped(right));
    assert_eq!(cluster.homes(&id), []);
}

#[test]
fn a_forced_kill_appears_in_the_event_and_is_not_a_failure() {
    let mut cluster = Cluster::new(1);
    cluster.put(spec("db", Mode::Exclusive));
    let id = slot("db", 0);
    let placement = cluster.place(&id, cluster.nodes[0]);
    let why = StopCause::Killed { message: "killed: sh".to_owned() };
    let events = cluster.events_of(Command::Stopped(stopped(&id, &placement, why)));
    assert_eq!(events, ["InstanceStopped n1 db db/0: instance db/0 stopped on n1: killed: sh"]);
    assert!(cluster.state.slots.get(&id).is_none_or(|slot| slot.failures.is_empty()));
}

#[test]
fn the_newest_failures_are_kept() {
    let mut cluster = Cluster::new(1);
    cluster.put(spec("db", Mode::Exclusive));
    let id = slot("db", 0);
    for number in 0..KEPT_FAILURES + 2 {
        let placement = cluster.place(&id, cluster.nodes[0]);
        let why = StopCause::Failed { message: number.to_string(), restarts: 0 };
        let events = cluster.events_of(Command::Stopped(stopped(&id, &placement, why)));
        assert_eq!(events, [format!("InstanceFailed n1 db db/0: instance db/0 failed on n1: {number}")]);
    }
    let kept = cluster.state.slots[&id].failures.iter().map(|failure| failure.message.clone());
    let newest = (2..KEPT_FAILURES + 2).map(|number| number.to_string());
    assert_eq!(kept.collect::<Vec<_>>(), newest.collect::<Vec<_>>());
}

#[test]
fn an_observation_emits_an_event_if_state_or_restart_count_changes() {
    use InstanceState::{Running, Starting};
    let mut cluster = Cluster::new(2);
    cluster.put(spec("db", Mode::Exclusive));
    let id = slot("db", 0);
    let placement = cluster.place(&id, cluster.nodes[0]);
    let seen = |state, restarts, message: Option<&str>| Observation {
        slot: id.clone(),
        node: placement.node,
        generation: placement.generation,
        state,
        restarts,
        message: message.map(str::to_owned),
        restarted_for: None,
        updated: crate::id::Revision(0),
    };
    let started = cluster.now.plus(Duration::from_secs(1));
    let (restarted, running) = (started.plus(Duration::from_secs(2)), started.plus(Duration::from_secs(3)));
    let steps = [
        (
            seen(Starting, 0, None),
            started,
            Some("InstanceChanged n1 db db/0: instance db/0 is starting on n1"),
        ),
        (seen(Starting, 0, Some("slowly")), started, None),
        (
            seen(Starting, 1, None),
            restarted,
            Some("InstanceChanged n1 db db/0: instance db/0 is starting on n1"),
        ),
        (seen(Running, 1, None), running, Some("InstanceRunning n1 db db/0: instance db/0 is running on n1")),
    ];
    for (observation, since, expected) in steps {
        cluster.wait(1);
        let (command, topology) = (Command::Observe(observation), cluster.state.topology);
        assert_eq!(cluster.events_of(command.clone()).first().map(String::as_str), expected);
        assert_eq!(cluster.current(&id).observed.since, since);
        assert_eq!((cluster.state.observed, cluster.state.topology), (cluster.state.revision, topology));
        assert!(!cluster.changes(command), "nothing new");
    }
    let elsewhere = Observation { node: cluster.nodes[1], ..seen(Running, 1, None) };
    cluster.refuses(Command::Observe(elsewhere));
}

#[test]
fn a_simulated_report_has_the_same_effect_as_its_log_entry() {
    let mut cluster = Cluster::new(1);
    cluster.put(spec("db", Mode::Exclusive));
    let id = slot("db", 0);
    let placement = cluster.place(&id, cluster.nodes[0]);
    let report = Command::Stopped(stopped(
        &id,
        &placement,
        StopCause::Failed { message: "no".to_owned(), restarts: 0 },
    ));
    cluster.wait(3);
    let mut supposed = cluster.state.clone();
    supposed.simulate_report(&report, cluster.now);
    cluster.must(report);
    assert_eq!((supposed.revision, supposed.slots), (cluster.state.revision, cluster.state.slots));
}
