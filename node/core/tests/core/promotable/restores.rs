//! The stages of `service restore`, and the restores of a rebuilt cluster (BACKUPS.md B14 to B17).

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::{Command, NodeChange};
use muster_core::id::NodeId;
use muster_core::promotion::Order;
use muster_core::refusal::Refusal;
use muster_core::repository::{
    DataRestore, JobKind, JobOutcome, RepositoryCommand, RestoreRequest, RestoreSource, RestoreStage,
};
use muster_core::state::replica_sets::PromotionCommand;
use muster_core::state::restore::RestoreCommand;
use muster_core::time::Timestamp;

use super::backups::{attempt, back_up_lineage, backed_up, end_job, lineage, location, pass_time, send};
use super::{drain, lose, node, obey, primary, set};
use crate::world::{World, name, slot};

fn request(world: &mut World, request: RestoreRequest) -> Result<bool, Refusal> {
    send(world, RepositoryCommand::Restore { service: name("db"), request })
}

fn source(world: &World) -> RestoreSource {
    let path = world.state.data_backups.lineage_at(&name("db"), None).unwrap().path.clone();
    RestoreSource { location: location("/mnt/b"), path, is_foreign: false, wal_end: None }
}

fn start(world: &mut World, to: Option<Timestamp>) -> Result<bool, Refusal> {
    let result =
        request(world, RestoreRequest::Start { source: source(world), to, accept_loss: false, copy: None });
    pass_time(world);
    result
}

fn prepare(world: &mut World) -> NodeId {
    end_job(world, JobKind::Restore, JobOutcome::Restored { point: Timestamp(1) })
}

fn restore(world: &World) -> &DataRestore {
    &world.state.data_backups.restores[&name("db")]
}

#[test]
fn a_restore_switches_after_the_primary_has_stopped_and_keeps_both_copies_until_it_is_finished() {
    let mut world = backed_up();
    let (old, path) = (set(&world).clone(), lineage(&world).path.clone());
    assert_eq!([start(&mut world, None), start(&mut world, None)], [Ok(true), Ok(false)]);
    let host = prepare(&mut world);
    assert_eq!((restore(&world).stage, &set(&world).id), (RestoreStage::Stopping, &old.id));
    assert!(world.apply(Command::SetServiceWanted { service: name("db"), wanted: true }).reply.is_err());
    pass_time(&mut world);
    assert_eq!(
        (restore(&world).stage, node(&world, primary(&world).unwrap())),
        (RestoreStage::Restored, host)
    );
    assert!(set(&world).members.keys().all(|id| *id >= old.next_member));
    assert_eq!(set(&world).quorum.members.len(), 3);
    assert_ne!(lineage(&world).path, path);
    assert!(start(&mut world, Some(Timestamp(2))).is_err(), "the previous data would be lost");

    let restored = set(&world).clone();
    request(&mut world, RestoreRequest::RollBack).unwrap();
    pass_time(&mut world);
    assert_eq!((&set(&world).id, primary(&world)), (&old.id, old.last_primary));
    assert!(set(&world).timeline > restored.timeline && restore(&world).discarded.is_empty());
    request(&mut world, RestoreRequest::Finish).unwrap();
    assert_eq!(restore(&world).discarded, [restored.id]);
}

#[test]
fn a_failed_cancelled_or_lost_restore_leaves_the_service_on_its_data() {
    let interruptions: [fn(&mut World); 4] = [
        |world| {
            end_job(world, JobKind::Restore, JobOutcome::Failed("full".to_owned()));
        },
        |world| {
            lose(world, primary(world).unwrap());
        },
        |world| {
            prepare(world);
            lose(world, primary(world).unwrap());
        },
        |world| {
            prepare(world);
            request(world, RestoreRequest::RollBack).unwrap();
        },
    ];
    for interrupt in interruptions {
        let mut world = backed_up();
        let old = set(&world).id.clone();
        start(&mut world, None).unwrap();
        interrupt(&mut world);
        pass_time(&mut world);
        assert_eq!((restore(&world).stage, &set(&world).id), (RestoreStage::Failed, &old));
        assert!(primary(&world).is_some() && !restore(&world).discarded.contains(&old));
        start(&mut world, None).unwrap();
        prepare(&mut world);
        pass_time(&mut world);
        assert_eq!((restore(&world).stage, primary(&world).is_some()), (RestoreStage::Restored, true));
    }
}

