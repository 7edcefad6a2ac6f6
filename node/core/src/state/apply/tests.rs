//! Tests the effects, refusals and events of single commands at their boundary conditions. Command sequences are tested in `tests/core`.

mod access;
mod awaited_hosts;
mod crash_loops;
mod declarations;
mod deferred_close;
mod host_reports;
mod local_data;
mod nodes;
mod placements;
mod reports;
mod rollback;
mod rollouts;
mod secrets;
mod services;
mod sessions;
mod trials;

use std::time::Duration;

use super::{Outcome, Reply, ReplyValue};
use crate::check::violations;
use crate::command::{
    AddNode, Bootstrap, Command, NodeDescription, OpenSession, Proposal, Role, SessionKey, StopCause,
    Stopped, TokenGrant,
};
use crate::event::Event;
use crate::id::{
    BootId, ClusterId, Generation, Incarnation, NodeId, NodeName, RequestId, Revision, ServiceName,
    SessionId, SlotId, TaskName,
};
use crate::plan::{Action, ActionKind, Plan, Target};
use crate::refusal::Refusal;
use crate::spec::{Driver, Enforcement, ExecSpec, Mode, Resources, ServiceSpec, TaskSpec};
use crate::state::slot::Placement;
use crate::state::{State, features};
use crate::time::{Timestamp, Timing};

const TOKEN: [u8; 32] = [7; 32];
/// The boot of every guard.
const GUARD: BootId = BootId(1);

/// A cluster in memory: nodes n1, n2 and so on, all with sessions; up to three vote.
struct Cluster {
    state: State,
    now: Timestamp,
    nodes: Vec<NodeId>,
}

impl Cluster {
    fn new(nodes: usize) -> Self {
        Self::at_level(nodes, features::HIGHEST)
    }

    /// A cluster created by agents that support this feature level.
    fn at_level(nodes: usize, level: u32) -> Self {
        let mut cluster = Self { state: State::default(), now: Timestamp(1_000_000), nodes: Vec::new() };
        let founded = cluster.must(Command::Bootstrap(Bootstrap {
            cluster: ClusterId(1),
            name: "test".to_owned(),
            incarnation: Incarnation(1),
            timing: Timing::LAN,
            node: description(level),
            node_name: node_name(1),
        }));
        cluster.nodes.push(made(&founded));
        cluster.must(token("t", TOKEN, Role::Auto));
        while cluster.nodes.len() < nodes {
            cluster.join(TOKEN, Role::Auto, level);
        }
        for node in cluster.nodes.clone() {
            cluster.open(node, Vec::new());
        }
        for voter in cluster.nodes.iter().copied().take(3).collect::<Vec<_>>() {
            cluster.must(Command::VoterUp { voter, boot: BootId(voter.0 + 100), replaces: None });
        }
        let voters = cluster.nodes.iter().copied().take(3).collect();
        cluster.state.apply_membership(cluster.next(), vec![voters], [].into());
        cluster
    }

    fn next(&self) -> Revision {
        Revision(self.state.revision.0 + 1)
    }

    fn wait(&mut self, seconds: u64) {
        self.now = self.now.plus(Duration::from_secs(seconds));
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let request = RequestId::default();
        let proposal = Proposal { stamp: self.now, request, actor: "test".into(), command };
        let outcome = self.state.apply(self.next(), &proposal);
        assert_eq!(violations(&self.state), [], "after {proposal:?}");
        outcome
    }

    /// Applies a command that is accepted.
    fn must(&mut self, command: Command) -> Outcome {
        let outcome = self.apply(command);
        assert!(outcome.reply.is_ok(), "{:?}", outcome.reply);
        outcome
    }

    /// Whether a command that is accepted changed something.
    fn changes(&mut self, command: Command) -> bool {
        self.must(command).reply.is_ok_and(|reply| reply.changed)
    }

    /// The events of an accepted command.
    fn events_of(&mut self, command: Command) -> Vec<String> {
        self.must(command).events.iter().map(summary).collect()
    }

    fn refuses(&mut self, command: Command) -> Refusal {
        self.apply(command).reply.expect_err("it is refused")
    }

    fn join(&mut self, token_hash: [u8; 32], role: Role, level: u32) -> NodeId {
        let name = node_name(self.nodes.len() + 1);
        let join = AddNode { name, description: description(level), role, token_hash };
        let joined = self.must(Command::AddNode(join));
        self.nodes.push(made(&joined));
        made(&joined)
    }

    fn open(&mut self, node: NodeId, inventory: Vec<(SlotId, Generation)>) -> SessionId {
        self.open_as(node, inventory, Enforcement::Kernel)
    }

