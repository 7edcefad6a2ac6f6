//! Tests which instances a new spec leaves running, and which conditions end a rollout.

use super::*;
use crate::command::{Observation, RolloutDecision};
use crate::scheduler;
use crate::spec::{ContainerSpec, Driver, HostPath, OnUpdateFailure};
use crate::state::service::Halt;
use crate::state::slot::InstanceState;

fn running(command: &str, mode: Mode) -> ServiceSpec {
    let mut web = spec("web", mode);
    let exec = web.tasks[0].driver.as_exec_mut().unwrap();
    exec.command = vec![command.to_owned()];
    web
}

fn two(command: &str) -> ServiceSpec {
    running(command, Mode::Replicated { count: 2 })
}

/// The indices of the instances that must be restarted.
fn outdated(cluster: &Cluster) -> Vec<u64> {
    let web = &cluster.state.services[&name("web")];
    let slots = cluster.state.slots_of(&web.spec.name);
    slots
        .filter(|(_, slot)| slot.current().is_some_and(|p| web.is_outdated(p)))
        .map(|(id, _)| id.index)
        .collect()
}

/// Two instances of one spec, of which the first is then updated to another spec.
fn half_updated() -> Cluster {
    let mut cluster = Cluster::new(2);
    cluster.put(two("/bin/one"));
    let nodes = cluster.nodes.clone();
    for (index, node) in (0..).zip(&nodes) {
        cluster.place(&slot("web", index), *node);
    }
    cluster.put(two("/bin/two"));
    assert_eq!(outdated(&cluster), [0, 1]);
    let old = cluster.current(&slot("web", 0));
    let target = Some(cluster.target(nodes[0]));
    cluster.plan(vec![(slot("web", 0), ActionKind::Revoke { generation: old.generation, target })]);
    cluster.must(Command::Stopped(stopped(&slot("web", 0), &old, StopCause::Revoked)));
    assert_eq!(outdated(&cluster), [1]);
    cluster
}

fn rollbacks() -> [Command; 4] {
    let made = half_updated().state.services[&name("web")].former[0].made;
    let web = || name("web");
    [
        Command::RollbackService { service: web() },
        Command::RollbackTo { service: web(), made },
        Command::PutServices { services: vec![two("/bin/one")], if_revision: None },
        Command::DecideRollout { service: web(), decision: RolloutDecision::Revert },
    ]
}

#[test]
fn instances_already_on_the_target_version_are_not_restarted() {
    let web = || name("web");
    for back in rollbacks() {
        let mut cluster = half_updated();
        cluster.must(back.clone());
        assert_eq!(outdated(&cluster), [0], "{back:?}");
        cluster.put(two("/bin/two"));
        assert_eq!(outdated(&cluster), [1], "and forth again after {back:?}");
        cluster.must(Command::RestartService { service: web() });
        assert_eq!(outdated(&cluster), [0, 1]);
    }
}

#[test]
fn a_rolling_restart_continues_after_an_update_and_its_rollback() {
    for back in rollbacks() {
        let mut cluster = Cluster::new(2);
        cluster.put(two("/bin/one"));
        for (index, node) in (0..).zip(cluster.nodes.clone()) {
            cluster.place(&slot("web", index), node);
        }
        cluster.must(Command::RestartService { service: name("web") });
        let restarted = step(&mut cluster).expect("a first one");
        assert_eq!((restarted, outdated(&cluster)), (slot("web", 0), vec![1]));
        cluster.put(two("/bin/two"));
        assert_eq!(outdated(&cluster), [0, 1]);
        cluster.must(back.clone());
        assert_eq!(outdated(&cluster), [1], "{back:?}");
    }
}

#[test]
fn a_running_version_is_not_evicted_from_the_history() {
    let mut cluster = half_updated();
    for priority in 1..20 {
        cluster.put(ServiceSpec { priority, ..two("/bin/two") });
    }
    cluster.put(two("/bin/one"));
    assert_eq!(outdated(&cluster), [0]);
}

