//! Directed tests. They use the simulated hosts without noise, and time passes only when a test says so.
//! Instance N is on node N, and instance 0 is the first primary.

use std::rc::Rc;
use std::time::Duration;

use muster_core::promotion::{Data, KEPT_FORKS, MemberId, Quorum};
use muster_core::spec::WhenAlone;

use crate::checks::Violation;
use crate::database::Disk;
use crate::faults::Fault;
use crate::mutants::{FORK_ON_OLDER_TIMELINE, SOUND};
use crate::scenarios::{FAILOVERS, READ_ONLY, Scenario};
use crate::world::{REPLACE_AFTER, World, node_id};

const MOMENT: Duration = Duration::from_millis(1);
const FIVE_SECONDS: Duration = Duration::from_secs(5);

fn serving(sizes: &'static [(u32, u32)], when_alone: WhenAlone) -> World {
    let mut world = World::new(Scenario { sizes, when_alone, ..FAILOVERS }, SOUND, 0);
    world.quiesce();
    world.commit(1);
    assert!(world.has_converged());
    assert_eq!(world.open_primary(), Some(0));
    world
}

fn three() -> World {
    serving(&[(3, 1)], WhenAlone::Wait)
}

fn quorum(members: &[MemberId], confirmed_by: u32) -> Quorum {
    Quorum { members: members.iter().copied().collect(), confirmed_by }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, String>, text: &str) {
    let refusal = result.unwrap_err();
    assert!(refusal.contains(text), "{refusal}");
}

impl World {
    /// Lets everything happen that does not need time.
    fn quiesce(&mut self) {
        self.advance();
        (0..40).for_each(|_| self.act());
        assert_eq!(self.ledger.violation, None);
    }

    fn wait(&mut self, time: Duration) {
        self.now = self.now.plus(time);
        self.quiesce();
    }

    fn commit(&mut self, writes: usize) {
        (0..writes).for_each(|_| self.write(self.primary_node().unwrap()));
        self.quiesce();
    }

    fn crash(&mut self, node: usize) {
        self.lose_host(node, false);
        self.quiesce();
    }

    fn open_primary(&self) -> Option<MemberId> {
        self.set.primary().filter(|primary| primary.is_open).map(|primary| primary.member)
    }

    #[track_caller]
    fn assert_obstacle(&self, text: &str) {
        assert_refused(self.set.obstacle(&self.context()).map_or(Ok(()), Err), text);
    }

    fn switch_over(&mut self, to: Option<MemberId>) -> Result<(), String> {
        self.edit(|set, context| set.request_switchover(context, to).map(|_| None))
    }

    fn force(&mut self, member: MemberId, accept_loss: bool) -> Result<(), String> {
        self.edit(|set, context| set.request_promotion(context, member, accept_loss))
    }
}

#[test]
fn the_data_is_created_on_the_preferred_node_once_no_directory_has_other_data() {
    let mut world = World::new(FAILOVERS, SOUND, 0);
    (world.nodes[2].weight, world.nodes[1].disk.data) = (1, Data::Foreign);
    world.quiesce();
    world.assert_obstacle("the data directory on n1 is not empty; add adopt = \"n1\"");
    world.nodes[1].disk = Disk::default();
    world.kill_task(1);
    world.quiesce();
    assert_eq!(world.open_primary(), Some(2));
}

#[test]
fn the_position_decides_before_a_drain_the_weight_and_the_instance_number() {
    let winner = |prepare: fn(&mut World)| {
        let mut world = three();
        prepare(&mut world);
        world.commit(1);
        world.crash(0);
        world.set.primary().unwrap().member
    };
    assert_eq!(winner(|_| {}), 1);
    assert_eq!(winner(|world| world.nodes[2].weight = 1), 2);
    assert_eq!(winner(|world| (world.nodes[1].weight, world.nodes[1].is_leaving) = (1, true)), 2);
    assert_eq!(winner(|world| (world.nodes[1].pace.receive, world.nodes[2].is_leaving) = (0, true)), 2);
}

#[test]
fn a_standby_that_cannot_replay_blocks_an_election_only_if_its_log_is_the_longest() {
    for (receive, winner) in [(100, Some(2)), (0, None)] {
        let mut world = three();
        (world.nodes[1].pace.is_replay_stuck, world.nodes[2].pace.receive) = (true, receive);
        world.commit(1);
        world.crash(0);
        assert_eq!(world.set.primary().map(|primary| primary.member), winner);
        if winner.is_none() {
            world.assert_obstacle("instance 1 on n1 is still replaying its log");
        }
        (world.nodes[1].pace.is_replay_stuck, world.nodes[2].pace.receive) = (false, 100);
        world.quiesce();
        assert_eq!(world.open_primary(), winner.or(Some(1)));
    }
}

