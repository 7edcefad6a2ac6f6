//! `failback = "auto"` of the primary.

use muster_core::promotion::failback::{Attempt, FailbackRecord, MAX_BACKOFF, STABLE_TIME, SUCCESS_TIME};
use muster_core::promotion::slots::SlotReport;
use muster_core::promotion::upgrade::{Installation, Stage, UpgradeRequest};
use muster_core::spec::{Failback, Preference};
use muster_core::state::failback::PendingFailback;
use muster_core::state::pause::LeaseCommand;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// The spec with failback to the zone `first`, and then to `second`.
fn preferring(mut spec: ServiceSpec) -> ServiceSpec {
    let prefer = |label: &str, weight| Preference { label: label.parse().unwrap(), weight };
    spec.placement.prefer = vec![prefer("zone == first", 50), prefer("zone == second", 20)];
    ServiceSpec { failback: Failback::Auto, ..spec }
}

/// Member 0 is the primary, and member 2 has just become the preferred one.
fn away() -> World {
    let mut world = running(3);
    world.put(preferring(database(3))).reply.unwrap();
    prefer(&mut world, 2, "first");
    world
}

fn prefer(world: &mut World, member: u64, zone: &str) {
    let node = node(world, member);
    label(world, node, zone);
}

/// Lets time pass, and acts as the leader does.
fn tick(world: &mut World, time: Duration) {
    world.wait(time);
    if world.state.overdue_replica_sets(world.now).count() > 0 {
        world.must(promotion(PromotionCommand::Advance));
    }
    assert_eq!(world.state.overdue_replica_sets(world.now).count(), 0, "the leader would propose for ever");
}

/// The members that are promoted after this time.
fn after(world: &mut World, time: Duration) -> Vec<u64> {
    tick(world, time);
    settle(world).0
}

/// Asserts that the failback to a member takes place after exactly this time.
#[track_caller]
fn fails_back(world: &mut World, member: u64, time: Duration) {
    assert_eq!(pending(world), Some(PendingFailback::Due(member, world.now.plus(time))));
    assert!(after(world, time.saturating_sub(SECOND)).is_empty());
    assert_eq!(after(world, SECOND), [member]);
}

fn pending(world: &World) -> Option<PendingFailback> {
    let (set, context) = world.state.replica_set(&name("db"), world.now).unwrap();
    world.state.pending_failback(&name("db"), set, &context)
}

#[track_caller]
fn is_blocked(world: &mut World, cause: &str) {
    tick(world, SECOND);
    tick(world, 2 * STABLE_TIME);
    let found = pending(world);
    assert!(matches!(&found, Some(PendingFailback::Blocked(why)) if why.contains(cause)), "{found:?}");
}

fn reboot(world: &mut World, member: u64) -> Vec<u64> {
    let lost = lose(world, member);
    let promoted = settle(world).0;
    world.open(lost, Vec::new());
    assert!(settle(world).0.is_empty());
    promoted
}

fn switch_over(world: &mut World, member: u64) {
    world.must(promotion(PromotionCommand::Switchover { to: Some(node(world, member)) }));
    assert_eq!(settle(world).0, [member]);
}

#[test]
fn the_primary_returns_once_the_preferred_standby_has_been_in_sync_for_five_minutes() {
    let mut world = away();
    assert!(after(&mut world, STABLE_TIME / 2).is_empty());
    reboot(&mut world, 2);
    fails_back(&mut world, 2, STABLE_TIME);
    assert_eq!((pending(&world), after(&mut world, SUCCESS_TIME)), (None, vec![]));
    assert_eq!(set(&world).failback, FailbackRecord::default());
}

#[test]
fn without_the_key_nothing_is_recorded_and_with_it_no_instance_moves() {
    let mut world = running(4);
    let spec = preferring(database(3));
    world.put(spec.clone()).reply.unwrap();
    let spare = *world.state.nodes.keys().find(|id| set(&world).member_on(**id).is_none()).unwrap();
    label(&mut world, spare, "first");
    tick(&mut world, STABLE_TIME);
    assert_eq!((settle(&mut world), pending(&world)), ((vec![], vec![]), None));
    prefer(&mut world, 2, "first");
    world.put(ServiceSpec { failback: Failback::Manual, ..spec }).reply.unwrap();
    assert!(after(&mut world, STABLE_TIME).is_empty());
    assert_eq!(set(&world).failback, FailbackRecord::default());
}

#[test]
fn only_a_higher_rank_counts_and_the_best_ready_standby_is_awaited() {
    let mut world = running(3);
    world.put(preferring(database(3))).reply.unwrap();
    prefer(&mut world, 0, "second");
    prefer(&mut world, 1, "second");
    assert_eq!(pending(&world), None);
    prefer(&mut world, 0, "other");
    assert!(after(&mut world, STABLE_TIME / 2).is_empty());
    prefer(&mut world, 2, "first");
    fails_back(&mut world, 2, STABLE_TIME);
}

#[test]
fn pauses_cordons_and_maintenance_restart_the_wait() {
    let change = |member, change| Command::ChangeNode { node: node(&away(), member), change };
    let pause = LeaseCommand::Pause { length_ms: 3_600_000, reason: String::new() };
    let pause_failover = |is_paused| promotion(PromotionCommand::PauseFailover(is_paused));
    for (begin, end, cause) in [
        (Command::Lease(pause), Command::Lease(LeaseCommand::Resume { expired: None }), "cluster is paused"),
        (pause_failover(true), pause_failover(false), "failover is paused"),
        (change(2, NodeChange::Cordon(true)), change(2, NodeChange::Cordon(false)), "cordoned"),
        (change(2, NodeChange::Maintenance(true)), change(2, NodeChange::Maintenance(false)), "maintenance"),
        (change(0, NodeChange::Maintenance(true)), change(0, NodeChange::Maintenance(false)), "maintenance"),
    ] {
        let mut world = away();
        world.must(begin);
        is_blocked(&mut world, cause);
        world.must(end);
        tick(&mut world, Duration::ZERO);
        fails_back(&mut world, 2, STABLE_TIME);
    }
}

