//! Tests of the fields on which scripts and `musterctl wait` depend.

use muster_core::spec::Restart;
use muster_core::state::slot::Placement;

use super::*;

#[test]
fn node_is_shown_with_its_raft_role() {
    let mut log = Log::of_three();
    log.state.apply_membership(Revision(99), vec![[NodeId(1)].into()], [NodeId(3)].into());
    let roles: Vec<_> = log.status().nodes.into_iter().map(|node| node.role).collect();
    assert_eq!(roles, ["voter", "standby", "worker"]);
}

#[test]
fn an_agent_is_down_after_three_heartbeats_without_it() {
    let log = Log::of_three();
    let mut live_status = log.live_status();
    for (ms, agent) in [(150, "up"), (151, "down")] {
        live_status
            .healths
            .values_mut()
            .for_each(|health| health.agent = AgentHeard::Absent(Duration::from_millis(ms)));
        assert_eq!(View::new(&log.state, &live_status).cluster(&Page::default()).nodes[0].agent, agent);
    }
}

#[test]
fn partly_placed_service_shows_the_reason() {
    let mut log = Log::of_three();
    log.declare("web", Mode::Replicated { count: 1 });
    log.report("web/0", InstanceState::Running);
    for node in [1, 3, 4].map(NodeId) {
        log.write(Command::ChangeNode { node, change: NodeChange::Cordon(true) });
    }
    log.declare("web", Mode::Replicated { count: 2 });
    let web = log.status().services.remove(0);
    assert!(web.state == "degraded" && web.reason.contains("n1 is cordoned"), "{web:?}");
}

#[test]
fn failure_shows_while_other_instances_start_and_clears_afterwards() {
    let mut log = Log::of_three();
    log.declare("web", Mode::Replicated { count: 2 });
    log.report("web/0", InstanceState::Unhealthy);
    assert_eq!(log.status().services[0].state, "degraded");

    let Placement { node, session, generation, .. } = *log.state.slots[&slot("web/0")].current().unwrap();
    let (guard_boot, why) =
        (Some(BootId(node.0)), StopCause::Failed { message: "no disk".into(), restarts: 0 });
    log.write(Command::Stopped(Stopped { slot: slot("web/0"), node, session, generation, guard_boot, why }));
    assert_eq!(
        log.status().services[0].reason,
        format!("web/0 failed on {}: no disk", log.state.name_of(node))
    );

    log.place();
    for instance in ["web/0", "web/1"] {
        log.report(instance, InstanceState::Stopped);
    }
    let web = log.status().services.remove(0);
    assert_eq!((web.state.as_str(), web.reason.as_str()), ("ended", ""));
}

#[test]
fn a_replica_on_a_lost_host_still_counts() {
    let mut log = Log::of_three();
    log.declare("web", Mode::Replicated { count: 1 });
    let session = log.state.slots[&slot("web/0")].current().unwrap().session.unwrap();
    log.write(Command::Fenced { session, plan: Plan::default(), last_heartbeat: None });
    let instance = log.status().services.remove(0).instances.remove(0);
    assert_eq!((instance.state.as_str(), instance.unwanted, instance.superseded), ("lost", false, false));
}

#[test]
fn a_stopping_instance_is_shown_as_lost_when_its_host_is_lost() {
    let mut log = Log::of_three();
    log.declare("web", Mode::Replicated { count: 1 });
    let session = log.state.slots[&slot("web/0")].current().unwrap().session.unwrap();
    log.write(Command::SetServiceWanted { service: ServiceName::new("web").unwrap(), wanted: false });
    log.place();
    assert_eq!(log.status().services[0].instances[0].state, "stopping");
    log.write(Command::Fenced { session, plan: Plan::default(), last_heartbeat: None });
    assert_eq!(log.status().services[0].instances[0].state, "lost");
}

#[test]
fn a_service_that_no_node_has_to_run_has_not_ended() {
    let mut log = Log::of_three();
    log.declare("each", Mode::Everywhere);
    for node in [1, 3, 4].map(NodeId) {
        log.write(Command::ChangeNode { node, change: NodeChange::Cordon(true) });
    }
    assert_ne!(log.status().services[0].state, "ended");
}

#[test]
fn one_shot_task_is_never_settling() {
    let mut log = Log::of_three();
    log.declare("job", Mode::Exclusive);
    log.report("job/0", InstanceState::Running);
    let service = Arc::make_mut(log.state.services.get_mut(&slot("job/0").service).unwrap());
    Arc::make_mut(&mut service.spec).tasks[0].restart = Restart::Once;
    assert!(!log.status().services[0].instances[0].settling);
}