#[test]
fn a_restarted_service_waits_five_seconds_for_its_last_primary() {
    for (responds, winner) in [(true, 0), (false, 1)] {
        let mut world = three();
        world.is_wanted = false;
        world.quiesce();
        world.assert_obstacle("the service is stopped");
        (world.is_wanted, world.nodes[0].pace.report, world.nodes[1].weight) = (true, 0, 1);
        world.quiesce();
        world.wait(FIVE_SECONDS - MOMENT);
        world.assert_obstacle("instance 1 on n1 is promoted unless a better instance responds within 5 s");
        if responds {
            world.nodes[0].pace.report = 100;
            world.quiesce();
        }
        world.wait(MOMENT);
        assert_eq!(world.open_primary(), Some(winner));
    }
}

#[test]
fn an_asynchronous_standby_is_promoted_only_within_max_lag() {
    for (max_lag, winner) in [(3, Some(1)), (2, None)] {
        let mut world = serving(&[(2, 0)], WhenAlone::Wait);
        world.commit(0);
        world.receive(1, usize::MAX);
        (world.policy.max_lag, world.nodes[1].pace.receive) = (max_lag, 0);
        world.commit(3);
        // Positions alone are not urgent, so they are recorded at intervals.
        let report = world.task(0).instance.report().clone();
        Rc::make_mut(&mut world.set).members.get_mut(&0).unwrap().report = report;
        world.crash(0);
        assert_eq!(world.open_primary(), winner);
        if winner.is_none() {
            world.assert_obstacle("more than max_lag behind");
        }
    }
}

#[test]
fn a_switchover_promotes_its_target_and_keeps_every_copy() {
    let mut world = three();
    let copies = |world: &World| world.nodes.iter().map(|node| node.disk.copy).collect::<Vec<_>>();
    let before = copies(&world);
    world.nodes[1].weight = 1;
    world.switch_over(Some(2)).unwrap();
    world.quiesce();
    assert!(world.has_converged());
    assert_eq!((world.open_primary(), copies(&world)), (Some(2), before));
    world.switch_over(None).unwrap();
    world.quiesce();
    assert_eq!(world.open_primary(), Some(1));
}

#[test]
fn a_primary_admits_clients_before_it_is_open_if_a_standby_has_its_log() {
    for (lags, is_confirmed) in [(false, true), (true, false)] {
        let mut world = three();
        world.nodes[2].pace.receive = 0;
        world.commit(usize::from(lags));
        world.crash(0);
        let primary = world.set.primary().unwrap();
        assert_eq!((primary.member, primary.is_open, primary.is_fork_confirmed), (1, false, is_confirmed));
        assert_eq!([0, 1, 2].map(|id| world.set.opens_without(&world.context(), id)), [true, false, false]);
    }
}

#[test]
fn a_fork_on_an_older_timeline_is_not_confirmed() {
    for (variant, loses) in [(SOUND, false), (FORK_ON_OLDER_TIMELINE, true)] {
        let mut world = three();
        world.variant = variant;
        // Only instance 0 has this write. Instance 1 then begins timeline 2 without it, which no other copy receives.
        world.nodes.iter_mut().for_each(|node| node.pace.receive = 0);
        world.commit(1);
        world.crash(0);
        world.lose_host(1, false);
        world.return_host(0);
        world.quiesce();
        assert!(world.set.is_primary(0));
        // Instance 2 receives the write, but no record of timeline 3. Its restart makes it report that position.
        world.receive(2, 1);
        world.kill_task(2);
        world.quiesce();
        assert_eq!(world.set.primary().unwrap().is_fork_confirmed, loses);
        world.lose_host(0, false);
        world.return_host(1);
        (0..40).for_each(|_| world.act());
        assert!(world.set.is_primary(1));
        assert_eq!(matches!(world.ledger.violation, Some(Violation::LostWrite { .. })), loses);
    }
}

