//! Tests of the status views, on states built by applying log entries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_core::command::{
    AddNode, Bootstrap, Command, DrainOptions, NodeChange, NodeDescription, Observation, OpenSession,
    Proposal, Role, SessionKey, StopCause, Stopped, TokenGrant,
};
use muster_core::control_plane::Facts;
use muster_core::detector::SessionHealth;
use muster_core::id::{
    BootId, ClusterId, Generation, Incarnation, NodeId, NodeName, RequestId, Revision, ServiceName,
    SessionId, SlotId, TaskName,
};
use muster_core::lease::voter::AgentHeard;
use muster_core::plan::{Action, ActionKind, Plan, Target};
use muster_core::scheduler;
use muster_core::spec::{Driver, Enforcement, ExecSpec, Mode, ServiceSpec, TaskSpec};
use muster_core::state::node::Node;
use muster_core::state::service::Service;
use muster_core::state::slot::InstanceState;
use muster_core::state::voting::VoterCount;
use muster_core::state::{State, features};
use muster_core::time::{Timestamp, Timing};
use muster_guard::protocol::{LeasePhase, LeaseStatus, Suspensions};
use muster_proto::v1;

use super::{LiveStatus, Page, View};
use crate::ops::planner;

mod details;
mod pages;
mod routes;

/// A state, built by applying log entries.
struct Log {
    state: State,
}

impl Log {
    /// Three nodes that are alive and vote.
    fn of_three() -> Self {
        let mut log = Self { state: State::default() };
        log.write(Command::Bootstrap(Bootstrap {
            cluster: ClusterId(5),
            name: "test".into(),
            incarnation: Incarnation(1),
            timing: Timing::LAN,
            node: described("a"),
            node_name: NodeName::new("n1").unwrap(),
        }));
        let token = TokenGrant {
            id: "t".into(),
            hash: [1; 32],
            role: Role::Auto,
            expires: Timestamp(u64::MAX),
            uses: 10,
        };
        log.write(Command::CreateToken(token));
        for (name, zone) in [("n2", "b"), ("n3", "c")] {
            let add = AddNode {
                name: NodeName::new(name).unwrap(),
                description: described(zone),
                role: Role::Auto,
                token_hash: [1; 32],
            };
            log.write(Command::AddNode(add));
        }
        let nodes: Vec<NodeId> = log.state.nodes.keys().copied().collect();
        let at = Revision(log.state.revision.0 + 1);
        log.state.apply_membership(at, vec![nodes.iter().copied().collect()], BTreeSet::new());
        for node in nodes {
            log.write(Command::OpenSession(OpenSession {
                node,
                guard_boot: BootId(node.0),
                key: SessionKey::default(),
                inventory: Vec::new(),
                enforcement: Enforcement::Kernel,
            }));
        }
        log
    }

    fn write(&mut self, command: Command) {
        let at = Revision(self.state.revision.0 + 1);
        let proposal = Proposal {
            stamp: Timestamp(at.0 * 1000),
            request: RequestId::default(),
            actor: "test".into(),
            command,
        };
        self.state.apply(at, &proposal).reply.unwrap();
    }

    /// Declares a service and places it as the scheduler says.
    fn declare(&mut self, name: &str, mode: Mode) {
        let spec = spec(name, mode);
        self.write(Command::PutServices { services: vec![spec], if_revision: None });
        self.place();
    }

    fn place(&mut self) {
        let plan = scheduler::plan(&self.state, self.state.now);
        if !plan.actions.is_empty() {
            self.write(Command::ApplyPlan(plan));
        }
    }

    fn report(&mut self, instance: &str, state: InstanceState) {
        let slot = slot(instance);
        let (node, generation): (NodeId, Generation) = {
            let placement = self.state.slots[&slot].current().unwrap();
            (placement.node, placement.generation)
        };
        let message = (state == InstanceState::Unhealthy).then(|| "tcp: connection refused".to_owned());
        let seen = Observation {
            slot,
            node,
            generation,
            state,
            restarts: 0,
            message,
            restarted_for: None,
            updated: muster_core::id::Revision(0),
        };
        self.write(Command::Observe(seen));
    }

