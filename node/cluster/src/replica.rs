//! The replicated state on this node: applies entries, publishes the state, and notifies the components that depend on
//! it.

mod entries;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use muster_core::command::{Command, Proposal};
use muster_core::event::Event;
use muster_core::id::{NodeId, Revision};
use muster_core::state::State;
use muster_core::state::apply::Outcome;
use muster_core::state::fence::FenceCommand;
use muster_proto::v1;
use muster_wire::{SessionKeys, StateReader};
use prost::Message;
use tokio::sync::{broadcast, watch};

pub use self::entries::Entries;
use crate::lease_voter::LeaseVoter;
use crate::raft::{FatalApply, Frozen, MembershipView, Position, Replica, Reply};
use muster_storage::history::{self, History};
use muster_storage::snapshot::{RecordReader, RecordWriter, SnapshotError};

/// How many batches of events a slow watcher may be behind before it has to read the history again.
const EVENT_QUEUE: usize = 1024;

/// The channels through which the replica publishes to the rest of the agent.
#[derive(Clone)]
pub struct Published {
    /// The state after each batch.
    pub state: watch::Receiver<Arc<State>>,
    /// The same state, but observations do not wake the receivers. They make up most entries, and require no action from an agent
    /// on its own host.
    pub structural_changes: watch::Receiver<Arc<State>>,
    /// The last revision that changed the topology or an observation. It is published after the state that includes it.
    pub to_control: watch::Receiver<Revision>,
    /// The events of each entry that had some.
    pub events: broadcast::Sender<Arc<Vec<Event>>>,
    /// The last entries, for followers by stream.
    pub entries: Entries,
}

/// The state machine behind Raft, or behind the stream that a worker follows.
pub struct NodeReplica {
    state: State,
    publish: watch::Sender<Arc<State>>,
    publish_calmly: watch::Sender<Arc<State>>,
    controller_wakeup: watch::Sender<Revision>,
    /// The first and the last index of the latest run of entries that do not wake the receivers of `publish_calmly`.
    quiet: (u64, u64),
    events: broadcast::Sender<Arc<Vec<Event>>>,
    entries: Entries,
    lease_voter: LeaseVoter,
    history: History,
    /// Set by a raise of the feature level. After a snapshot, no start needs the rules of the entries before it.
    wants_snapshot: bool,
}

impl NodeReplica {
    /// Creates an empty replica and the channels on which it publishes.
    #[must_use]
    pub fn new(lease_voter: LeaseVoter, history: History) -> (Self, Published) {
        let (publish, state) = watch::channel(Arc::default());
        let (publish_calmly, structural_changes) = watch::channel(Arc::default());
        let (controller_wakeup, to_control) = watch::channel(Revision::default());
        let (events, _) = broadcast::channel(EVENT_QUEUE);
        let entries = Entries::default();
        let published = Published {
            state,
            structural_changes,
            to_control,
            events: events.clone(),
            entries: entries.clone(),
        };
        (
            Self {
                state: State::default(),
                publish,
                publish_calmly,
                controller_wakeup,
                quiet: (0, 0),
                events,
                entries,
                lease_voter,
                history,
                wants_snapshot: false,
            },
            published,
        )
    }

    /// Another empty replica that publishes to the same readers: for a node outside Raft, which grants no leases.
    #[must_use]
    pub fn beside(&self, lease_voter: LeaseVoter) -> Self {
        Self {
            state: State::default(),
            publish: self.publish.clone(),
            publish_calmly: self.publish_calmly.clone(),
            controller_wakeup: self.controller_wakeup.clone(),
            quiet: (0, 0),
            events: self.events.clone(),
            entries: self.entries.clone(),
            lease_voter,
            history: self.history.clone(),
            wants_snapshot: false,
        }
    }

    /// The state as applied so far.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Applies an encoded proposal.
    ///
    /// # Errors
    /// If it cannot be decoded. The agent must then stop.
    pub fn apply_encoded(&mut self, index: u64, payload: &Bytes) -> Result<Outcome, FatalApply> {
        let proposal = muster_wire::decode_proposal(payload).map_err(|error| FatalApply {
            detail: format!("{error}; install the version of Muster that the other agents run"),
        })?;
        let outcome = self.state.apply(Revision(index), &proposal);
        let is_noted_only = matches!(proposal.command, Command::Observe(_));
        // An observation may end a rollout.
        if is_noted_only && self.state.topology.0 < index {
            self.quiet = (if self.quiet.1 + 1 == index { self.quiet.0 } else { index }, index);
        }
        self.notify_lease_voter(&proposal, outcome.reply.is_ok());
        self.entries.push(index, v1::follow_entry::Content::Proposal(payload.clone()));
        self.publish_events(outcome.events.clone());
        outcome.audit.iter().for_each(|record| self.history.append_audit(record));
        Ok(outcome)
    }

