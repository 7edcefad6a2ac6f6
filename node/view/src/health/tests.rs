//! Tests the findings that a status yields.

use muster_core::problem::kind;
use muster_proto::v1 as pb;

use super::{Finding, Severity, distinct};
use crate::status::Status;

/// The findings of a cluster of three live voters and the service `db`, after a change.
fn findings(change: impl FnOnce(&mut pb::ClusterStatus)) -> Vec<Finding> {
    let node = |name: &str| pb::NodeStatus {
        name: name.into(),
        role: "voter".into(),
        state: "alive".into(),
        agent: "up".into(),
        ..Default::default()
    };
    let mut status = pb::ClusterStatus {
        leader: "n1".into(),
        voters: 3,
        voters_alive: 3,
        margin: 1,
        nodes: ["n1", "n2", "n3"].map(node).into(),
        services: vec![pb::ServiceStatus {
            name: "db".into(),
            state: "running".into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    change(&mut status);
    Status::from(status).cluster.health
}

fn problem(kind: &str, message: &str) -> pb::Problem {
    let (kind, node, service, message) = (kind.into(), "n2".into(), "db".into(), message.into());
    pb::Problem { kind, node, service, message, advisory: false }
}

fn finding(kind: &str, message: &str) -> Finding {
    findings(|status| status.problems.push(problem(kind, message))).remove(0)
}

#[test]
fn the_remedy_depends_on_the_kind_and_not_on_the_message() {
    for message in ["it fails", "it fails; twice"] {
        let remedy = finding(kind::REPLICA_FAULT, message).remedy;
        assert_eq!(remedy.as_deref(), Some("see 'musterctl service logs db'"));
        assert_eq!(finding(kind::DISK_LOW, message).remedy, None);
    }
}

#[test]
fn a_problem_that_is_not_advisory_is_at_least_a_warning() {
    assert_eq!(finding(kind::PENDING_RESTART, "").severity, Severity::Warning);
    let unknown = finding("of_a_newer_release", "");
    assert_eq!(unknown.severity, Severity::Warning);
    assert!(unknown.remedy.is_some_and(|remedy| remedy.contains("problems.md")));
}

#[test]
fn a_quorum_that_live_voters_have_lost_names_the_cause() {
    let found = findings(|status| {
        (status.margin, status.nodes[2].state) = (-1, "suspect".into());
        status.problems.push(problem(kind::DISK_HUNG, ""));
    });
    let start =
        "the quorum is lost: too few voters can commit; storing no log entries: n2; not responding: n3; ";
    assert!(found[0].message.starts_with(start), "{found:?}");
}

#[test]
fn a_forced_promotion_is_offered_only_in_an_election_after_a_primary() {
    for (state, timeline, is_offered) in
        [("electing", 1, false), ("opening", 2, false), ("electing", 2, true)]
    {
        let found = findings(|status| {
            let replication = pb::ReplicationStatus { state: state.into(), timeline, ..Default::default() };
            status.services[0].replication = Some(replication);
            status.problems.push(problem(kind::NO_PRIMARY, ""));
        });
        let offers = found[0].remedy.as_ref().is_some_and(|remedy| remedy.contains("--accept-loss"));
        assert_eq!((offers, found[0].runbook.is_some()), (is_offered, is_offered), "{found:?}");
    }
}

#[test]
fn a_crashing_service_is_listed_once() {
    let found = findings(|status| {
        status.services[0].state = "crashing".into();
        status.problems.push(problem(kind::RESTART_LOOP, "it restarts"));
        status.warnings.push("it restarts".into());
    });
    assert_eq!(displayed(&found), [kind::SERVICE_CRASHING]);
}

fn displayed(found: &[Finding]) -> Vec<&str> {
    distinct(found).into_iter().map(|it| it.kind.as_str()).collect()
}

#[test]
fn scripts_find_a_crash_loop_by_the_kinds_of_both_the_state_and_the_loop() {
    for (state, expected) in [
        ("crashing", [kind::SERVICE_CRASHING, kind::RESTART_LOOP]),
        ("degraded", [kind::RESTART_LOOP, kind::SERVICE_DEGRADED]),
    ] {
        let found = findings(|status| {
            status.services[0].state = state.into();
            status.services[0].instances.push(pb::InstanceStatus { crash_loop: true, ..Default::default() });
            status.problems.push(problem(kind::RESTART_LOOP, "it restarts"));
        });
        assert_eq!(found.iter().map(|it| it.kind.as_str()).collect::<Vec<_>>(), expected);
        let restart_loop = found.iter().find(|it| it.kind == kind::RESTART_LOOP).unwrap();
        assert_eq!(restart_loop.node.as_deref(), Some("n2"));
    }
}

#[test]
fn a_crash_loop_is_listed_once_in_every_phase() {
    for (state, rollout, is_reported, expected) in [
        ("running", "done", false, &[kind::RESTART_LOOP][..]),
        ("running", "done", true, &[kind::RESTART_LOOP][..]),
        ("degraded", "done", true, &[kind::RESTART_LOOP][..]),
        ("crashing", "done", true, &[kind::SERVICE_CRASHING][..]),
        ("running", "paused", true, &[kind::ROLLOUT_PAUSED, kind::RESTART_LOOP][..]),
        ("crashing", "paused", true, &[kind::ROLLOUT_PAUSED, kind::RESTART_LOOP][..]),
    ] {
        let found = findings(|status| {
            let service = &mut status.services[0];
            service.state = state.into();
            service.instances.push(pb::InstanceStatus { crash_loop: true, ..Default::default() });
            service.rollout_status = Some(pb::RolloutStatus { state: rollout.into(), ..Default::default() });
            status.problems.extend(is_reported.then(|| problem(kind::RESTART_LOOP, "it restarts")));
        });
        assert_eq!(displayed(&found), expected, "{state} {rollout}");
    }
}

#[test]
fn check_names_the_objections_of_the_surviving_nodes() {
    let refusal = |(node, reason): (&str, &str)| pb::NodeRefusal {
        node: node.into(),
        reasons: vec![reason.into()],
        ..Default::default()
    };
    let item = pb::PlanItem {
        service: "db".into(),
        node: "n1".into(),
        action: "unplaced".into(),
        refusals: [("n1", "is lost"), ("n2", "has no /srv")].map(refusal).into(),
        ..Default::default()
    };
    let worst = pb::PlanReply { items: vec![item], ..Default::default() };
    let check = super::Check::new(&Status::from(pb::ClusterStatus::default()), Some(worst));
    let end = "no node is eligible (n2 has no /srv)";
    assert!(check.health.iter().any(|it| it.message.ends_with(end)), "{check:?}");
}

#[test]
fn a_paused_rollout_has_the_same_remedy_everywhere() {
    let rollout_status = Some(pb::RolloutStatus { state: "paused".into(), ..Default::default() });
    let (name, state) = ("db".into(), "running".into());
    let service = pb::ServiceStatus { name, state, rollout_status, ..Default::default() };
    let remedy = crate::rollout::remedy("db");
    assert!(remedy.contains("rollout revert db"), "{remedy}");
    let found = findings(|status| status.services = vec![service.clone()]);
    assert_eq!(found[0].remedy.as_ref(), Some(&remedy));
    let drift = crate::drift::of(&pb::ServiceView { status: Some(service), ..Default::default() }, &[]);
    assert!(drift[0].message.ends_with(&remedy), "{drift:?}");
}