    fn status(&self) -> v1::ClusterStatus {
        View::new(&self.state, &self.live_status()).cluster(&Page::default())
    }

    /// The live status of a leader in a healthy cluster.
    fn live_status(&self) -> LiveStatus {
        let health = |node| SessionHealth {
            node,
            lease_age: Some(Duration::from_millis(40)),
            headroom: Duration::from_millis(960),
            least: Duration::from_millis(700),
            overdue: false,
            agent: AgentHeard::Present,
            guard: None,
        };
        LiveStatus {
            answered_by: "n1".into(),
            term: 3,
            leader: Some(NodeId(1)),
            voters_alive: self.state.membership.voters(),
            healths: self.state.sessions.values().map(|s| (s.id, health(s.node))).collect(),
            now: self.state.now,
            ..LiveStatus::default()
        }
    }
}

fn described(zone: &str) -> NodeDescription {
    NodeDescription {
        addresses: vec!["127.0.0.1:7420".into()],
        labels: [("zone".to_owned(), zone.to_owned())].into(),
        version: "0.1.0".into(),
        features: (features::LOWEST, features::HIGHEST),
        ..NodeDescription::default()
    }
}

fn spec(name: &str, mode: Mode) -> ServiceSpec {
    let exec = ExecSpec { command: vec!["/bin/true".into()], ..ExecSpec::default() };
    let task = TaskSpec::new(TaskName::new("main").unwrap(), Driver::Exec(exec));
    ServiceSpec::with_defaults(ServiceName::new(name).unwrap(), mode, vec![task])
}

fn slot(instance: &str) -> SlotId {
    let (service, index) = instance.split_once('/').unwrap();
    SlotId { service: ServiceName::new(service).unwrap(), index: index.parse().unwrap() }
}

fn service<'a>(status: &'a v1::ClusterStatus, name: &str) -> &'a v1::ServiceStatus {
    status.services.iter().find(|s| s.name == name).unwrap()
}

#[test]
fn a_slow_link_between_two_voters_costs_the_margin_and_makes_the_third_zone_critical() {
    let mut log = Log::of_three();
    let nodes: Vec<NodeId> = log.state.nodes.keys().copied().collect();
    let report = muster_core::problem::HostReport { slow_voters: [nodes[2]].into(), ..Default::default() };
    log.state.nodes.get_mut(&nodes[1]).unwrap().report = report.into();
    let status = log.status();
    let voting = status.voting.unwrap();
    assert_eq!(
        (status.margin, voting.survives_any_zone, voting.critical_zones),
        (0, false, vec!["a".to_owned()])
    );
    assert!(status.problems.iter().all(|problem| problem.kind != "voters"), "{:?}", status.problems);
}

#[test]
fn a_new_leader_that_has_had_no_response_knows_that_a_change_of_the_voters_is_due() {
    let mut log = Log::of_three();
    log.state.voting.count = Some(VoterCount::Fixed(1));
    let facts = Facts { leader: Some(NodeId(1)), reachable: [NodeId(1)].into(), ..Facts::default() };
    let is_settled = |log: &Log| {
        let live_status = LiveStatus { facts: Some(facts.clone()), ..log.live_status() };
        View::new(&log.state, &live_status).voting().settled
    };
    assert!(!is_settled(&log));
    log.state.voting.count = Some(VoterCount::Fixed(3));
    assert!(is_settled(&log));
}

#[test]
fn the_majority_of_the_voters_in_one_of_two_zones_is_advice() {
    let mut log = Log::of_three();
    for (node, expected) in [(2, 1), (3, 0)] {
        let change = muster_core::command::NodeChange::Label { key: "zone".into(), value: Some("a".into()) };
        let node = log.state.node_named(&format!("n{node}")).unwrap().id;
        log.write(Command::ChangeNode { node, change });
        let problems = log.status().problems;
        let is_advice = |it: &&v1::Problem| it.advisory && it.message.starts_with("zone a holds");
        assert_eq!(problems.iter().filter(is_advice).count(), expected, "{problems:?}");
    }
}