/// The restored data is promoted, and no standby has copied it.
fn promoted() -> World {
    let mut world = backed_up();
    start(&mut world, None).unwrap();
    prepare(&mut world);
    world.come_to_rest();
    let seed = set(&world).seed.unwrap();
    while let Some(report) = obey(&world, seed) {
        world.must(report);
    }
    world
}

fn set_zone(world: &mut World, member: u64, zone: &str) {
    let id = node(world, member);
    world.state.nodes.get_mut(&id).unwrap().labels.insert("zone".to_owned(), zone.to_owned());
}

#[test]
fn a_standby_waits_only_for_a_copy_that_can_open_the_restored_data() {
    let awaited = |world: &World, id| {
        Vec::from_iter(world.state.directive(&slot("db", id)).unwrap().preceding_copies.into_keys())
    };
    let ends: [fn(&mut World); 4] = [
        pass_time,
        |world| {
            lose(world, 4);
        },
        |world| {
            let set = Arc::make_mut(world.state.replica_sets.get_mut(&name("db")).unwrap());
            set.members.get_mut(&4).unwrap().report.problem = Some("full".to_owned());
        },
        |world| [3, 5].into_iter().for_each(|member| set_zone(world, member, "near")),
    ];
    for end in ends {
        let mut world = promoted();

        assert_eq!([3, 4, 5].map(|id| awaited(&world, id)), [vec![], vec![], vec![4]]);
        end(&mut world);
        assert!(awaited(&world, 5).is_empty());
    }
}

#[test]
fn restored_data_accepts_no_commit_before_it_has_a_standby() {
    let world = promoted();
    assert!(set(&world).primary_report().is_some());
    assert_eq!((primary(&world), set(&world).quorum.confirmed_by), (None, 1));
}

#[test]
fn a_time_outside_the_backups_is_refused() {
    let mut world = backed_up();
    assert!(world.state.data_backups.lineage_at(&name("db"), Some(Timestamp(1))).is_err());
    assert!(start(&mut world, Some(Timestamp(1 << 40))).is_err());
    assert!(world.state.data_backups.restores.is_empty());
}

#[test]
fn the_previous_lineage_expires_only_after_its_successor_has_passed_a_test() {
    let mut world = backed_up();
    start(&mut world, None).unwrap();
    prepare(&mut world);
    pass_time(&mut world);
    world.wait(Duration::from_secs(100 * 24 * 3600));
    assert_eq!(world.state.expired_lineages(world.now).count(), 0);
    back_up_lineage(&mut world);
    assert_eq!(world.state.expired_lineages(world.now).count(), 1);

    let first = world.state.data_backups.lineages_of(&name("db")).next().unwrap().path.clone();
    request(&mut world, RestoreRequest::RollBack).unwrap();
    pass_time(&mut world);
    assert_eq!(source(&world).path, first, "the latest data is not the abandoned data");
}

#[test]
fn a_copy_starts_only_on_restored_data_and_has_no_lineage() {
    let mut world = backed_up();
    let (service, original) = (name("copy"), set(&world).clone());
    let spec = world.state.spec_of_copy(&lineage(&world).spec, &service).unwrap();
    assert_eq!(spec.postgres().map(|it| (it.data.as_str(), it.port)), Some(("/var/lib/db-copy", 25432)));
    let request = RestoreRequest::Start {
        source: source(&world),
        to: None,
        accept_loss: false,
        copy: Some(Arc::new(spec)),
    };
    send(&mut world, RepositoryCommand::Restore { service: service.clone(), request }).unwrap();
    pass_time(&mut world);
    assert_eq!(world.state.slots_of(&service).count(), 0);
    let host = prepare(&mut world);
    pass_time(&mut world);
    let (id, placed) = world.state.slots_of(&service).next().unwrap();
    let directive = world.state.directive(id).unwrap();
    assert_eq!(
        (placed.placements[0].node, directive.order, directive.lineage),
        (host, Order::Seed { adopt: true }, None)
    );
    assert!(directive.directories.unwrap().adopts_restored);
    assert_eq!(*set(&world), original);
}