    /// Applies a membership.
    pub fn apply_members(&mut self, index: u64, configs: Vec<BTreeSet<NodeId>>, standbys: BTreeSet<NodeId>) {
        let content = follow_membership(&configs, &standbys);
        let events = self.state.apply_membership(Revision(index), configs, standbys);
        self.lease_voter.applied(self.state.revision, |entry| entry.list(&self.state));
        self.entries.push(index, content);
        self.publish_events(events);
    }

    /// Applies an entry without content.
    pub fn apply_empty(&mut self, index: u64) {
        self.state.apply_blank(Revision(index));
        self.lease_voter.applied(Revision(index), |_| {});
        self.entries.push(index, v1::follow_entry::Content::Blank(true));
    }

    /// Replaces the state.
    pub fn replace(&mut self, state: State) {
        self.history.skip(self.state.revision.0, state.revision.0);
        self.state = state;
        self.lease_voter.snapshot_installed(&self.state);
        self.entries.clear();
        // Entries that the snapshot covers were not applied here, so the history lacks their audit records.
        let mut records: Vec<_> = self.state.audit.records().collect();
        records.sort_by_key(|record| (record.revision, record.sequence));
        records.into_iter().for_each(|record| self.history.append_audit(record));
        self.publish_state();
    }

    /// Publishes the state, unless the published state is newer.
    pub fn publish_state(&mut self) {
        let state = Arc::new(self.state.clone());
        self.publish.send_if_modified(|published| {
            // A worker that became a standby has two replicas for a while: the newer one counts.
            let newer = self.state.revision > published.revision;
            if newer {
                *published = Arc::clone(&state);
            }
            newer
        });
        // Second, so that a host that sees a changed secret here never fetches the previous value from the other channel.
        self.publish_calmly.send_if_modified(|published| {
            let known = published.revision.0;
            let now = state.revision.0;
            if now > known {
                *published = Arc::clone(&state);
            }
            now > known && (self.quiet.0 > known + 1 || self.quiet.1 < now)
        });
        let newest = state.topology.max(state.observed);
        self.controller_wakeup
            .send_if_modified(|notified| std::mem::replace(notified, newest.max(*notified)) < newest);
    }

    fn publish_events(&self, events: Vec<Event>) {
        if events.is_empty() {
            return;
        }
        for (sequence, event) in (0u32..).zip(&events) {
            self.history.append(history_event(sequence, event));
        }
        let events = Arc::new(events);
        // Sending fails only if there are no watchers.
        let _watchers = self.events.send(events);
    }

    /// LEASES.md R2: the lease voter is notified of an entry before any part of the next entry is applied.
    fn notify_lease_voter(&self, proposal: &Proposal, accepted: bool) {
        self.lease_voter.applied(self.state.revision, |entry| {
            if accepted {
                match &proposal.command {
                    Command::VoterUp { voter, boot, .. } => entry.voter_up(*voter, *boot),
                    Command::OpenSession(open) => {
                        if let Some(session) = self.state.session_of(open.node) {
                            entry.opened(session);
                        }
                    }
                    Command::CloseSession(close) => entry.closed(close.session),
                    Command::Fenced { session, .. } => entry.closed(*session),
                    Command::Reopen { session, to } => entry.reopened(*session, *to),
                    Command::DescribeNode { .. } | Command::Bootstrap(_) => entry.list(&self.state),
                    Command::Lease(_) | Command::CorrectClock { .. } => entry.terms(&self.state),
                    Command::Fence(FenceCommand::Finish { attempt, .. }) => {
                        let record =
                            self.state.fencing.history.last().filter(|last| last.attempt.id == *attempt);
                        let closed = record
                            .filter(|record| record.closed_session)
                            .and_then(|record| record.attempt.session);
                        closed.into_iter().for_each(|session| entry.closed(session));
                    }
                    _ => {}
                }
                if matches!(
                    proposal.command,
                    Command::CloseSession(_)
                        | Command::Fenced { .. }
                        | Command::Drill(_)
                        | Command::Fence(_)
                        | Command::Restore(_)
                        | Command::RemoveNode { .. }
                ) {
                    entry.drill_and_holds(&self.state);
                }
            }
        });
    }
}

fn history_event(sequence: u32, event: &Event) -> history::Event {
    history::Event {
        revision: event.revision.0,
        sequence,
        time_ms: event.time.0,
        kind: event.kind.as_str().to_owned(),
        node: event.node.as_ref().map(ToString::to_string),
        service: event.service.as_ref().map(ToString::to_string),
        detail: serde_json::json!({
            "instance": event.instance.as_ref().map(ToString::to_string),
            "message": event.message,
            "fields": event.fields.iter().cloned().collect::<std::collections::BTreeMap<_, _>>(),
        }),
    }
}

