//! Runs the production state machine alongside the simulation's minimal one. It applies the same log, and after every entry both
//! must agree on sessions, their terms, voters and slots. This tests the agent's own apply-time checks for R7 to R11, R15 and R16
//! against every log that the simulation produces.

use std::collections::BTreeSet;

use muster_core::check;
use muster_core::command::{
    Bootstrap, CloseSession, Command, NodeDescription, OpenSession, Proposal, SessionKey, StopCause, Stopped,
};
use muster_core::id::{
    BootId, Generation, NodeId, NodeName, RequestId, Revision, ServiceName, SessionId, SlotId, TaskName,
};
use muster_core::plan::{Action, ActionKind, Plan, Target};
use muster_core::spec::{Driver, Enforcement, ExecSpec, Mode, ServiceSpec, TaskSpec};
use muster_core::state::pause::LeaseCommand;
use muster_core::state::slot::Phase;
use muster_core::state::{State, features};
use muster_core::time::Timestamp;

use super::ledger::{Entry, Ledger, Placement, Slot};
use super::replica::{CLUSTER, INCARNATION};
use super::world::World;

/// The first client id. Lower ids belong to the commands that set up the cluster.
const FIRST_CLIENT: u64 = 1;

/// The production state machine, at the last entry that any replica has applied.
pub struct Twin {
    state: State,
}

impl Twin {
    /// The state that corresponds to a ledger without sessions.
    #[must_use]
    pub fn of(ledger: &Ledger, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let mut state = State::default();
        let timing = World::timing(ledger.ttl_ms);
        let name = |node: NodeId| NodeName::new(&format!("n{node}")).expect("a letter and digits");
        let bootstrap = Command::Bootstrap(Bootstrap {
            cluster: CLUSTER,
            name: "twin".to_owned(),
            incarnation: INCARNATION,
            timing,
            node: NodeDescription {
                features: (features::LOWEST, features::HIGHEST),
                ..NodeDescription::default()
            },
            node_name: name(NodeId(1)),
        });
        let services = Command::PutServices {
            services: ledger.slots.keys().map(|slot| service(*slot)).collect(),
            if_revision: None,
        };
        let rules = Command::RaiseFeatures { to: features::HIGHEST };
        for command in [bootstrap, rules, services] {
            let outcome = state.apply(Revision(ledger.revision), &proposal(0, command));
            assert!(outcome.reply.is_ok(), "{:?}", outcome.reply);
        }
        let first = state.nodes.get(&NodeId(1)).expect("the cluster was made with it").clone();
        for id in nodes {
            state.nodes.insert(id, muster_core::state::node::Node { id, name: name(id), ..first.clone() });
        }
        state.apply_membership(
            Revision(ledger.list.membership.id.0),
            ledger.list.membership.configs.clone(),
            BTreeSet::new(),
        );
        Self { state }
    }

    /// Applies the entry that the ledger has applied last, and returns any difference between the two states.
    pub fn follow(&mut self, entry: &Entry, ledger: &Ledger) -> Option<String> {
        self.apply(Revision(ledger.revision), entry);
        self.difference(ledger)
    }

    fn apply(&mut self, at: Revision, entry: &Entry) {
        let (client, command) = match entry {
            Entry::Blank => return self.state.apply_blank(at),
            Entry::Membership(configs) => {
                self.state.apply_membership(at, configs.clone(), BTreeSet::new());
                return;
            }
            Entry::SetTtl { ttl_ms } => {
                // A TTL between the profiles may be one that operators could not set.
                self.state.apply_blank(at);
                if let Some(cluster) = &mut self.state.cluster {
                    cluster.timing = World::timing(*ttl_ms);
                }
                return;
            }
            Entry::Open { node, request, .. } => (FIRST_CLIENT + request, self.open(*node, *request)),
            entry => (0, self.command(entry)),
        };
        // A rejection is a valid result: only the resulting state is compared.
        let mut proposal = proposal(client, command);
        if let Entry::Pause { stamp, .. } = entry {
            proposal.stamp = *stamp;
        }
        let _answer = self.state.apply(at, &proposal).reply;
    }