#[test]
fn a_switchover_is_abandoned_after_two_minutes_or_with_the_loss_of_its_target() {
    let mut world = three();
    let is_switching = |world: &World| world.set.primary().unwrap().switchover.is_some();
    world.nodes[2].pace.receive = 0;
    world.commit(1);
    world.switch_over(Some(2)).unwrap();
    world.wait(Duration::from_secs(120) - MOMENT);
    assert_refused(world.switch_over(Some(1)), "a switchover is in progress");
    world.wait(MOMENT);
    assert!(!is_switching(&world));
    world.switch_over(Some(2)).unwrap();
    assert!(is_switching(&world));
    world.crash(2);
    assert!(!is_switching(&world));
    assert_eq!((world.open_primary(), world.set.timeline), (Some(0), 1));
}

#[test]
fn go_on_waits_five_seconds_for_a_disconnected_standby_and_not_for_a_lost_one() {
    let mut world = serving(&[(2, 1)], WhenAlone::GoOn);
    world.nodes[1].pace.is_connected = false;
    world.quiesce();
    world.wait(FIVE_SECONDS - MOMENT);
    assert_eq!(world.set.active_quorum().confirmed_by, 1);
    world.wait(MOMENT);
    assert_eq!(world.set.quorum.confirmed_by, 0);
    world.nodes[1].pace.is_connected = true;
    world.quiesce();
    assert_eq!(world.set.quorum.confirmed_by, 1);
    world.crash(1);
    assert_eq!(world.set.quorum.confirmed_by, 0);
    world.lose_host(0, false);
    world.return_host(1);
    world.quiesce();
    world.assert_obstacle("Missing: instance 0 on n0 is lost");
}

#[test]
fn go_on_survives_the_loss_of_another_standby_during_a_change() {
    let mut world = serving(&[(3, 2)], WhenAlone::GoOn);
    world.lose_host(1, false);
    for _ in 0..40 {
        if world.set.next_quorum.is_none() {
            world.act();
        }
    }
    assert_eq!(world.set.next_quorum, Some(quorum(&[0, 1, 2], 1)));
    world.crash(2);
    assert_eq!((&world.set.quorum, &world.set.next_quorum), (&quorum(&[0, 1, 2], 0), &None));
}

#[test]
fn go_on_fails_over_whichever_of_two_failed_hosts_is_declared_lost_first() {
    for order in [[0, 1], [1, 0]] {
        let mut world = serving(&[(3, 2)], WhenAlone::GoOn);
        for node in order {
            world.lose_host(node, false);
        }
        world.quiesce();
        assert_eq!(world.open_primary(), Some(2), "{order:?}");
    }
}

#[test]
fn go_on_does_not_wait_for_the_checkpoint_of_a_switchover() {
    let mut world = serving(&[(3, 2)], WhenAlone::GoOn);
    world.switch_over(Some(2)).unwrap();
    world.lose_host(1, false);
    assert_eq!(world.set.next_quorum, Some(quorum(&[0, 1, 2], 1)));
}

#[test]
fn a_pair_opens_once_its_lost_primary_is_replaced() {
    let mut world = serving(&[(2, 1)], WhenAlone::Wait);
    world.crash(0);
    world.wait(REPLACE_AFTER - MOMENT);
    assert_eq!((world.set.is_primary(1), world.open_primary()), (true, None));
    world.wait(MOMENT);
    assert_eq!((world.open_primary(), &world.set.quorum), (Some(1), &quorum(&[1, 2], 1)));
}

#[test]
fn a_paused_service_promotes_only_its_last_primary_or_on_request() {
    let mut world = three();
    world.inject(Fault::Pause);
    world.kill_task(0);
    world.quiesce();
    assert_eq!((world.open_primary(), world.set.timeline), (Some(0), 2));
    world.crash(0);
    world.wait(REPLACE_AFTER);
    world.assert_obstacle("automatic failover is paused");
    world.force(2, false).unwrap();
    world.quiesce();
    assert_eq!(world.open_primary(), Some(2));
}

#[test]
fn a_promotion_that_may_lose_writes_needs_consent() {
    let mut world = three();
    assert_refused(
        world.force(1, true),
        "instance 0 on n0 is the primary; use 'musterctl service switchover'",
    );
    world.lose_host(2, false);
    world.crash(0);
    world.assert_obstacle("it needs 1 more response, or the response of the last primary (instance 0 on n0)");
    assert_refused(world.force(2, true), "instance 2 on n2 has not reported a position");
    assert_refused(world.force(1, false), "instance 2 on n2 is lost); add --accept-loss");
    assert_refused(world.switch_over(None), "it has no primary");
    world.force(1, true).unwrap();
    world.quiesce();
    assert_eq!((world.open_primary(), &world.set.quorum), (Some(1), &quorum(&[1], 0)));
    assert_eq!(world.force(1, true), Ok(()));
}