fn follow_membership(configs: &[BTreeSet<NodeId>], standbys: &BTreeSet<NodeId>) -> v1::follow_entry::Content {
    let set = |nodes: &BTreeSet<NodeId>| v1::VoterSet { nodes: nodes.iter().map(|n| n.0).collect() };
    v1::follow_entry::Content::Membership(v1::FollowMembership {
        configs: configs.iter().map(set).collect(),
        standbys: standbys.iter().map(|n| n.0).collect(),
    })
}

impl Replica for NodeReplica {
    fn apply(&mut self, at: Position, payload: Bytes) -> Result<Option<Reply>, FatalApply> {
        let level = self.state.cluster.is_some().then_some(self.state.features);
        let outcome = self.apply_encoded(at.index, &payload)?;
        // An older release could not read the snapshot, and a further raise follows.
        let is_raised = level.is_some_and(|level| level < self.state.features);
        self.wants_snapshot |= is_raised && !self.state.awaits_raise();
        Ok(Some(Arc::new(outcome.reply)))
    }

    fn take_snapshot_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_snapshot)
    }

    fn apply_membership(&mut self, membership: &MembershipView) {
        let index = membership.at.map_or(0, |at| at.index);
        let (configs, standbys) = members(membership);
        self.apply_members(index, configs, standbys);
    }

    fn apply_blank(&mut self, at: Position) {
        self.apply_empty(at.index);
    }

    fn publish(&mut self) {
        self.publish_state();
    }

    fn freeze(&self) -> Box<dyn Frozen> {
        self.history.checkpoint(self.state.revision.0);
        Box::new(FrozenState(self.state.clone()))
    }

    fn install(
        &mut self,
        _at: Position,
        _membership: &MembershipView,
        records: &mut RecordReader,
    ) -> Result<(), SnapshotError> {
        let mut reader = StateReader::new();
        while let Some(bytes) = records.next()? {
            let record = v1::StateRecord::decode(bytes).map_err(|e| unusable(&e))?;
            reader.push(record).map_err(|e| unusable(&e))?;
        }
        let state = reader.finish().map_err(|e| unusable(&e))?;
        self.replace(state);
        Ok(())
    }
}

fn members(view: &MembershipView) -> (Vec<BTreeSet<NodeId>>, BTreeSet<NodeId>) {
    let configs: Vec<BTreeSet<NodeId>> =
        view.configs.iter().map(|set| set.iter().map(|id| NodeId(*id)).collect()).collect();
    let standbys = view
        .peers
        .keys()
        .map(|id| NodeId(*id))
        .filter(|id| !configs.iter().any(|c| c.contains(id)))
        .collect();
    (configs, standbys)
}

fn unusable(error: &dyn std::fmt::Display) -> SnapshotError {
    SnapshotError::Record { detail: error.to_string() }
}

struct FrozenState(State);

impl Frozen for FrozenState {
    fn write(self: Box<Self>, records: &mut RecordWriter) -> Result<(), SnapshotError> {
        // Raft snapshots include the session keys, because they stay among Raft members, all of which may become voters.
        muster_wire::write_state(&self.0, SessionKeys::Include, |record| {
            records.record(&record.encode_to_vec())
        })
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::{BootId, ClusterId, Incarnation, RequestId, ServiceName};
    use muster_core::lease::voter::VoterIdentity;
    use muster_core::time::Timestamp;

    use super::*;

    #[test]
    fn structural_changes_is_current_but_does_not_wake_for_observations() {
        let identity = VoterIdentity {
            cluster: ClusterId(1),
            incarnation: Incarnation(1),
            node: NodeId(1),
            boot: BootId(1),
        };
        let (mut replica, Published { mut structural_changes, .. }) =
            NodeReplica::new(LeaseVoter::new(identity), History::nowhere());
        let service = ServiceName::new("web").unwrap();
        let command = Command::Observe(muster_core::command::Observation {
            slot: muster_core::id::SlotId { service, index: 0 },
            node: NodeId(1),
            generation: muster_core::id::Generation(1),
            state: muster_core::state::slot::InstanceState::Running,
            restarts: 0,
            message: None,
            restarted_for: None,
            updated: Revision(0),
        });
        let proposal =
            Proposal { stamp: Timestamp(0), request: RequestId::default(), actor: "".into(), command };
        for batch in ["-", "a", "aa", "-a", "a-", "a-a", "a", ""] {
            for entry in batch.chars() {
                let index = replica.state().revision.0 + 1;
                match entry {
                    'a' => {
                        drop(replica.apply_encoded(index, &muster_wire::encode_proposal(&proposal)).unwrap())
                    }
                    _ => replica.apply_empty(index),
                }
            }
            replica.publish_state();
            assert_eq!(structural_changes.has_changed().unwrap(), batch.contains('-'), "{batch}");
            assert_eq!(structural_changes.borrow_and_update().revision, replica.state().revision);
        }
    }
}
