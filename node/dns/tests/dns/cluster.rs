//! Builds states with given placements.

use std::sync::Arc;

use muster_core::command::Command;
use muster_core::id::{Generation, NodeId, NodeName, ServiceName, SessionId, SlotId};
use muster_core::promotion::{self, Activity, Member, Primary, ReplicaSet};
use muster_core::spec::{Mode, PortSpec, Replication, ServedBy};
use muster_core::state::State;
use muster_core::state::slot::Placement;
use muster_core::time::Timestamp;
use muster_dns::{Freshness, NameIndex, View, Zone};

pub struct Cluster {
    pub state: State,
    session: SessionId,
    generation: u64,
}

impl Cluster {
    /// The nodes n1, n2, ... with the addresses 10.0.0.1, 10.0.0.2, ...
    pub fn new(nodes: u16) -> Self {
        let mut state = muster_fixtures::newest();
        let session = muster_fixtures::open_session(&mut state);
        let mut cluster = Self { state, session, generation: 0 };
        for number in 1..=nodes {
            let [high, low] = number.to_be_bytes();
            cluster.node(number.into(), &format!("n{number}"), &[&format!("10.0.{high}.{low}")]);
        }
        cluster
    }

    /// Four nodes, of which n2 also has an IPv6 address, and these services:
    ///
    /// - `web`: replicated, on n1, n2 and n3, with the port `http`;
    /// - `api.shop`: replicated, on n4, without named ports;
    /// - `lock`: exclusive, on n3, with the port `rpc`;
    /// - `db`: promotable, with its primary on n1, standbys on n2 and n3, and the ports `write` and `read`.
    pub fn example() -> Self {
        let mut cluster = Self::new(4);
        cluster.node(2, "n2", &["10.0.0.2", "fd00::2"]);
        cluster.replicated("web", &[1, 2, 3]);
        cluster.service("api.shop", Mode::Replicated { count: 1 }, Vec::new());
        cluster.place("api.shop", 0, 4);
        cluster.service("lock", Mode::Exclusive, vec![PortSpec::new("rpc", 9000)]);
        cluster.place("lock", 0, 3);
        cluster.promotable("db", &[1, 2, 3]);
        cluster
    }

    /// Adds or replaces a node.
    pub fn node(&mut self, id: u64, name: &str, addresses: &[&str]) {
        let mut node = self.state.nodes[&NodeId(1)].clone();
        (node.id, node.name) = (NodeId(id), NodeName::new(name).unwrap());
        node.description.service_addresses = addresses.iter().map(|text| text.parse().unwrap()).collect();
        self.state.nodes.insert(node.id, node);
    }

    pub fn service(&mut self, name: &str, mode: Mode, named_ports: Vec<PortSpec>) {
        let mut spec = muster_fixtures::service(name);
        let put = Command::PutServices { services: vec![spec.clone()], if_revision: None };
        muster_fixtures::write(&mut self.state, Timestamp(0), put);
        (spec.mode, spec.named_ports) = (mode, named_ports);
        let service = Arc::make_mut(self.state.services.get_mut(&spec.name).unwrap());
        service.spec = Arc::new(spec);
    }

    /// A service with the port `http` and one instance for each entry of `nodes`.
    pub fn replicated(&mut self, name: &str, nodes: &[u64]) {
        let count = u32::try_from(nodes.len()).unwrap();
        self.service(name, Mode::Replicated { count }, vec![PortSpec::new("http", 8080)]);
        for (index, node) in (0..).zip(nodes) {
            self.place(name, index, *node);
        }
    }

    fn promotable(&mut self, name: &str, nodes: &[u64]) {
        let read = PortSpec { served_by: ServedBy::Replica, ..PortSpec::new("read", 5433) };
        let mode = Mode::Promotable(Replication::new(u32::try_from(nodes.len()).unwrap()));
        self.service(name, mode, vec![PortSpec::new("write", 5432), read]);
        let mut set = ReplicaSet::new(name.to_owned(), Timestamp(0));
        for (index, node) in (0..).zip(nodes) {
            let generation = self.place(name, index, *node).generation;
            let mut member = Member { node: Some(NodeId(*node)), generation, ..Member::default() };
            member.report.activity = Activity::Streaming;
            set.members.insert(index, member);
        }
        self.state.replica_sets.insert(ServiceName::new(name).unwrap(), Arc::new(set));
        self.promote(name, 0, true);
    }

    /// Makes a member the primary. It accepts clients if `is_open`.
    pub fn promote(&mut self, name: &str, member: u64, is_open: bool) {
        let set = Arc::make_mut(self.state.replica_sets.get_mut(&ServiceName::new(name).unwrap()).unwrap());
        set.phase = promotion::Phase::Serving(Primary {
            member,
            run: 1,
            generation: set.members[&member].generation,
            token: None,
            session: self.session,
            since: Timestamp(0),
            is_open,
            is_fork_confirmed: false,
            is_stopping: false,
            barrier: 0,
            switchover: None,
        });
    }

    /// Adds a running placement to a slot.
    pub fn place(&mut self, service: &str, index: u64, node: u64) -> &mut Placement {
        self.generation += 1;
        let placement = muster_fixtures::running(NodeId(node), self.session, Generation(self.generation));
        self.placements(service, index).push(placement);
        self.placements(service, index).last_mut().unwrap()
    }

    pub fn placements(&mut self, service: &str, index: u64) -> &mut Vec<Placement> {
        let slot = SlotId { service: ServiceName::new(service).unwrap(), index };
        &mut self.state.slots.entry(slot).or_default().placements
    }

    /// The view of n1, with a current state.
    pub fn view(&self) -> View {
        View {
            zone: Arc::new(Zone::new("muster", NodeName::new("n1").unwrap()).unwrap()),
            state: Arc::new(self.state.clone()),
            index: Arc::new(NameIndex::new(&self.state)),
            freshness: Freshness::Current,
        }
    }
}