#[test]
fn the_pause_reason_includes_the_exit_status() {
    let mut cluster = half_updated();
    let placed = cluster.current(&slot("web", 0));
    let seen = Observation {
        slot: slot("web", 0),
        node: placed.node,
        generation: placed.generation,
        state: InstanceState::Running,
        restarts: 1,
        message: None,
        restarted_for: Some("task server ended with status 3".to_owned()),
        updated: crate::id::Revision(0),
    };
    let events = cluster.events_of(Command::Observe(seen));
    let why = "task server ended with status 3";
    assert_eq!(
        events,
        [
            format!("InstanceRunning n1 web web/0: instance web/0 is running on n1: it was restarted: {why}"),
            format!("RolloutPaused - web -: the rollout of service web is paused: web/0 on n1: {why}"),
        ]
    );
}

/// Reports the paths that a host lacks, for all specs applied so far.
fn report_paths(cluster: &mut Cluster, node: NodeId, paths: &[&str]) -> Vec<String> {
    let missing = paths.iter().map(|path| HostPath::Exists((*path).to_owned())).collect();
    let (session, looked) = (cluster.session(node).expect("a session"), cluster.state.revision);
    cluster.events_of(Command::NotePaths { node, session, missing, looked })
}

fn needing(path: &str) -> ServiceSpec {
    let mut db = running("/bin/two", Mode::Exclusive);
    db.tasks[0].needs = [HostPath::Exists(path.to_owned())].into();
    db
}

fn planned(cluster: &Cluster) -> usize {
    scheduler::plan(&cluster.state, cluster.now).actions.len()
}

#[test]
fn nothing_is_stopped_for_an_update_that_no_host_can_run() {
    let mut cluster = Cluster::new(2);
    let [one, other] = [cluster.nodes[0], cluster.nodes[1]];
    cluster.put(running("/bin/one", Mode::Exclusive));
    cluster.place(&slot("web", 0), one);
    cluster.put(needing("/data"));
    assert_eq!(planned(&cluster), 0, "no host has looked yet");
    assert_eq!(report_paths(&mut cluster, one, &["/data"]), ["NodeChanged n1 - -: n1 has no /data"]);
    assert_eq!(planned(&cluster), 0, "the other one may have it");
    let why = "web/0 was not touched: n1 has no /data, and no other host can take it";
    let paused = format!("RolloutPaused - web -: the rollout of service web is paused: {why}");
    assert_eq!(report_paths(&mut cluster, other, &["/data"])[1..].join("; "), paused);
    let resume = Command::DecideRollout { service: name("web"), decision: RolloutDecision::Resume };
    assert_eq!(cluster.events_of(resume.clone())[1..], [paused], "it is as before");
    report_paths(&mut cluster, one, &[]);
    assert_eq!(planned(&cluster), 0, "it waits for an operator");
    cluster.must(resume);
    assert_eq!(planned(&cluster), 1);
}

#[test]
fn an_update_that_no_host_can_run_is_reverted_if_configured() {
    let mut cluster = Cluster::new(1);
    let one = cluster.nodes[0];
    cluster.put(running("/bin/one", Mode::Exclusive));
    cluster.place(&slot("web", 0), one);
    let mut bad = needing("/data");
    bad.update.on_failure = OnUpdateFailure::Revert;
    cluster.put(bad);
    report_paths(&mut cluster, one, &["/data"]);
    let web = &cluster.state.services[&name("web")];
    assert!(matches!(web.progress.halt, Some(Halt::Reverted(_))), "{web:?}");
    assert_eq!((outdated(&cluster), planned(&cluster)), (vec![], 0));
}

#[test]
fn an_update_continues_once_its_host_has_probed_the_paths() {
    let mut cluster = Cluster::new(1);
    let one = cluster.nodes[0];
    cluster.put(running("/bin/one", Mode::Exclusive));
    cluster.place(&slot("web", 0), one);
    cluster.put(needing("/data"));
    assert_eq!(planned(&cluster), 0);
    assert_eq!(report_paths(&mut cluster, one, &[]), [""; 0], "it lacks nothing");
    assert_eq!(planned(&cluster), 1);
}

#[test]
fn an_exclusive_service_is_not_stopped_for_an_unprobed_host() {
    let mut cluster = Cluster::new(2);
    let [one, other] = [cluster.nodes[0], cluster.nodes[1]];
    cluster.put(running("/bin/one", Mode::Exclusive));
    cluster.place(&slot("web", 0), one);
    let mut new = needing("/ssd/db");
    new.placement.require = vec!["node == n2".parse().expect("a requirement")];
    cluster.put(new);
    assert_eq!(planned(&cluster), 0, "no host has looked yet");
    report_paths(&mut cluster, other, &["/ssd/db"]);
    assert_eq!(planned(&cluster), 0, "the only host that it may have can't run it");
    report_paths(&mut cluster, other, &[]);
    assert_eq!(planned(&cluster), 1);
}