    fn open_as(
        &mut self,
        node: NodeId,
        inventory: Vec<(SlotId, Generation)>,
        enforcement: Enforcement,
    ) -> SessionId {
        let (guard_boot, key) = (GUARD, SessionKey::default());
        let open = OpenSession { node, guard_boot, key, inventory, enforcement };
        let opened = self.must(Command::OpenSession(open)).reply.expect("a session");
        let ReplyValue::Session(session) = opened.value else { panic!("{opened:?}") };
        session
    }

    /// Closes a node's session with an empty plan.
    fn lose(&mut self, node: NodeId) -> Vec<String> {
        let session = self.session(node).expect("a session");
        self.events_of(Command::Fenced { session, plan: Plan::default(), last_heartbeat: None })
    }

    fn session(&self, node: NodeId) -> Option<SessionId> {
        self.state.nodes[&node].session
    }

    fn put(&mut self, spec: ServiceSpec) -> Reply {
        let services = vec![spec];
        self.must(Command::PutServices { services, if_revision: None }).reply.expect("a reply")
    }

    fn target(&self, node: NodeId) -> Target {
        Target { node, session: self.session(node) }
    }

    /// Applies one plan, and returns the reasons for refused steps.
    fn plan(&mut self, steps: Vec<(SlotId, ActionKind)>) -> Vec<String> {
        let action = |(slot, kind)| Action { slot, kind, reason: "a test wants it".to_owned() };
        let actions = steps.into_iter().map(action).collect();
        let outcome = self.must(Command::ApplyPlan(Plan { base: self.state.topology, actions }));
        let why = |event: &Event| event.message.split_once(" was rejected: ").map(|(_, why)| why.to_owned());
        outcome.events.iter().filter_map(why).collect()
    }

    fn assign(&mut self, slot: &SlotId, node: NodeId) -> Vec<String> {
        self.plan(vec![(slot.clone(), ActionKind::Assign(self.target(node)))])
    }

    /// Places a slot, and asserts that the step is accepted.
    fn place(&mut self, slot: &SlotId, node: NodeId) -> Placement {
        assert_eq!(self.assign(slot, node), Vec::<String>::new());
        self.current(slot)
    }

    fn current(&self, slot: &SlotId) -> Placement {
        self.state.slots[slot].current().expect("a placement").clone()
    }

    /// The nodes of the slot's placements, oldest first.
    fn homes(&self, slot: &SlotId) -> Vec<NodeId> {
        let slot = self.state.slots.get(slot);
        slot.map_or_else(Vec::new, |slot| slot.placements.iter().map(|p| p.node).collect())
    }
}

/// The node that a command created.
fn made(outcome: &Outcome) -> NodeId {
    match &outcome.reply {
        Ok(Reply { value: ReplyValue::Node(node), .. }) => *node,
        other => panic!("no node was made: {other:?}"),
    }
}

/// An event in one line: kind, node, service, instance, message.
fn summary(event: &Event) -> String {
    let node = event.node.as_ref().map_or("-", NodeName::as_str);
    let service = event.service.as_ref().map_or("-", ServiceName::as_str);
    let instance = event.instance.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
    format!("{} {node} {service} {instance}: {}", event.kind.as_str(), event.message)
}

/// The guard's report that a placement has stopped.
fn stopped(slot: &SlotId, placement: &Placement, why: StopCause) -> Stopped {
    let (node, session, generation) = (placement.node, placement.session, placement.generation);
    Stopped { slot: slot.clone(), node, session, generation, guard_boot: Some(GUARD), why }
}

fn token(id: &str, hash: [u8; 32], role: Role) -> Command {
    let (expires, uses) = (Timestamp(u64::MAX), u32::MAX);
    Command::CreateToken(TokenGrant { id: id.to_owned(), hash, role, expires, uses })
}

fn description(level: u32) -> NodeDescription {
    NodeDescription {
        addresses: vec!["10.0.0.1:7420".to_owned()],
        capacity: Resources { cpu_millis: 4000, memory_mib: 8192 },
        version: "test".to_owned(),
        features: (features::LOWEST, level),
        ..NodeDescription::default()
    }
}

fn node_name(number: usize) -> NodeName {
    NodeName::new(&format!("n{number}")).expect("a name")
}

fn name(service: &str) -> ServiceName {
    ServiceName::new(service).expect("a name")
}

fn slot(service: &str, index: u64) -> SlotId {
    SlotId { service: name(service), index }
}

fn spec(service: &str, mode: Mode) -> ServiceSpec {
    let exec = ExecSpec { command: vec!["/bin/true".to_owned()], ..ExecSpec::default() };
    let task = TaskName::new("server").expect("a name");
    let task = TaskSpec::new(task, Driver::Exec(exec));
    ServiceSpec::with_defaults(name(service), mode, vec![task])
}

/// A service that needs `cpu_millis` of a node's 4000.
fn busy(service: &str, mode: Mode, cpu_millis: u32) -> ServiceSpec {
    ServiceSpec { resources: Resources { cpu_millis, memory_mib: 0 }, ..spec(service, mode) }
}