#[test]
fn a_rebuilt_cluster_never_starts_a_database_empty_or_writes_to_an_old_lineage() {
    let mut world = backed_up();
    let (tables, path) = (world.state.data_backups.clone(), lineage(&world).path.clone());
    let (state, host) = world.state.recovered(crate::restore::inputs("new", 1 << 32)).unwrap();
    world = World { now: state.now, state };
    world.state.confirm_all_off().unwrap();
    world.state.restore_all_data(&tables);
    world.open(host, Vec::new());
    pass_time(&mut world);
    assert!(attempt(&world, JobKind::Restore).is_none(), "the recovery is not finished");
    world.must(Command::Restore(RestoreCommand::Finish { waited: false }));
    pass_time(&mut world);
    end_job(&mut world, JobKind::Restore, JobOutcome::Failed("down".to_owned()));
    assert!(world.apply(Command::SetServiceWanted { service: name("db"), wanted: true }).reply.is_err());
    assert!(world.state.backup_problems(world.now).iter().any(|problem| problem.kind == "restore_failed"));
    start(&mut world, None).unwrap();
    assert!(set(&world).members.keys().all(|id| !world.state.wants(&slot("db", *id))));
    prepare(&mut world);
    pass_time(&mut world);
    assert_eq!((restore(&world).stage, primary(&world).is_some()), (RestoreStage::Finished, true));
    assert_ne!(lineage(&world).path, path);
}

fn change(world: &mut World, node: NodeId, change: NodeChange) {
    world.must(Command::ChangeNode { node, change });
}

fn note_agent(world: &mut World, node: NodeId, gone: bool) {
    let session = world.state.nodes[&node].session.unwrap();
    world.must(Command::NoteAgent { session, gone, not_replicating: false });
}

/// Lets the leader end the waits that have expired.
fn tick(world: &mut World, seconds: u64) {
    world.wait(Duration::from_secs(seconds));
    if world.state.has_expired_wait(world.now) {
        world.must(Command::KeepServices { services: Vec::new() });
    }
    assert!(!world.state.has_expired_wait(world.now), "the leader would propose for ever");
}

#[test]
fn a_restore_or_rollback_that_could_not_stop_the_service_is_refused() {
    let mut world = backed_up();
    let standby = node(&world, 2);
    change(&mut world, standby, NodeChange::Maintenance(true));
    assert!(start(&mut world, None).unwrap_err().to_string().contains("node maintenance off"));
    change(&mut world, standby, NodeChange::Maintenance(false));

    start(&mut world, None).unwrap();
    prepare(&mut world);
    pass_time(&mut world);
    note_agent(&mut world, standby, true);
    assert!(request(&mut world, RestoreRequest::RollBack).unwrap_err().to_string().contains("the agent on"));
    assert!(primary(&world).is_some());
}

#[test]
fn a_lost_host_or_a_drained_standby_does_not_delay_a_restore() {
    let absences: [fn(&mut World); 2] = [|world| _ = lose(world, 2), |world| drain(world, 2)];
    for absence in absences {
        let mut world = backed_up();
        absence(&mut world);
        pass_time(&mut world);
        start(&mut world, None).unwrap();
        prepare(&mut world);
        pass_time(&mut world);
        assert_eq!((restore(&world).stage, primary(&world).is_some()), (RestoreStage::Restored, true));
    }
}

/// The host of the restored data was drained before the job ended. Returns that host too.
fn waiting() -> (World, NodeId) {
    let mut world = backed_up();
    start(&mut world, None).unwrap();
    let member = primary(&world).unwrap();
    drain(&mut world, member);
    pass_time(&mut world);
    let host = prepare(&mut world);
    pass_time(&mut world);

    assert_eq!((restore(&world).stage, primary(&world).is_some()), (RestoreStage::Preparing, true));
    assert!(world.state.backup_problems(world.now).iter().any(|problem| problem.kind == "restore_blocked"));
    (world, host)
}

#[test]
fn prepared_data_waits_for_its_drained_host_for_an_hour_while_the_service_runs() {
    let (mut world, host) = waiting();
    tick(&mut world, 3500);
    change(&mut world, host, NodeChange::Undrain);
    pass_time(&mut world);
    assert_eq!((restore(&world).stage, primary(&world).is_some()), (RestoreStage::Restored, true));

    let (mut world, _) = waiting();
    tick(&mut world, 3600);
    assert_eq!((restore(&world).stage, primary(&world).is_some()), (RestoreStage::Failed, true));
}

#[test]
fn a_service_starts_again_if_an_agent_goes_down_while_it_stops() {
    let mut world = backed_up();
    let standby = node(&world, 2);
    start(&mut world, None).unwrap();
    prepare(&mut world);
    note_agent(&mut world, standby, true);
    assert_eq!(
        (restore(&world).stage, world.state.services[&name("db")].wanted),
        (RestoreStage::Preparing, true)
    );

    note_agent(&mut world, standby, false);
    pass_time(&mut world);
    assert_eq!((restore(&world).stage, primary(&world).is_some()), (RestoreStage::Restored, true));
}

