//! An expired session that stays open because no other host could take its instances.

use std::sync::Arc;

use super::*;
use crate::command::{DrainOptions, NodeChange};
use crate::control_plane::Facts;
use crate::event::EventKind::{self, InstanceLost, InstanceRecovered, InstanceRunning, NodeAlive, NodeLost};
use crate::scheduler::{self, Budget};
use crate::spec::job::{JobSpec, Missed, OnLost, ScheduleSpec};
use crate::state::job::{Firing, JobCommand, Tick};
use crate::state::pause::LeaseCommand;

/// Each node is full with one exclusive service. Returns the session of n1, which runs `a`.
fn full() -> (Cluster, SessionId) {
    let mut cluster = Cluster::new(3);
    for (service, node) in ["a", "b", "c"].into_iter().zip(cluster.nodes.clone()) {
        cluster.put(busy(service, Mode::Exclusive, 3000));
        cluster.place(&slot(service, 0), node);
    }
    for report in scheduler::reports(&cluster.state) {
        cluster.must(report);
    }
    let session = cluster.session(cluster.nodes[0]).unwrap();
    (cluster, session)
}

fn kinds(cluster: &mut Cluster, command: LeaseCommand) -> Vec<EventKind> {
    cluster.must(Command::Lease(command)).events.iter().map(|event| event.kind).collect()
}

fn defer(cluster: &mut Cluster, session: SessionId) -> Vec<EventKind> {
    kinds(cluster, LeaseCommand::DeferClose { session, last_heartbeat: None })
}

fn stays_open(cluster: &Cluster, session: SessionId) -> bool {
    let facts = Facts { now: cluster.now, ..Facts::default() };
    scheduler::suspension_limits(&cluster.state).contains_key(&session)
        && scheduler::irreplaceable(&cluster.state, &[session].into(), &facts, &Budget::untimed())
            .contains(&session)
}

#[test]
fn the_loss_is_reported_once_and_like_a_close() {
    let (mut cluster, session) = full();
    let closed = cluster.state.without_session(session);
    assert_eq!(defer(&mut cluster, session), [NodeLost, InstanceLost]);
    cluster.wait(5);
    assert_eq!(defer(&mut cluster, session), []);
    let reported = Arc::new(cluster.state.clone()).reported();
    assert_eq!((&reported.nodes, &reported.slots), (&closed.nodes, &closed.slots));
    assert_eq!(cluster.homes(&slot("a", 0)), [cluster.nodes[0]], "the slot is not free");
    assert!(cluster.lose(cluster.nodes[0]).is_empty());
}

#[test]
fn endpoints_are_withdrawn_until_the_host_returns() {
    let (mut cluster, session) = full();
    cluster.put(spec("web", Mode::Everywhere));
    cluster.place(&slot("web", cluster.nodes[0].0), cluster.nodes[0]);
    cluster.must(scheduler::reports(&cluster.state).remove(0));
    let ready = |cluster: &Cluster| {
        ["a", "web"].map(|service| cluster.state.endpoints(&name(service)).any(|it| it.is_ready()))
    };
    defer(&mut cluster, session);
    kinds(&mut cluster, LeaseCommand::AwaitHosts(true));
    assert!(stays_open(&cluster, session));
    assert_eq!(ready(&cluster), [false; 2]);
    let heard = LeaseCommand::NoteContact { overdue: Vec::new(), heard: vec![session] };
    assert_eq!(kinds(&mut cluster, heard), [NodeAlive, InstanceRunning, InstanceRecovered, InstanceRunning]);
    assert_eq!(ready(&cluster), [true; 2]);
    assert!(cluster.state.sessions[&session].is_responsive());
}

#[test]
fn an_instance_whose_suspension_has_expired_recovers_only_with_its_next_report() {
    for (limit, absence, is_killed) in [(10, 9, false), (10, 10, true), (0, 1, true), (60, 61, false)] {
        let (mut cluster, session) = full();
        let (short, suspend_for) = (slot("short", 0), Some(Duration::from_secs(limit)));
        cluster.put(ServiceSpec { suspend_for, ..spec("short", Mode::Exclusive) });
        cluster.place(&short, cluster.nodes[0]);
        let running = scheduler::reports(&cluster.state).remove(0);
        cluster.must(running.clone());
        defer(&mut cluster, session);
        cluster.wait(absence);
        kinds(&mut cluster, LeaseCommand::NoteContact { overdue: Vec::new(), heard: vec![session] });
        assert!(cluster.current(&slot("a", 0)).is_running());
        assert_eq!(cluster.current(&short).is_running(), !is_killed, "{limit} {absence}");
        let recovers = cluster.must(running).events.iter().any(|event| event.kind == InstanceRecovered);
        assert_eq!(recovers, is_killed, "{limit} {absence}");
        assert!(cluster.state.failovers.open.is_empty());
    }
}

