//! An update of a routed service continues only with evidence that its new version serves.

use std::time::Duration;

use muster_core::command::{Command, DrainOptions, NodeChange, RolloutDecision};
use muster_core::problem::HostReport;
use muster_core::spec::port::AutomaticPort;
use muster_core::spec::route::{CertificateSource, Host, RoutePath, RouteSpec};
use muster_core::spec::{Mode, OnUpdateFailure, PortSpec, ServiceSpec};
use muster_core::state::service::Service;
use muster_core::state::slot::Placement;
use muster_core::state::trial::{EVIDENCE_LIMIT, TrialReport, TrialResult};

use super::world::{World, name, spec};
use crate::levels;

/// With an automatic port, an update starts an extra instance. With a fixed one, it starts a replacement on another node.
const PORTS: [Option<u16>; 2] = [None, Some(8080)];

fn site(port: Option<u16>, version: u32) -> ServiceSpec {
    let mut site = spec("web", Mode::Replicated { count: 1 });
    site.tasks[0].driver.as_exec_mut().unwrap().command.push(version.to_string());
    site.ports.extend(port);
    let route = RouteSpec {
        hosts: [Host::new("site.test").unwrap()].into_iter().collect(),
        path: RoutePath::default(),
        certificate: CertificateSource::None,
        rules: Default::default(),
    };
    let automatic = port.is_none().then(AutomaticPort::default);
    site.named_ports =
        vec![PortSpec { route: Some(route), automatic, ..PortSpec::new("http", port.unwrap_or(0)) }];
    site.update.min_healthy = Duration::from_secs(5);
    site
}

fn web(world: &World) -> &Service {
    &world.state.services[&name("web")]
}

fn placements(world: &World) -> Vec<Placement> {
    world.state.slots.values().flat_map(|slot| slot.placements.clone()).collect()
}

fn has_old_instance(world: &World) -> bool {
    placements(world).iter().any(|placement| placement.is_running() && !placement.on_trial)
}

fn wait(world: &mut World, seconds: u64) {
    world.wait(Duration::from_secs(seconds));
    world.come_to_rest();
}

/// The ingress on a node reports this result for the newest instance, or withdraws its report.
fn report(world: &mut World, ingress: usize, result: Option<TrialResult>) {
    let all = world
        .state
        .slots
        .iter()
        .flat_map(|(id, slot)| slot.placements.iter().map(move |it| (id, it.generation)));
    let (slot, generation) = all.max_by_key(|(_, generation)| *generation).unwrap();
    let trials =
        result.map(|result| TrialReport { slot: slot.clone(), generation, result }).into_iter().collect();
    let report = HostReport { trials, ..HostReport::default() }.into();
    let node = *world.state.nodes.keys().nth(ingress).unwrap();
    world.must(Command::ReportHost { node, report });
    world.come_to_rest();
}

/// Version 2 has been healthy beside version 1 for a minute, and has not served.
fn unproven(mut world: World, port: Option<u16>, on_failure: OnUpdateFailure) -> World {
    world.put(site(port, 1)).reply.unwrap();
    world.come_to_rest();
    let mut next = site(port, 2);
    next.update.on_failure = on_failure;
    world.put(next).reply.unwrap();
    world.come_to_rest();
    report(&mut world, 1, Some(TrialResult::Pending));
    wait(&mut world, 60);
    world
}

#[test]
fn the_old_instance_stays_until_any_ingress_has_seen_the_new_one_serve() {
    for port in PORTS {
        let mut world = unproven(World::new(3, 1), port, OnUpdateFailure::Pause);
        assert!(has_old_instance(&world) && !web(&world).is_paused());
        report(&mut world, 2, Some(TrialResult::Served));
        assert!(!has_old_instance(&world));

        report(&mut world, 1, Some(TrialResult::Unreachable));
        assert!(!web(&world).is_paused(), "one broken link does not outweigh the evidence");
    }
}