    fn open(&self, node: NodeId, request: u64) -> Command {
        Command::OpenSession(OpenSession {
            node,
            guard_boot: BootId(request),
            key: SessionKey::default(),
            inventory: Vec::new(),
            enforcement: Enforcement::Kernel,
        })
    }

    fn command(&self, entry: &Entry) -> Command {
        match entry {
            Entry::VoterUp { voter, boot, replaces } => {
                Command::VoterUp { voter: *voter, boot: *boot, replaces: Some(*replaces) }
            }
            Entry::Close { close, plan } => Command::CloseSession(CloseSession {
                session: close.session,
                membership: close.membership,
                reopens: close.reopens,
                promises: close.promises.clone(),
                plan: self.plan(plan.iter().map(|(slot, session)| (*slot, self.assign(*session)))),
                last_heartbeat: None,
            }),
            Entry::Fenced { session } => {
                Command::Fenced { session: *session, plan: self.plan([]), last_heartbeat: None }
            }
            Entry::Reopen { session, to } => Command::Reopen { session: *session, to: *to },
            Entry::Assign { slot, session } => {
                Command::ApplyPlan(self.plan([(*slot, self.assign(*session))]))
            }
            Entry::Revoke { slot, generation, target } => {
                let target = target.map(|session| self.target(session));
                let revoke = ActionKind::Revoke { generation: *generation, target };
                Command::ApplyPlan(self.plan([(*slot, revoke)]))
            }
            Entry::Stopped { slot, session, generation, guard } => {
                Command::Stopped(self.stopped(*slot, *session, *generation, BootId(*guard)))
            }
            Entry::Pause { length_ms, .. } => {
                Command::Lease(LeaseCommand::Pause { length_ms: *length_ms, reason: String::new() })
            }
            Entry::Resume { expired } => Command::Lease(LeaseCommand::Resume { expired: *expired }),
            Entry::Retime { session } => Command::Lease(LeaseCommand::Retime(vec![*session])),
            Entry::Settle { session, epoch } => {
                Command::Lease(LeaseCommand::Settle(vec![(*session, *epoch)]))
            }
            Entry::Blank | Entry::Membership(_) | Entry::Open { .. } | Entry::SetTtl { .. } => {
                unreachable!("applied without a command of this kind")
            }
        }
    }

    fn stopped(&self, slot: Slot, session: SessionId, generation: Generation, guard: BootId) -> Stopped {
        let slot = slot_id(slot);
        let held = self.state.slots.get(&slot).and_then(|known| known.placement(generation));
        let node = held.map_or(NodeId(0), |placement| placement.node);
        // Both stop causes free the slot. The generation's parity selects one.
        let failed = StopCause::Failed { message: "it ended".to_owned(), restarts: 0 };
        let why = if generation.0.is_multiple_of(2) { StopCause::Revoked } else { failed };
        Stopped { slot, node, session: Some(session), generation, guard_boot: Some(guard), why }
    }

    /// A plan based on the current state. The rejection of stale plans is tested elsewhere.
    fn plan(&self, steps: impl IntoIterator<Item = (Slot, ActionKind)>) -> Plan {
        let action = |(slot, kind)| Action { slot: slot_id(slot), kind, reason: String::new() };
        Plan { base: self.state.topology, actions: steps.into_iter().map(action).collect() }
    }

    fn assign(&self, session: SessionId) -> ActionKind {
        ActionKind::Assign(self.target(session))
    }

    fn target(&self, session: SessionId) -> Target {
        let node = self.state.sessions.get(&session).map_or(NodeId(0), |known| known.node);
        Target { node, session: Some(session) }
    }