#[test]
fn a_healthy_cluster_has_a_margin_and_headroom() {
    let mut log = Log::of_three();
    log.declare("db", Mode::Exclusive);
    let status = log.status();
    assert_eq!((status.voters, status.voters_alive, status.margin), (3, 3, 1));
    assert_eq!((status.leader.as_str(), status.term), ("n1", 3));
    for node in &status.nodes {
        assert_eq!((node.state.as_str(), node.role.as_str(), node.agent.as_str()), ("alive", "voter", "up"));
        let lease = (node.lease_ttl_ms, node.lease_headroom_ms, node.lease_least_ms);
        assert_eq!(lease, (1000, Some(960), Some(700)));
    }
    assert_eq!(service(&status, "db").state, "starting");
}

#[test]
fn the_state_of_a_service_follows_its_instances() {
    let mut log = Log::of_three();
    log.declare("web", Mode::Replicated { count: 2 });
    log.report("web/0", InstanceState::Running);
    let status = log.status();
    let web = service(&status, "web");
    assert_eq!((web.state.as_str(), web.running, web.healthy), ("starting", 1, 1));
    log.report("web/1", InstanceState::Running);
    let status = log.status();
    let web = service(&status, "web");
    assert_eq!((web.state.as_str(), web.wanted, web.running, web.healthy), ("running", 2, 2, 2));
    assert_eq!(web.reason, "");

    log.report("web/1", InstanceState::Unhealthy);
    let status = log.status();
    let web = service(&status, "web");
    assert_eq!((web.state.as_str(), web.running, web.healthy), ("degraded", 2, 1));
    assert!(web.reason.contains("connection refused"), "{}", web.reason);

    log.report("web/1", InstanceState::Stopped);
    assert_eq!(service(&log.status(), "web").state, "running", "nothing is missing");
    log.report("web/0", InstanceState::Stopped);
    let status = log.status();
    let web = service(&status, "web");
    assert_eq!((web.state.as_str(), web.reason.as_str()), ("ended", ""));

    log.write(Command::SetServiceWanted { service: ServiceName::new("web").unwrap(), wanted: false });
    log.place();
    let status = log.status();
    let web = service(&status, "web");
    assert_eq!((web.state.as_str(), web.reason.as_str()), ("degraded", "it is being stopped"));
    assert!(web.instances.iter().all(|i| i.state == "stopping"));
}

#[test]
fn everywhere_mode_wants_one_instance_per_schedulable_node() {
    let mut log = Log::of_three();
    log.declare("each", Mode::Everywhere);
    assert_eq!(service(&log.status(), "each").wanted, 3);
    let cordoned = log.state.nodes.keys().copied().nth(2).unwrap();
    log.write(Command::ChangeNode { node: cordoned, change: NodeChange::Cordon(true) });
    assert_eq!(service(&log.status(), "each").wanted, 2);
}

#[test]
fn newly_started_instance_is_settling() {
    let mut log = Log::of_three();
    log.declare("db", Mode::Exclusive);
    log.report("db/0", InstanceState::Running);
    let settling = |log: &Log| service(&log.status(), "db").instances[0].settling;
    assert!(settling(&log));
    // Each entry advances the time by one second.
    for _ in 0..2 {
        log.write(Command::SetTiming(Timing::LAN));
    }
    assert!(!settling(&log));
}