#[test]
fn requests_that_cannot_be_met_are_refused() {
    let mut world = three();
    world.crash(2);
    let (mut set, mut context) = ((*world.set).clone(), world.context());
    assert_eq!(set.request_switchover(&context, Some(0)), Ok(None));
    assert_refused(
        set.request_switchover(&context, Some(2)),
        "instance 2 on n2 is not streaming and in sync",
    );
    assert_refused(
        set.request_reinit(&context, 0, 1),
        "is the primary; run 'musterctl service switchover' first",
    );
    assert_refused(set.request_replacement(&context, 0, None), "is the primary");
    assert_refused(set.request_replacement(&context, 2, Some(node_id(1))), "already has instance 1 on n1");
    context.has_spare_node = false;
    assert_refused(set.request_replacement(&context, 2, None), "add a node first");
    assert_eq!(set, *world.set);
    world.crash(1);
    assert_refused(world.switch_over(None), "no standby is streaming and in sync");
}

#[test]
fn a_backup_from_before_the_first_promotion_does_not_bootstrap_again() {
    let mut world = three();
    let backup = Rc::clone(world.history.iter().find(|set| set.seed.is_some()).unwrap());
    world.nodes[0].disk = Disk::default();
    world.restore_set(backup);
    world.wait(REPLACE_AFTER);
    world.assert_obstacle("instance 0 on n0 has no data");
    world.force(1, true).unwrap();
    world.quiesce();
    assert!(world.has_converged());
}

#[test]
fn a_forced_promotion_after_a_recovery_replaces_data_of_an_unknown_timeline() {
    let mut world = three();
    let backup = Rc::clone(&world.set);
    world.crash(0);
    world.commit(2);
    world.lose_host(1, false);
    world.lose_host(2, false);
    world.restore_set(backup);
    world.return_host(0);
    world.quiesce();
    world.force(0, true).unwrap();
    world.quiesce();
    world.commit(4);
    assert_eq!(world.set.timeline, world.nodes[1].disk.log.last().unwrap().label);
    world.return_host(1);
    world.return_host(2);
    world.quiesce();
    assert!(world.has_converged());
}

#[test]
fn a_copy_that_is_older_than_all_kept_timelines_is_rewound() {
    for (promotions, is_rewound) in [(KEPT_FORKS, false), (KEPT_FORKS + 1, true)] {
        let mut world = three();
        let copy = world.nodes[2].disk.copy;
        world.crash(2);
        for _ in 0..promotions {
            world.switch_over(None).unwrap();
            world.quiesce();
        }
        world.return_host(2);
        world.quiesce();
        assert!(world.has_converged());
        assert_eq!((world.set.forks.len(), world.nodes[2].disk.copy != copy), (KEPT_FORKS, is_rewound));
    }
}

#[test]
fn a_standby_that_was_promoted_by_hand_wins_only_by_force_and_then_replaces_every_other_copy() {
    let mut world = three();
    world.nodes[2].pace.catch_up = 0;
    world.promote_by_hand(2, true);
    world.lose_host(0, false);
    world.nodes[2].pace.catch_up = 100;
    world.quiesce();
    world.assert_obstacle("instance 2 on n2 has a position that is not on the recorded history");
    assert_refused(world.force(2, false), "not on the recorded history); add --accept-loss");
    let copy = world.nodes[1].disk.copy;
    world.force(2, true).unwrap();
    world.return_host(0);
    world.quiesce();
    assert!(world.has_converged());
    assert_ne!(world.nodes[1].disk.copy, copy);
}

#[test]
fn the_first_primary_after_a_recovery_waits_for_the_declared_confirmations() {
    for (when_alone, confirmed_by) in [(WhenAlone::Wait, 1), (WhenAlone::GoOn, 0)] {
        let mut world = serving(&[(3, 1)], when_alone);
        world.nodes.iter_mut().for_each(|node| node.pace.is_connected = false);
        // The backup was taken while a member was leaving.
        Rc::make_mut(&mut world.set).members.get_mut(&2).unwrap().is_retiring = true;
        world.restore_set(Rc::clone(&world.set));
        world.quiesce();
        assert_eq!((world.set.active_quorum().confirmed_by, world.open_primary()), (1, None));
        world.wait(REPLACE_AFTER);
        assert_eq!(world.set.active_quorum().confirmed_by, confirmed_by);
        world.nodes.iter_mut().for_each(|node| node.pace.is_connected = true);
        world.quiesce();
        assert!(world.has_converged());
    }
}