#[test]
fn a_switch_is_given_up_a_minute_after_the_stop_timeout() {
    let mut world = backed_up();
    let old = set(&world).id.clone();
    start(&mut world, None).unwrap();
    prepare(&mut world);
    world.schedule();
    tick(&mut world, 89);
    assert_eq!(restore(&world).stage, RestoreStage::Stopping);

    tick(&mut world, 1);
    assert_eq!(restore(&world).stage, RestoreStage::Failed);
    pass_time(&mut world);
    assert_eq!((&set(&world).id, primary(&world).is_some()), (&old, true));
}

#[test]
fn restored_data_starts_on_a_host_that_is_drained_after_the_switch() {
    let mut world = backed_up();
    start(&mut world, None).unwrap();
    let host = prepare(&mut world);
    world.schedule();
    for report in muster_core::scheduler::reports(&world.state) {
        world.must(report);
    }
    assert_eq!(restore(&world).stage, RestoreStage::Restored);
    let seed = set(&world).member_on(host).unwrap();
    drain(&mut world, seed);

    world.wait(Duration::from_secs(10));
    world.must(super::promotion(PromotionCommand::Advance));
    pass_time(&mut world);
    assert!(primary(&world).is_some_and(|primary| primary != seed));
    assert_eq!(world.state.placements_on(host).count(), 0);
}

#[test]
fn every_host_waits_with_its_reboot_until_restored_data_has_a_standby() {
    let mut preparing = backed_up();
    start(&mut preparing, None).unwrap();
    for world in [preparing, promoted()] {
        for node in world.state.nodes.keys() {
            assert!(crate::reboots::obstacle(&world, *node).is_some());
        }
    }
}

/// Requests a restore to this time, and obeys each refusal. Returns whether the service then has the data of that request.
fn restore_as_advised(world: &mut World, to: Timestamp) -> bool {
    let mut refusal = None::<String>;
    for _ in 0..6 {
        let result = match refusal.take() {
            None => start(world, Some(to)),
            Some(text) if text.contains("db --finish --accept-loss'") => {
                request(world, RestoreRequest::FinishAcceptingLoss)
            }
            Some(text) if text.contains("db --finish'") => request(world, RestoreRequest::Finish),
            Some(text) if text.contains("db --rollback'") => request(world, RestoreRequest::RollBack),
            Some(text) => panic!("the refusal names no command: {text}"),
        };
        refusal = result.err().map(|refusal| refusal.to_string());
        pass_time(world);
        if restore(world).to == Some(to) {
            prepare(world);
            pass_time(world);
            return !restore(world).stage.is_running() && set(world).id == restore(world).data;
        }
    }
    false
}

#[test]
fn from_every_stage_the_commands_in_the_refusals_lead_to_another_restore() {
    let steps: [fn(&mut World); 6] = [
        |world| drop(start(world, None)),
        |world| {
            if restore(world).stage == RestoreStage::Preparing {
                prepare(world);
            }
        },
        pass_time,
        |world| drop(request(world, RestoreRequest::RollBack)),
        |world| drop(request(world, RestoreRequest::Finish)),
        // The service then has no primary, as with data that cannot start.
        |world| drop(world.apply(Command::SetServiceWanted { service: name("db"), wanted: false })),
    ];
    let mut first = backed_up();
    start(&mut first, None).unwrap();

    let mut seen = std::collections::BTreeSet::new();
    let mut unexplored = vec![first];
    while let Some(world) = unexplored.pop() {
        let stage = restore(&world).stage.as_str();
        if !seen.insert((stage, primary(&world).is_some(), world.state.services[&name("db")].wanted)) {
            continue;
        }
        assert!(restore_as_advised(&mut world.clone(), Timestamp(2)), "a dead end in the stage {stage}");
        for step in steps {
            let mut next = world.clone();
            step(&mut next);
            unexplored.push(next);
        }
    }
    assert!(seen.contains(&("rolled_back", false, false)) && seen.contains(&("restored", false, false)));
}

#[test]
fn a_rollback_is_refused_while_a_host_of_the_previous_data_could_not_start_it() {
    let mut world = backed_up();
    start(&mut world, None).unwrap();
    prepare(&mut world);
    pass_time(&mut world);
    let standby = *set(&world).members.keys().find(|id| Some(**id) != primary(&world)).unwrap();
    drain(&mut world, standby);
    pass_time(&mut world);
    world.must(Command::ChangeNode { node: node(&world, standby), change: NodeChange::Maintenance(true) });

    let refusal = request(&mut world, RestoreRequest::RollBack).unwrap_err();
    assert!(refusal.to_string().contains("is in maintenance"), "{refusal}");
}