#[test]
fn a_container_is_placed_once_a_host_has_checked_for_its_image() {
    let mut cluster = Cluster::new(2);
    let container = ContainerSpec { image: "localhost/web:1".to_owned(), ..ContainerSpec::default() };
    let mut web = running("/bin/one", Mode::Exclusive);
    web.tasks[0].driver = Driver::Container(Box::new(container));
    cluster.put(web);
    // A new service waits a few seconds for the second host.
    cluster.wait(5);
    assert_eq!(planned(&cluster), 0, "no host has looked yet");
    let (one, before) = (cluster.nodes[0], cluster.state.topology);
    assert_eq!(report_paths(&mut cluster, one, &[]), [""; 0], "it has the image");
    assert!(cluster.state.topology > before, "nobody would plan anew");
    assert_eq!(planned(&cluster), 1);
    let before = cluster.state.topology;
    report_paths(&mut cluster, one, &[]);
    assert_eq!(cluster.state.topology, before, "that is known");
}

/// Restarts the next instance, if there is one, and returns its slot.
fn step(cluster: &mut Cluster) -> Option<SlotId> {
    let plan = scheduler::plan(&cluster.state, cluster.now);
    let id = plan.actions.first()?.slot.clone();
    cluster.must(Command::ApplyPlan(plan));
    let old = cluster.current(&id);
    cluster.must(Command::Stopped(stopped(&id, &old, StopCause::Revoked)));
    Some(id)
}

fn runs(cluster: &mut Cluster, id: &SlotId) {
    let Placement { node, generation, .. } = cluster.current(id);
    let (slot, state, restarts) = (id.clone(), InstanceState::Running, 0);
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
    cluster.wait(60);
}

/// A service on each of three hosts, and an update that the first host cannot run.
fn everywhere_but_on_the_first() -> (Cluster, Vec<SlotId>) {
    let mut cluster = Cluster::new(3);
    cluster.put(running("/bin/one", Mode::Everywhere));
    let nodes = cluster.nodes.clone();
    let slots: Vec<SlotId> = nodes.iter().map(|node| slot("web", node.0)).collect();
    for (slot, node) in slots.iter().zip(&nodes) {
        cluster.place(slot, *node);
    }
    let mut new = ServiceSpec { mode: Mode::Everywhere, ..needing("/data") };
    new.update.on_failure = OnUpdateFailure::Revert;
    cluster.put(new);
    for (node, missing) in nodes.iter().zip([&["/data"][..], &[], &[]]) {
        report_paths(&mut cluster, *node, missing);
    }
    (cluster, slots)
}

fn halt(cluster: &Cluster) -> Option<Halt> {
    cluster.state.services[&name("web")].progress.halt.clone()
}

#[test]
fn a_missing_path_on_one_host_does_not_block_updates_on_others() {
    let (mut cluster, slots) = everywhere_but_on_the_first();
    for slot in &slots[1..] {
        assert_eq!(halt(&cluster), None);
        assert_eq!(step(&mut cluster).as_ref(), Some(slot));
        runs(&mut cluster, slot);
    }
    let why = format!("{} was not touched: n1 has no /data, and no other host can take it", slots[0]);
    assert_eq!(halt(&cluster), Some(Halt::Paused(why.into())), "what runs already is not taken back for it");
    assert_eq!((outdated(&cluster), step(&mut cluster)), (vec![slots[0].index], None));
}

#[test]
fn a_failing_version_is_reverted_even_if_paused_for_a_missing_path() {
    let (mut cluster, slots) = everywhere_but_on_the_first();
    step(&mut cluster);
    runs(&mut cluster, &slots[1]);
    step(&mut cluster);
    assert!(matches!(halt(&cluster), Some(Halt::Paused(_))));
    let new = cluster.current(&slots[2]);
    let failed = StopCause::Failed { message: "it ended".to_owned(), restarts: 0 };
    cluster.must(Command::Stopped(stopped(&slots[2], &new, failed)));
    assert!(matches!(halt(&cluster), Some(Halt::Reverted(_))));
    assert_eq!(outdated(&cluster), [slots[1].index]);
}