#[test]
fn an_instance_on_a_host_that_is_silent_in_a_pause_is_not_shown_as_running() {
    let mut log = Log::of_three();
    log.declare("db", Mode::Exclusive);
    log.report("db/0", InstanceState::Running);
    for session in log.state.sessions.clone().values() {
        let terms = muster_core::lease::terms::Terms { bound_ms: 900_000, ..session.current_terms() };
        let paused = muster_core::state::session::Session { terms: Some(terms), ..session.clone() };
        log.state.sessions.insert(session.id, paused);
    }
    assert_eq!(service(&log.status(), "db").running, 1);
    let mut live = log.live_status();
    for health in live.healths.values_mut() {
        (health.overdue, health.headroom) = (true, Duration::ZERO);
    }
    let status = View::new(&log.state, &live).cluster(&Page::default());
    let db = service(&status, "db");
    assert_eq!((db.running, db.instances[0].message.as_str()), (0, "its host is not responding"));
    assert!(
        status.nodes.iter().all(|node| node.lease_headroom_ms.is_none()),
        "the long lease has not expired"
    );
}

#[test]
fn unplaced_service_shows_the_reason() {
    let mut log = Log::of_three();
    for node in [NodeId(1), NodeId(3), NodeId(4)] {
        log.write(Command::ChangeNode { node, change: NodeChange::Cordon(true) });
    }
    log.declare("db", Mode::Exclusive);
    let status = log.status();
    let db = service(&status, "db");
    assert_eq!((db.state.as_str(), db.wanted, db.running), ("unplaced", 1, 0));
    assert_eq!(db.reason, "none of 3 nodes can take it: n1 is cordoned; n2 is cordoned; n3 is cordoned");
}

#[test]
fn suspect_nodes_lost_nodes_and_down_agents_are_distinguished() {
    let mut log = Log::of_three();
    let [first, second, third] = log.state.sessions.keys().copied().collect::<Vec<SessionId>>()[..] else {
        panic!("three sessions")
    };
    let mut live_status = log.live_status();
    live_status.healths.get_mut(&first).unwrap().overdue = true;
    live_status.healths.get_mut(&second).unwrap().agent = AgentHeard::Absent(Duration::from_secs(1));
    log.state = log.state.without_session(third);
    let status = View::new(&log.state, &live_status).cluster(&Page::default());
    let seen: Vec<_> = status.nodes.iter().map(|n| (n.state.as_str(), n.agent.as_str())).collect();
    assert_eq!(seen, [("suspect", "unknown"), ("alive", "down"), ("lost", "unknown")]);
    assert!(status.nodes[2].lost_since_ms.is_some());
}

#[test]
fn node_that_does_not_replicate_causes_a_warning() {
    let mut log = Log::of_three();
    assert!(log.status().warnings.is_empty());
    let session = *log.state.sessions.keys().next().unwrap();
    log.write(Command::NoteAgent { session, gone: true, not_replicating: true });
    let status = log.status();
    assert_eq!(status.nodes[0].agent, "down");
    let [warning] = &status.warnings[..] else { panic!("{:?}", status.warnings) };
    assert!(warning.starts_with("n1 has not followed the log for "), "{warning}");
}

#[test]
fn drain_status_counts_remaining_and_names_blocked_instances() {
    let mut log = Log::of_three();
    log.declare("db", Mode::Exclusive);
    log.report("db/0", InstanceState::Running);
    let home = log.state.slots[&slot("db/0")].current().unwrap().node;
    for node in log.state.nodes.keys().copied().collect::<Vec<_>>() {
        if node != home {
            log.write(Command::ChangeNode { node, change: NodeChange::Cordon(true) });
        }
    }
    let options = DrainOptions { deadline: Some(Duration::from_secs(60)), max_parallel: 0, force: false };
    log.write(Command::ChangeNode { node: home, change: NodeChange::Drain(options) });
    let status = log.status();
    let node = status.nodes.iter().find(|n| n.drain.is_some()).unwrap();
    let drain = node.drain.as_ref().unwrap();
    assert_eq!((drain.remaining, drain.deadline_ms), (1, Some(drain.since_ms + 60_000)));
    assert_eq!(drain.blocked[0].instance, "db/0");
    assert!(drain.blocked[0].reason.contains("cordoned"), "{}", drain.blocked[0].reason);
}