#[test]
fn a_backup_that_lacks_a_member_blocks_the_election() {
    let mut world = three();
    let backup = Rc::clone(&world.set);
    world.operate(Fault::Replace, 2);
    world.quiesce();
    world.restore_set(backup);
    world.wait(REPLACE_AFTER);
    world.assert_obstacle("instances were added after the backup");
    world.force(0, true).unwrap();
    assert_eq!(world.set.next_member, 4);
}

#[test]
fn standbys_that_start_after_the_primary_has_ended_wait_for_it() {
    let mut world = three();
    world.nodes.iter_mut().for_each(|node| node.pace.receive = 0);
    world.commit(1);
    let copy = world.nodes[0].disk.copy;
    (0..3).for_each(|node| world.lose_host(node, false));
    world.wait(FIVE_SECONDS);
    world.nodes.iter_mut().for_each(|node| node.pace.receive = 100);
    world.nodes[0].pace.report = 0;
    (0..3).for_each(|node| world.return_host(node));
    world.quiesce();
    world.assert_obstacle("unless a better instance responds within 5 s");
    world.nodes[0].pace.report = 100;
    world.quiesce();
    assert_eq!((world.open_primary(), world.nodes[0].disk.copy), (Some(0), copy));
}

#[test]
fn the_copy_of_a_removed_member_is_replaced_after_the_promotion_of_an_unverified_copy() {
    let mut world = three();
    world.nodes[2].pace.receive = 0;
    world.commit(1);
    world.promote_by_hand(2, true);
    // The other copies now look like prefixes of this one.
    world.nodes[2].disk.log.iter_mut().for_each(|record| record.label = record.label.min(1));
    (0..2).for_each(|node| world.lose_host(node, false));
    world.quiesce();
    world.force(2, true).unwrap();
    world.resize(1, 0);
    world.quiesce();
    assert_eq!(world.set.members.len(), 1);
    (0..2).for_each(|node| world.return_host(node));
    world.resize(3, 1);
    world.quiesce();
    assert!(world.set.member_on(node_id(1)).is_some() && world.has_converged());
}

#[test]
fn the_next_member_on_a_node_inherits_a_pending_copy() {
    let mut world = three();
    let copy = world.nodes[2].disk.copy;
    world.crash(2);
    world.operate(Fault::Reinit, 2);
    world.policy.count = 2;
    world.quiesce();
    assert_eq!(world.set.member_on(node_id(2)), None);
    world.return_host(2);
    world.policy.count = 3;
    world.quiesce();
    assert!(world.has_converged() && world.set.stale_nodes.is_empty());
    assert_ne!(world.nodes[2].disk.copy, copy);
}

/// The instances 0 to 2 are lost. Instance 3 is a read-only standby, and instance 4 a delayed one.
fn without_first_region() -> World {
    let mut world = World::new(READ_ONLY, SOUND, 0);
    world.quiesce();
    world.commit(1);
    (0..3).for_each(|node| world.lose_host(node, false));
    world.quiesce();
    world
}

#[test]
fn a_read_only_standby_takes_over_alone_and_is_read_only_again_after_a_switchover() {
    let mut world = without_first_region();
    assert_refused(world.force(3, false), "(it is a read-only standby); add --accept-loss");
    world.force(3, true).unwrap();
    world.quiesce();
    assert_eq!((world.open_primary(), &world.set.quorum), (Some(3), &quorum(&[3], 0)));
    assert_eq!(world.set.members.len(), 5, "the lost instances can return");

    (0..3).for_each(|node| world.return_host(node));
    world.quiesce();
    world.commit(1);
    assert_eq!(world.set.quorum, quorum(&[0, 1, 2, 3], 1));
    world.switch_over(Some(0)).unwrap();
    world.quiesce();
    world.commit(1);
    assert_eq!(world.open_primary(), Some(0));
    assert!(world.has_converged());
}

#[test]
fn a_delayed_standby_responds_again_without_its_delay_before_it_takes_over() {
    let mut world = without_first_region();
    assert_refused(world.force(4, true), "remove the delay");
    world.read_only.insert(4, Duration::ZERO);
    world.advance();
    assert_refused(world.force(4, true), "has not reported a position");
    world.quiesce();
    world.force(4, true).unwrap();
    world.quiesce();
    assert_eq!(world.open_primary(), Some(4));
}