#[test]
fn the_deferral_ends_when_a_close_would_help() {
    let (cluster, session) = full();
    let (node, drain) = (cluster.nodes[0], DrainOptions { deadline: None, max_parallel: 0, force: true });
    for command in [
        Command::SetServiceWanted { service: name("b"), wanted: false },
        Command::SetServiceWanted { service: name("a"), wanted: false },
        Command::RemoveService { service: name("a") },
        Command::RestartService { service: name("a") },
        Command::MoveInstance { slot: slot("a", 0), to: None },
        Command::ChangeNode { node, change: NodeChange::Drain(drain) },
        Command::Lease(LeaseCommand::NoteRestart { node, session, guard_exited: false }),
        Command::Lease(LeaseCommand::CancelDeferral(session)),
    ] {
        let (mut cluster, _) = full();
        defer(&mut cluster, session);
        assert!(stays_open(&cluster, session));
        cluster.must(command.clone());
        assert!(!stays_open(&cluster, session), "{command:?}");
    }
}

#[test]
fn one_replaceable_instance_or_no_suspendable_one_prevents_the_deferral() {
    for mode in [Mode::Exclusive, Mode::Replicated { count: 1 }] {
        let (mut cluster, session) = full();
        cluster.put(spec("small", mode));
        cluster.place(&slot("small", 0), cluster.nodes[0]);
        assert!(!stays_open(&cluster, session), "{mode:?}");
    }
    let mut cluster = Cluster::new(1);
    cluster.put(ServiceSpec { suspend_for: Some(Duration::ZERO), ..spec("a", Mode::Exclusive) });
    cluster.place(&slot("a", 0), cluster.nodes[0]);
    assert!(scheduler::suspension_limits(&cluster.state).is_empty());
}

/// A run of a job on n1. Returns that node's session too.
fn running_job(mut job: ServiceSpec) -> (Cluster, SessionId) {
    job.tasks[0].restart = crate::spec::Restart::Once;
    let mut cluster = Cluster::new(3);
    cluster.put(job);
    cluster.must(Command::Job { service: name("dump"), command: JobCommand::Run });
    cluster.place(&slot("dump", 0), cluster.nodes[0]);
    let session = cluster.session(cluster.nodes[0]).unwrap();
    (cluster, session)
}

#[test]
fn a_run_that_no_other_host_takes_over_is_awaited_and_has_no_result_meanwhile() {
    let (mut cluster, session) = running_job(spec("dump", Mode::Job));
    assert!(stays_open(&cluster, session));
    defer(&mut cluster, session);
    let reported = Arc::new(cluster.state.clone()).reported();
    assert!(reported.job(&name("dump")).unwrap().current().is_some_and(|run| run.end.is_none()));

    let retried = JobSpec { on_lost: OnLost::Retry, retries: 1, ..JobSpec::default() };
    let (cluster, session) = running_job(ServiceSpec { job: Some(retried), ..spec("dump", Mode::Job) });
    assert!(!stays_open(&cluster, session));
}

#[test]
fn a_tick_ends_the_wait_for_a_run_if_another_host_can_take_the_next_one() {
    for is_only_host in [false, true] {
        let schedule = ScheduleSpec { cron: "* * * * *".into(), zone: "UTC".into(), missed: Missed::Last };
        let job = JobSpec { schedule: Some(schedule), ..JobSpec::default() };
        let (mut cluster, session) = running_job(ServiceSpec { job: Some(job), ..spec("dump", Mode::Job) });
        if is_only_host {
            for node in [cluster.nodes[1], cluster.nodes[2]] {
                let other = cluster.session(node).unwrap();
                cluster.state = cluster.state.without_session(other);
            }
        }
        defer(&mut cluster, session);
        assert!(stays_open(&cluster, session));

        cluster.wait(5);
        let epoch = cluster.state.job(&name("dump")).unwrap().epoch;
        let tick = Some(Tick { key: 1, at: cluster.now });
        let firing = Firing { epoch, missed: None, tick, is_catching_up: false };
        cluster.must(Command::Job { service: name("dump"), command: JobCommand::Fire(firing) });
        assert_eq!(stays_open(&cluster, session), is_only_host);
    }
}