#[test]
fn without_a_quorum_nothing_dead_is_listed_as_running() {
    let mut log = Log::of_three();
    log.declare("db", Mode::Exclusive);
    log.declare("web", Mode::Replicated { count: 3 });
    for instance in ["db/0", "web/0", "web/1", "web/2"] {
        log.report(instance, InstanceState::Running);
    }
    let seen = |live_status: &LiveStatus| {
        let status = View::new(&log.state, live_status).cluster(&Page::default());
        ["db", "web"].map(|name| service(&status, name)).map(|s| (s.state.clone(), s.running))
    };
    // A new leader has not heard from any node yet.
    let mut live_status = log.live_status();
    live_status.voters_alive = [NodeId(1)].into();
    assert_eq!(seen(&live_status), [("running".to_owned(), 1), ("running".to_owned(), 3)]);
    live_status.leader = None;
    assert_eq!(seen(&live_status), [("down".to_owned(), 0), ("degraded".to_owned(), 1)]);
    let status = View::new(&log.state, &live_status).cluster(&Page::default());
    assert_eq!(Vec::from_iter(status.nodes.iter().map(|node| &node.state)), ["alive", "suspect", "suspect"]);
    let db = service(&status, "db");
    assert_eq!((db.reason.as_str(), db.instances[0].state.as_str()), ("state unknown: no quorum", "lost"));
}

#[test]
fn without_a_quorum_the_local_lease_shows_whether_services_run() {
    let mut log = Log::of_three();
    log.declare("db", Mode::Exclusive);
    log.report("db/0", InstanceState::Running);
    let home = log.state.slots[&slot("db/0")].current().unwrap().node;
    let other = *log.state.nodes.keys().find(|node| **node != home).unwrap();
    let seen = |from: NodeId, phase: LeasePhase, remaining_ms: u64| {
        let current_ms = (phase == LeasePhase::Suspended).then_some(2500);
        let suspensions = Suspensions { current_ms, ..Suspensions::default() };
        let session = log.state.nodes[&from].session;
        let live_status = LiveStatus {
            answered_by: log.state.name_of(from),
            leader: None,
            voters_alive: [from].into(),
            leader_contact: Some(Duration::from_millis(600)),
            lease: Some(LeaseStatus { session, phase, remaining_ms, suspensions, ..LeaseStatus::default() }),
            ..log.live_status()
        };
        let status = View::new(&log.state, &live_status).cluster(&Page::default());
        let suspended: Vec<u64> = status.nodes.iter().filter_map(|node| node.suspended_ms).collect();
        let db = service(&status, "db");
        format!("{}; {suspended:?}; {}; {}", status.local_lease, db.state, db.reason)
    };
    let ttl_ms = u64::from(log.state.session_of(home).unwrap().current_terms().timing.ttl_ms);
    assert_eq!(
        seen(other, LeasePhase::Valid, ttl_ms - 50),
        "valid; []; running; last known state: no quorum"
    );
    assert_eq!(seen(home, LeasePhase::Valid, ttl_ms - 550), "; []; down; state unknown: no quorum");
    assert_eq!(seen(home, LeasePhase::Suspended, 0), "suspended; [2500]; down; suspended: no quorum");
    assert_eq!(seen(home, LeasePhase::Lapsed, 0), "ended; []; down; stopped: no quorum");
    assert_eq!(seen(other, LeasePhase::Lapsed, 0), "ended; []; down; state unknown: no quorum");
}