#[test]
fn a_stale_report_a_rollout_or_an_unsynced_slot_prevents_failback() {
    let mut world = away();
    let session = world.state.nodes[&node(&world, 2)].session.unwrap();
    world.state.sessions.get_mut(&session).unwrap().agent_gone = Some(world.now);
    is_blocked(&mut world, "not responding");

    let mut world = away();
    world.must(Command::RestartService { service: name("db") });
    is_blocked(&mut world, "rolling update");

    for (is_failover, cause) in [(false, "would lose"), (true, "has not synchronized")] {
        let mut world = away();
        let (node, own) = (node(&world, 0), &set(&world).members[&0]);
        let slots = SlotReport { logical: [("cdc".to_owned(), is_failover)].into(), ..SlotReport::default() };
        let (generation, report) = (own.generation, Report { slots: Some(slots), ..own.report.clone() });
        world.must(promotion(PromotionCommand::Report {
            node,
            member: 0,
            generation,
            report: report.into(),
        }));
        is_blocked(&mut world, cause);
    }
}

#[test]
fn a_read_only_standby_is_no_target() {
    let mut world = crate::secrets::world();
    crate::secrets::create_password(&mut world);
    let first = world.state.nodes.values().next().unwrap().clone();
    label(&mut world, first.id, "first");
    let mut spec = ServiceSpec { mode: Mode::Promotable(Replication::new(2)), ..postgres(15, 5432) };
    spec.read_only_standbys = [(first.name.clone(), Duration::ZERO)].into();
    world.put(preferring(spec)).reply.unwrap();
    world.wait(Duration::from_secs(6));
    settle(&mut world);
    assert_eq!((node(&world, 2), pending(&world)), (first.id, None));
    assert!(after(&mut world, STABLE_TIME).is_empty());
}

#[test]
fn a_major_upgrade_prevents_failback() {
    let mut world = crate::secrets::world();
    crate::secrets::create_password(&mut world);
    world.put(preferring(postgres(15, 5432))).reply.unwrap();
    world.wait(Duration::from_secs(6));
    settle(&mut world);
    prefer(&mut world, 2, "first");
    let programs = Programs::new(Some(16), String::new());
    let to = Box::new(Installation { programs, data: "/var/lib/db16".to_owned(), archive: None });
    world.must(promotion(PromotionCommand::Upgrade(UpgradeRequest::Start { to, is_check_only: false })));
    assert_eq!(set(&world).upgrade.as_ref().map(|it| it.stage), Some(Stage::Checking));
    let found = pending(&world);
    assert!(matches!(&found, Some(PendingFailback::Blocked(why)) if why.contains("upgrade")), "{found:?}");
    assert!(set(&world).failback.ready.is_empty());
}

#[test]
fn a_manual_switchover_stands_until_the_primary_changes_again() {
    let mut world = away();
    switch_over(&mut world, 1);
    is_blocked(&mut world, "manual switchover");
    for wanted in [false, true] {
        world.must(Command::SetServiceWanted { service: name("db"), wanted });
        settle(&mut world);
    }
    is_blocked(&mut world, "manual switchover");

    prefer(&mut world, 2, "other");
    assert_eq!(reboot(&mut world, 1), [0]);
    prefer(&mut world, 2, "first");
    fails_back(&mut world, 2, STABLE_TIME);
}

#[test]
fn a_manual_switchover_to_the_preferred_standby_keeps_failback_on() {
    let mut world = away();
    switch_over(&mut world, 2);
    prefer(&mut world, 2, "second");
    prefer(&mut world, 1, "first");
    fails_back(&mut world, 1, STABLE_TIME);
}

#[test]
fn each_abandoned_switchover_doubles_the_wait() {
    let mut world = away();
    let limit = Duration::from_secs(120);
    tick(&mut world, STABLE_TIME);
    for factor in [2, 4, 8] {
        assert!(set(&world).primary().unwrap().switchover.is_some());
        // No member reports the new barrier.
        tick(&mut world, limit);
        let wait = STABLE_TIME.saturating_mul(factor).saturating_sub(limit);
        assert_eq!(pending(&world), Some(PendingFailback::Due(2, world.now.plus(wait))));
        tick(&mut world, wait);
    }
    assert_eq!(settle(&mut world).0, [2]);
    let attempt = Some(Attempt { target: 2, at: world.now, count: u32::MAX });
    let record = FailbackRecord { attempt, ..FailbackRecord::default() };
    assert_eq!(record.due(world.now), world.now.plus(MAX_BACKOFF));
}

#[test]
fn a_preferred_host_that_keeps_failing_is_tried_less_often_until_it_lasts() {
    let mut world = away();
    for factor in [1, 2, 4] {
        fails_back(&mut world, 2, STABLE_TIME * factor);
        reboot(&mut world, 2);
    }
    fails_back(&mut world, 2, 8 * STABLE_TIME);
    tick(&mut world, SUCCESS_TIME);
    reboot(&mut world, 2);
    fails_back(&mut world, 2, STABLE_TIME);
}