    fn difference(&self, ledger: &Ledger) -> Option<String> {
        if let Some(violation) = check::violations(&self.state).first() {
            return Some(violation.to_string());
        }
        let membership = (&self.state.membership, &ledger.list.membership);
        if membership.0 != membership.1 {
            return Some(format!("membership {membership:?}"));
        }
        let pause = (self.state.pause.as_ref().map(|pause| pause.window), ledger.pause);
        if pause.0 != pause.1 {
            return Some(format!("pause {pause:?}"));
        }
        let here = self.state.sessions.values().map(muster_core::state::session::Session::tracked);
        let there = ledger.sessions.values().map(|known| known.open);
        let sessions: (Vec<_>, Vec<_>) = (here.collect(), there.collect());
        if sessions.0 != sessions.1 {
            return Some(format!("sessions {sessions:?}"));
        }
        let boot = |voter: &NodeId| self.state.nodes.get(voter).and_then(|node| node.boot);
        if let Some((voter, newest)) =
            ledger.boots.iter().find(|(voter, newest)| boot(voter) != Some(**newest))
        {
            return Some(format!("voter {voter} in boot {newest}, or {:?}", boot(voter)));
        }
        ledger.slots.iter().find_map(|(slot, held)| {
            let (here, there) = (self.holder(*slot), held.map(holder));
            (here != there).then(|| format!("slot {slot} of {here:?}, or {there:?}"))
        })
    }

    fn holder(&self, slot: Slot) -> Option<Holder> {
        let placements = &self.state.slots.get(&slot_id(slot))?.placements;
        let placement = placements.first()?;
        let revoking = match placement.phase {
            Phase::Revoking { target, .. } => Some(target.and_then(|target| target.session)),
            Phase::Active | Phase::Orphaned { .. } => None,
        };
        let session = placement.session?;
        Some(Holder { node: placement.node, session, generation: placement.generation, revoking })
    }
}

/// The fields of a held slot that both states must agree on.
#[derive(Debug, PartialEq)]
struct Holder {
    node: NodeId,
    session: SessionId,
    generation: Generation,
    revoking: Option<Option<SessionId>>,
}

fn holder(held: Placement) -> Holder {
    let Placement { node, session, generation, revoking } = held;
    Holder { node, session, generation, revoking }
}

fn proposal(client: u64, command: Command) -> Proposal {
    Proposal {
        stamp: Timestamp(1),
        request: RequestId { client, seq: 1 },
        actor: "simulation".into(),
        command,
    }
}

fn service_name(slot: Slot) -> ServiceName {
    ServiceName::new(&format!("s{slot}")).expect("a letter and digits")
}

fn slot_id(slot: Slot) -> SlotId {
    SlotId { service: service_name(slot), index: 0 }
}

fn service(slot: Slot) -> ServiceSpec {
    let exec = ExecSpec { command: vec!["/bin/true".to_owned()], ..ExecSpec::default() };
    let task = TaskSpec::new(TaskName::new("task").expect("letters"), Driver::Exec(exec));
    ServiceSpec::with_defaults(service_name(slot), Mode::Exclusive, vec![task])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sound;

    const HOSTS: [NodeId; 2] = [NodeId(101), NodeId(102)];

    fn first_disagreement(entries: &[Entry], twin_misses: Option<usize>) -> Option<String> {
        let mut ledger = Ledger::new(1, 1000);
        ledger.revision = 1;
        let mut twin = Twin::of(&ledger, HOSTS);
        (2..).zip(entries).enumerate().find_map(|(number, (index, entry))| {
            ledger.apply(index, entry, &sound());
            if twin_misses == Some(number) { None } else { twin.follow(entry, &ledger) }
        })
    }

    #[test]
    fn entry_skipped_by_the_twin_is_detected() {
        let open = |node: NodeId| Entry::Open { node, request: node.0, key: 0 };
        let entries = [
            open(HOSTS[0]),
            open(HOSTS[1]),
            Entry::Assign { slot: 0, session: SessionId(2) },
            Entry::Assign { slot: 0, session: SessionId(3) },
            Entry::Revoke { slot: 0, generation: Generation(4), target: Some(SessionId(3)) },
            Entry::Stopped { slot: 0, session: SessionId(2), generation: Generation(4), guard: HOSTS[1].0 },
            Entry::Stopped { slot: 0, session: SessionId(2), generation: Generation(4), guard: HOSTS[0].0 },
            Entry::Fenced { session: SessionId(3) },
            Entry::Blank,
        ];
        assert_eq!(first_disagreement(&entries, None), None);
        // Both reject the other entries, so omitting those makes no difference.
        for missed in [0, 1, 2, 4, 6, 7] {
            assert!(
                first_disagreement(&entries, Some(missed)).is_some(),
                "nobody noticed that {:?} is missing",
                entries[missed]
            );
        }
    }
}
