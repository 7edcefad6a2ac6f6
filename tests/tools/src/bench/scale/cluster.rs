//! An in-memory cluster whose hosts always comply: a log of commands applied to one state.

use std::collections::BTreeSet;

use muster_core::command::{
    AddNode, Bootstrap, Command, NodeDescription, OpenSession, Proposal, Role, SessionKey, TokenGrant,
};
use muster_core::id::{BootId, ClusterId, Incarnation, NodeId, NodeName, RequestId, Revision};
use muster_core::plan::Plan;
use muster_core::refusal::Refusal;
use muster_core::scheduler;
use muster_core::spec::{Enforcement, Resources, ServiceSpec};
use muster_core::state::apply::Reply;
use muster_core::state::{State, features};
use muster_core::time::{Timestamp, Timing};

const TOKEN: [u8; 32] = [7; 32];
/// The boot id of every guard.
const GUARD: BootId = BootId(1);
/// A zone has a tenth of all nodes.
pub const ZONES: u64 = 10;
/// More consecutive plans than this indicate a loop.
const MOST_PLANS: usize = 1_000;

#[derive(Clone)]
pub struct Cluster {
    pub state: State,
    pub now: Timestamp,
}

impl Cluster {
    /// A cluster in which every node has a session.
    pub fn new(nodes: u64) -> Self {
        let state = State { features: features::HIGHEST, ..State::default() };
        let mut cluster = Self { state, now: Timestamp(1_700_000_000_000) };
        cluster.must(Command::Bootstrap(Bootstrap {
            cluster: ClusterId(1),
            name: "scale".to_owned(),
            incarnation: Incarnation(1),
            timing: Timing::LAN,
            node: description(0),
            node_name: name(0),
        }));
        cluster.must(Command::CreateToken(TokenGrant {
            id: "t".to_owned(),
            hash: TOKEN,
            role: Role::Auto,
            expires: Timestamp(u64::MAX),
            uses: u32::MAX,
        }));
        for number in 1..nodes {
            cluster.must(Command::AddNode(AddNode {
                name: name(number),
                description: description(number),
                role: Role::Auto,
                token_hash: TOKEN,
            }));
        }
        for node in cluster.nodes() {
            cluster.must(Command::OpenSession(OpenSession {
                node,
                guard_boot: GUARD,
                key: SessionKey::default(),
                inventory: Vec::new(),
                enforcement: Enforcement::Kernel,
            }));
        }
        let (at, voters) = (cluster.next(), cluster.nodes().into_iter().take(1).collect());
        cluster.state.apply_membership(at, vec![voters], BTreeSet::new());
        cluster
    }

    pub fn nodes(&self) -> Vec<NodeId> {
        self.state.nodes.keys().copied().collect()
    }

    /// All nodes of one zone.
    pub fn zone(&self) -> Vec<NodeId> {
        let inside = |id: &NodeId| self.state.nodes[id].description.labels["zone"] == "z7";
        self.nodes().into_iter().filter(inside).collect()
    }

    fn next(&self) -> Revision {
        Revision(self.state.revision.0 + 1)
    }

    pub fn must(&mut self, command: Command) {
        let reply = self.apply(command);
        assert!(reply.is_ok(), "{reply:?}");
    }

    /// Applies a plan, which may be rejected as stale.
    pub fn propose(&mut self, plan: Plan) {
        let reply = self.apply(Command::ApplyPlan(plan));
        assert!(matches!(reply, Ok(_) | Err(Refusal::StalePlan { .. })), "{reply:?}");
    }

    fn apply(&mut self, command: Command) -> Result<Reply, Refusal> {
        let proposal =
            Proposal { stamp: self.now, request: RequestId::default(), actor: "scale".into(), command };
        self.state.apply(self.next(), &proposal).reply
    }

    pub fn declare(&mut self, services: Vec<ServiceSpec>) {
        self.must(Command::PutServices { services, if_revision: None });
    }

    /// Plans, and applies the hosts' reports, until nothing is left to do.
    pub fn settle(&mut self) {
        for _ in 0..MOST_PLANS {
            let plan = scheduler::plan(&self.state, self.now);
            let is_done = plan.actions.is_empty();
            if !is_done {
                self.must(Command::ApplyPlan(plan));
            }
            let reports = scheduler::reports(&self.state);
            if is_done && reports.is_empty() {
                return;
            }
            reports.into_iter().for_each(|report| self.must(report));
        }
        panic!("it never comes to rest");
    }
}

fn name(number: u64) -> NodeName {
    NodeName::new(&format!("host-{number:04}.example")).expect("a legal name")
}

fn description(number: u64) -> NodeDescription {
    let disk = if number.is_multiple_of(2) { "ssd" } else { "hdd" };
    let labels =
        [("zone", format!("z{}", number % ZONES)), ("disk", disk.to_owned()), ("os", "linux".to_owned())];
    NodeDescription {
        addresses: vec![format!("10.0.{}.{}:7420", number >> 8, number & 255)],
        labels: labels.map(|(label, value)| (label.to_owned(), value)).into(),
        capacity: Resources { cpu_millis: 64_000, memory_mib: 262_144 },
        version: "scale".to_owned(),
        features: (features::LOWEST, features::HIGHEST),
        service_addresses: Vec::new(),
    }
}