#[test]
fn surplus_instances_are_marked_unwanted() {
    let mut log = Log::of_three();
    log.declare("web", Mode::Replicated { count: 3 });
    log.declare("all", Mode::Everywhere);
    let service = |name: &str| ServiceName::new(name).unwrap();
    log.write(Command::ScaleService { service: service("web"), count: 1 });
    let session = log.state.sessions.keys().next_back().copied().unwrap();
    log.write(Command::Fenced { session, plan: Plan::default(), last_heartbeat: None });
    let unwanted = |name: &str| {
        let status = log.status().services.into_iter().find(|status| status.name == name).unwrap();
        status.instances.into_iter().filter(|i| i.unwanted).map(|i| i.id).collect::<Vec<_>>()
    };
    assert_eq!(unwanted("web"), ["web/1", "web/2"]);
    assert_eq!(unwanted("all").len(), 1, "the one on the host that is gone");
}

/// `service apply` waits on this status.
#[test]
fn rollout_status_shows_progress() {
    let mut log = Log::of_three();
    let progress = |log: &Log| {
        let status = service(&log.status(), "web").rollout_status.clone().unwrap();
        (status.state, status.updated, status.outdated)
    };
    log.declare("web", Mode::Replicated { count: 2 });
    for instance in ["web/0", "web/1"] {
        log.report(instance, InstanceState::Running);
    }
    assert_eq!(progress(&log), ("done".to_owned(), 2, 0));

    let mut newer = spec("web", Mode::Replicated { count: 2 });
    newer.update.canary = 1;
    let exec = newer.tasks[0].driver.as_exec_mut().unwrap();
    exec.command = vec!["/bin/false".into()];
    log.write(Command::PutServices { services: vec![newer], if_revision: None });
    assert_eq!(progress(&log), ("running".to_owned(), 0, 2));

    let slot = slot("web/0");
    let old = log.state.slots[&slot].current().unwrap().clone();
    let (node, session, generation) = (old.node, old.session, old.generation);
    let kind = ActionKind::Revoke { generation, target: Some(Target { node, session }) };
    let actions = vec![Action { slot: slot.clone(), kind, reason: String::new() }];
    log.write(Command::ApplyPlan(Plan { base: log.state.topology, actions }));
    let (guard_boot, why) = (Some(BootId(node.0)), StopCause::Revoked);
    log.write(Command::Stopped(Stopped { slot, node, session, generation, guard_boot, why }));
    assert_eq!(progress(&log), ("running".to_owned(), 1, 1));
    log.report("web/0", InstanceState::Running);
    assert_eq!(progress(&log), ("running".to_owned(), 1, 1), "it has not run for long enough");
    // Each entry advances the time by one second.
    for _ in 0..5 {
        log.write(Command::SetTiming(Timing::LAN));
    }
    assert_eq!(progress(&log), ("canary".to_owned(), 1, 1));
}

#[test]
fn move_without_a_target_picks_another_node_or_gives_the_reason() {
    let mut log = Log::of_three();
    log.declare("web", Mode::Replicated { count: 2 });
    log.declare("db", Mode::Exclusive);
    for instance in ["web/0", "web/1", "db/0"] {
        log.report(instance, InstanceState::Running);
    }
    let whither =
        |log: &Log, instance: &str| planner::destination(&log.state, &slot(instance), None, log.state.now);
    // Without a target, an instance that stops before the next plan could be placed on its old node again.
    let (old, new) = (log.state.slots[&slot("db/0")].current().unwrap().node, whither(&log, "db/0").unwrap());
    assert!(new.is_some_and(|node| node != old), "{new:?}");
    let before = log.state.slots[&slot("web/0")].current().unwrap().node;
    let to = whither(&log, "web/0").unwrap();
    assert!(to.is_some_and(|node| node != before), "{to:?}");
    log.write(Command::MoveInstance { slot: slot("web/0"), to });
    log.place();
    assert_eq!(log.state.slots[&slot("web/0")].current().map(|placement| placement.node), to);

    for node in [NodeId(1), NodeId(3), NodeId(4)] {
        log.write(Command::ChangeNode { node, change: NodeChange::Cordon(true) });
    }
    let message = whither(&log, "db/0").unwrap_err().to_string();
    assert!(
        message.starts_with("no other node can take instance db/0: n") && message.ends_with("cordoned"),
        "{message}"
    );
}