#[test]
fn an_update_continues_if_no_ingress_expects_requests_or_its_report_is_overdue() {
    for port in PORTS {
        let mut world = unproven(World::new(3, 1), port, OnUpdateFailure::Pause);
        report(&mut world, 2, Some(TrialResult::Pending));
        report(&mut world, 1, None);
        assert!(has_old_instance(&world));
        report(&mut world, 2, None);
        assert!(!has_old_instance(&world) && !web(&world).is_paused());

        let mut world = unproven(World::new(3, 1), port, OnUpdateFailure::Pause);
        wait(&mut world, EVIDENCE_LIMIT.as_secs() - 59);
        assert!(!has_old_instance(&world) && !web(&world).is_paused());
    }
}

#[test]
fn a_failed_trial_keeps_the_old_instance_until_an_operator_decides() {
    for port in PORTS {
        for result in [TrialResult::Errors, TrialResult::Hangs, TrialResult::Unreachable] {
            for decision in [RolloutDecision::Resume, RolloutDecision::Revert] {
                let mut world = unproven(World::new(3, 1), port, OnUpdateFailure::Pause);
                report(&mut world, 1, Some(result));
                wait(&mut world, 3600);
                assert!(has_old_instance(&world) && web(&world).is_paused());
                assert!(web(&world).progress.failed.is_some());

                world.must(Command::DecideRollout { service: name("web"), decision });
                (0..3).for_each(|_| wait(&mut world, 6));
                assert_eq!(has_old_instance(&world), decision == RolloutDecision::Revert);
                assert_eq!(placements(&world).len(), 1);
            }
        }
    }
}

#[test]
fn a_failed_trial_reverts_on_request_and_a_correction_needs_its_own_evidence() {
    for port in PORTS {
        let mut world = unproven(World::new(3, 1), port, OnUpdateFailure::Revert);
        report(&mut world, 1, Some(TrialResult::Hangs));
        assert_eq!(web(&world).spec.tasks, site(port, 1).tasks);
        assert!(has_old_instance(&world) && placements(&world).len() == 1);

        let mut world = unproven(World::new(3, 1), port, OnUpdateFailure::Pause);
        report(&mut world, 1, Some(TrialResult::Hangs));
        world.put(site(port, 3)).reply.unwrap();
        world.come_to_rest();
        report(&mut world, 1, Some(TrialResult::Pending));
        wait(&mut world, 30);
        assert!(has_old_instance(&world));
    }
}

#[test]
fn a_revert_after_two_bad_versions_returns_to_the_one_that_runs() {
    for (port, has_paused) in [(None, true), (Some(8080), true), (Some(8080), false)] {
        let mut world = unproven(World::new(3, 1), port, OnUpdateFailure::Pause);
        if has_paused {
            report(&mut world, 1, Some(TrialResult::Hangs));
        }
        world.put(site(port, 3)).reply.unwrap();
        world.come_to_rest();
        assert_eq!(web(&world).progress.fallback, Some(web(&world).former[0].made));

        world.must(Command::DecideRollout { service: name("web"), decision: RolloutDecision::Revert });
        wait(&mut world, 6);
        assert_eq!(web(&world).spec.tasks, site(port, 1).tasks);
        assert!(has_old_instance(&world) && placements(&world).len() == 1);
    }
}

#[test]
fn a_drain_during_a_trial_or_a_pause_leaves_an_instance_of_the_working_version() {
    for port in PORTS {
        for (has_paused, drained) in [(false, 1), (true, 0)] {
            let mut world = unproven(World::new(4, 1), port, OnUpdateFailure::Pause);
            let node = placements(&world)[drained].node;
            if has_paused {
                report(&mut world, 1, Some(TrialResult::Hangs));
            }
            world.must(Command::ChangeNode {
                node,
                change: NodeChange::Drain(DrainOptions { deadline: None, max_parallel: 0, force: false }),
            });
            wait(&mut world, 1);
            assert!(placements(&world).iter().any(|it| it.is_running() && web(&world).runs_former(it)));
        }
    }
}

#[test]
fn reports_have_no_effect_while_an_older_agent_runs() {
    let world = World::with_features(3, 1, levels::V0_5);
    assert!(!has_old_instance(&unproven(world, None, OnUpdateFailure::Pause)));
}
