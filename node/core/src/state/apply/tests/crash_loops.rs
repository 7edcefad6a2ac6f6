//! Tests of the beginning and the end of a crash loop.

use super::*;
use crate::command::Observation;
use crate::state::rules::Rules;
use crate::state::slot::InstanceState::{self, Failed, Running, Starting, Stopping};

fn started(level: u32) -> Cluster {
    let mut cluster = Cluster::at_level(2, level);
    cluster.put(spec("db", Mode::Exclusive));
    cluster.place(&slot("db", 0), cluster.nodes[0]);
    observe(&mut cluster, Running, 0);
    cluster
}

fn observe(cluster: &mut Cluster, state: InstanceState, restarts: u32) {
    let slot = slot("db", 0);
    let Placement { node, generation, .. } = cluster.current(&slot);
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
    cluster.must(Command::Observe(seen));
}

fn give_up(cluster: &mut Cluster, restarts: u32, message: &str) {
    let (id, why) = (slot("db", 0), StopCause::Failed { message: message.to_owned(), restarts });
    cluster.must(Command::Stopped(stopped(&id, &cluster.current(&id), why)));
}

/// The number of crashes in the loop, after waiting.
fn looping(cluster: &mut Cluster, seconds: u64) -> Option<u32> {
    cluster.wait(seconds);
    let id = slot("db", 0);
    cluster.state.crash_loop(&id, &cluster.state.slots[&id], cluster.now).map(|crashes| crashes.count)
}

#[test]
fn a_loop_outlasts_its_placement_and_ends_when_the_instance_has_stayed_up() {
    let mut cluster = started(features::HIGHEST);
    observe(&mut cluster, Running, 1);
    assert_eq!(looping(&mut cluster, 6), None);
    observe(&mut cluster, Failed, 1);
    observe(&mut cluster, Running, 2);
    assert_eq!(looping(&mut cluster, 6), Some(2));
    observe(&mut cluster, Running, 3);
    assert_eq!(looping(&mut cluster, 6), Some(3));
    give_up(&mut cluster, 3, "it exited");
    assert_eq!(looping(&mut cluster, 600), Some(4));
    cluster.place(&slot("db", 0), cluster.nodes[1]);
    observe(&mut cluster, Running, 0);
    assert_eq!(looping(&mut cluster, 17), Some(4));
    assert_eq!(looping(&mut cluster, 1), None);
    observe(&mut cluster, Starting, 1);
    assert_eq!(looping(&mut cluster, 0), None, "a later crash counts as the first");
}

#[test]
fn longer_runs_are_a_loop_from_the_third_crash_on() {
    let mut cluster = started(features::HIGHEST);
    for (restarts, expected) in [(1, None), (2, None), (3, Some(3))] {
        observe(&mut cluster, Running, restarts);
        assert_eq!(looping(&mut cluster, 10), expected);
    }
}

#[test]
fn rare_crashes_are_no_loop() {
    let mut cluster = started(features::HIGHEST);
    for restarts in 1..5 {
        observe(&mut cluster, Starting, restarts);
        assert_eq!(looping(&mut cluster, 0), None);
        observe(&mut cluster, Running, restarts);
        cluster.wait(150);
    }
}

#[test]
fn giving_up_is_a_loop_only_after_a_restart_and_until_the_service_is_restarted() {
    for (restarts, expected) in [(0, None), (1, Some(2))] {
        let mut cluster = started(features::HIGHEST);
        give_up(&mut cluster, restarts, "it exited, after 7 restarts on this node");
        assert_eq!(looping(&mut cluster, 0), expected);
        cluster.state.forget_failures(&name("db"));
        assert_eq!(looping(&mut cluster, 0), None);
    }
}

#[test]
fn below_level_15_nothing_new_is_stored_and_the_message_gives_the_count() {
    let mut cluster = started(Rules::V0_3.level());
    observe(&mut cluster, Running, 3);
    assert_eq!(looping(&mut cluster, 1), Some(3));
    give_up(
        &mut cluster,
        9,
        "task main was killed by signal 9 (out of memory), after 3 restarts on this node",
    );
    assert_eq!(looping(&mut cluster, 1), Some(4));
    let stored = &cluster.state.slots[&slot("db", 0)];
    assert!(stored.crashes.is_none() && stored.failures[0].restarts.is_none());
}

#[test]
fn below_level_15_old_restarts_and_a_stop_are_no_loop() {
    let mut cluster = started(Rules::V0_3.level());
    cluster.wait(450);
    for (state, expected) in [(Running, None), (Stopping, None), (Starting, Some(3))] {
        observe(&mut cluster, state, 3);
        assert_eq!(looping(&mut cluster, 1), expected, "{state:?}");
    }
    let revoking = crate::state::slot::Phase::Revoking { target: None, since: cluster.now };
    cluster.state.slots.get_mut(&slot("db", 0)).unwrap().placements[0].phase = revoking;
    assert_eq!(looping(&mut cluster, 0), None);
}
