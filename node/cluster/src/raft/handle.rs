//! The handle through which the rest of the agent uses Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use muster_core::time::Timing;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, LinearizableReadError, RaftError};
use openraft::metrics::RaftServerMetrics;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::MAX_COMMAND_BYTES;
use super::contact::Contact;
use super::error::{ChangeError, ProposeError, ReadError, Refusal, propose_error};
use super::group_commit::GroupCommit;
use super::heartbeats::send_while_leading;
use super::network::Network;
use super::preconnect::Preconnect;
use super::read_quorum::{ReadQuorum, Sent};
use super::rollback::Rollback;
use super::snapshot_trigger::SnapshotTrigger;
use super::state_machine::StateMachine;
use super::status::{Leadership, RaftStatus, Role};
use super::types::{Applied, Peer, TypeConfig, position};
use muster_storage::log::EntryLog;

pub(super) type OpenRaft = openraft::Raft<TypeConfig, StateMachine>;
type ServerMetrics = openraft::type_config::alias::WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// How long a proposal may take; without a quorum it would wait for ever.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one entry of a membership change may take.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before retrying a proposal that a new leader could not accept yet.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// Raft on this node. Cheap to clone.
#[derive(Clone)]
pub struct RaftHandle {
    id: u64,
    pub(super) raft: OpenRaft,
    proposals: GroupCommit,
    log: Arc<dyn EntryLog>,
    contact: Arc<Contact>,
    read_quorum: ReadQuorum,
    rollback: Rollback,
    pub(super) election_max: Duration,
    pub(super) heartbeat: Duration,
    /// The task that names successors until one of them is the leader.
    pub(super) hand_over: Arc<Mutex<Option<AbortOnDropHandle<()>>>>,
    /// The end and the duration of the latest [`Self::measure_commit`].
    measured: Arc<Mutex<Option<(Instant, Duration)>>>,
    /// Aborted when the last handle is dropped, because a task must not keep Raft alive.
    _tasks: Arc<[AbortOnDropHandle<()>; 5]>,
}

impl RaftHandle {
    pub(super) fn new(
        raft: OpenRaft,
        log: Arc<dyn EntryLog>,
        contact: Arc<Contact>,
        network: Network,
        timing: &Timing,
        snapshot_trigger: SnapshotTrigger,
        directory: PathBuf,
    ) -> Self {
        let id = network.id;
        let rollback = network.rollback.clone();
        let bounds = tokio::spawn(rollback.clone().keep_saved(directory, network.group));
        let election_max = Duration::from_millis(u64::from(timing.raft_election_max_ms));
        let heartbeat = Duration::from_millis(u64::from(timing.raft_heartbeat_ms));
        let leadership = LeadershipWatch::of(&raft);
        let heartbeats =
            tokio::spawn(send_while_leading(raft.clone(), leadership, heartbeat, rollback.clone()));
        let snapshots = tokio::spawn(snapshot_trigger.keep_small(raft.clone()));
        let (proposals, group_commit) = GroupCommit::new(raft.clone());
        let read_quorum = network.read_quorum.clone();
        let preconnect = Preconnect::new(id, network, Arc::clone(&contact), timing);
        let preconnect = tokio::spawn(preconnect.run(raft.clone(), LeadershipWatch::of(&raft)));
        let tasks = [heartbeats, snapshots, preconnect, bounds, tokio::spawn(group_commit)];
        let tasks = Arc::new(tasks.map(AbortOnDropHandle::new));
        Self {
            id,
            raft,
            proposals,
            log,
            contact,
            read_quorum,
            rollback,
            election_max,
            heartbeat,
            hand_over: Arc::default(),
            measured: Arc::default(),
            _tasks: tasks,
        }
    }

    /// This node.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Replicates an encoded command and applies it; returns once it is applied on this node, which must be
    /// the leader.
    ///
    /// # Errors
    /// [`ProposeError`]; after `Retry` and `TimedOut` the command may still be applied.
    pub async fn propose(&self, command: Bytes) -> Result<Applied, ProposeError> {
        if command.len() > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge { bytes: command.len() });
        }
        let attempts = async {
            // A new leader accepts no proposals until a quorum has responded once, so wait briefly.
            let give_up = Instant::now() + self.election_max;
            loop {
                match self.proposals.write(command.clone()).await {
                    Ok(applied) => return Ok(applied),
                    Err(error) => match propose_error(error) {
                        // Refused before it was appended, so that repeating it can't apply it twice.
                        Refusal::NotYet if Instant::now() < give_up => tokio::time::sleep(RETRY_PAUSE).await,
                        Refusal::NotYet => return Err(ProposeError::Retry),
                        Refusal::Other(error) => return Err(error),
                    },
                }
            }
        };
        tokio::time::timeout(PROPOSE_TIMEOUT, attempts).await.unwrap_or(Err(ProposeError::TimedOut))
    }

    /// Commits an empty entry, and waits until a majority of `next_voters` has stored it too. Returns the time that this took or
    /// after which it was given up.
    pub async fn measure_commit(&self, next_voters: &BTreeSet<u64>) -> Duration {
        let begin = Instant::now();
        let commit = async {
            // If this write is refused, the change that follows is refused too.
            let written = Some(self.raft.write_blank().await.ok()?.log_id);
            let is_stored = |metrics: &openraft::RaftMetrics<TypeConfig>| {
                let Some(matched) = &metrics.replication else { return true };
                let count =
                    next_voters.iter().filter(|id| matched.get(id).is_some_and(|at| *at >= written)).count();
                next_voters.is_empty() || 2 * count > next_voters.len()
            };
            self.raft.wait(None).metrics(is_stored, "the next voters have the entry").await.ok()
        };
        drop(tokio::time::timeout(PROPOSE_TIMEOUT, commit).await);
        let time = begin.elapsed();
        *self.measured.lock().unwrap_or_else(PoisonError::into_inner) = Some((begin + time, time));
        time
    }

    /// The result of a recent [`Self::measure_commit`].
    #[must_use]
    pub fn commit_time(&self) -> Option<Duration> {
        let (end, time) = (*self.measured.lock().unwrap_or_else(PoisonError::into_inner))?;
        (end.elapsed() < 2 * PROPOSE_TIMEOUT).then_some(time)
    }

    /// Returns once this node's state includes everything that was acknowledged anywhere before the call. It confirms the
    /// leadership with a quorum (ReadIndex), and never relies on a clock.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn read_barrier(&self) -> Result<(), ReadError> {
        let at = Instant::now();
        // The loop terminates: each round needs new responses, and only a finite number of them belong to earlier requests.
        loop {
            let since = Sent { term: self.read_index().await?, at };
            let membership = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
            if self.read_quorum.is_confirmed(self.id, membership.membership().get_joint_config(), since) {
                return Ok(());
            }
        }
    }

    /// Runs one ReadIndex round of openraft, and returns the term in which this node is the leader.
    async fn read_index(&self) -> Result<u64, ReadError> {
        match self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(read) => Ok(position(read.log_id()).term),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(ReadError::NotLeader { leader: to.leader_id })
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(ReadError::NoQuorum),
            Err(RaftError::Fatal(fatal)) => Err(ReadError::Fatal { reason: fatal.to_string() }),
        }
    }

    /// Creates a new cluster with this node as its only voter, and returns once it is the leader.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] when this node belongs to a cluster already.
    pub async fn initialize_single(&self, peer: Peer) -> Result<(), ChangeError> {
        let members = BTreeMap::from([(self.id, peer)]);
        match self.raft.initialize(members).await {
            Ok(()) => self.leads().await,
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                Err(ChangeError::Refused { detail: "this node already belongs to a cluster".into() })
            }
            Err(RaftError::APIError(error)) => Err(ChangeError::Refused { detail: error.to_string() }),
            Err(RaftError::Fatal(fatal)) => Err(ProposeError::Fatal { reason: fatal.to_string() }.into()),
        }
    }

    async fn leads(&self) -> Result<(), ChangeError> {
        let mut leadership = self.leadership();
        let leads = async {
            while leadership.now().role != Role::Leader {
                if leadership.changed().await.is_none() {
                    let reason = self.stopped().await;
                    return Err(ProposeError::Fatal { reason }.into());
                }
            }
            // Members can be added only after the first entries are applied.
            self.read_barrier().await.map_err(|error| ChangeError::Busy { detail: error.to_string() })
        };
        tokio::time::timeout(CHANGE_TIMEOUT, leads).await.unwrap_or(Err(ProposeError::TimedOut.into()))
    }

    /// The longest election timeout in use. It is fixed when the agent starts.
    #[must_use]
    pub fn election_max_ms(&self) -> u32 {
        u32::try_from(self.election_max.as_millis()).unwrap_or(u32::MAX)
    }

    /// The heartbeat interval that this agent was started with, in milliseconds.
    #[must_use]
    pub fn heartbeat_ms(&self) -> u32 {
        u32::try_from(self.heartbeat.as_millis()).unwrap_or(u32::MAX)
    }

    /// Waits until this node has applied everything that it may have exposed before its restart. Until then, its local state may
    /// be older than responses that it has already sent.
    pub async fn recovered(&self) {
        // An error means that Raft has stopped, which `stopped` reports.
        drop(self.raft.wait_for_recovery(None).await);
    }

    /// The state of Raft right now.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut status = RaftStatus::of(&metrics, self.log.torn_tail_bytes(), self.log.disk_bytes());
        if !self.contact.confirms(&status) {
            status.leader = None;
        }
        status
    }

    /// While this node recovers from a rollback of its disk (LEASES.md R27): the voters that it has not heard from.
    #[must_use]
    pub fn awaited_after_rollback(&self) -> Option<BTreeSet<u64>> {
        self.rollback.awaited()
    }

    /// The term of the last log entry, or zero if the log is empty.
    #[must_use]
    pub fn last_log_term(&self) -> u64 {
        self.raft.data_metrics().borrow_watched().last_log.as_ref().map_or(0, |last| position(last).term)
    }

    /// The last leader that this node knew of, which may be gone. Unlike [`Self::status`], it copies nothing and does not lock
    /// the log, so every write can call it.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.raft.server_metrics().borrow_watched().current_leader
    }

    /// Whether the leader has recently sent a message, and therefore knows this node's address.
    #[must_use]
    pub fn has_leader_contact(&self) -> bool {
        self.contact.is_fresh()
    }

    /// The time since a leader last contacted this node; on the leader, since a quorum last responded. `None` if that has not
    /// happened yet.
    #[must_use]
    pub fn since_leader_contact(&self) -> Option<Duration> {
        self.contact.age(&self.status())
    }

    /// Watches the leadership. It wakes only on a change, not on each heartbeat. Unlike [`Self::status`], it therefore names the
    /// last known leader even after contact is lost.
    #[must_use]
    pub fn leadership(&self) -> LeadershipWatch {
        LeadershipWatch::of(&self.raft)
    }

    /// Waits until Raft stops, and returns the reason. The agent must then exit, if it is not doing so already: after a write
    /// error, this node must neither vote nor continue without its log.
    pub async fn stopped(&self) -> String {
        let mut metrics = self.raft.server_metrics();
        while metrics.changed().await.is_ok() {}
        let reason = self.status().stopped;
        reason.unwrap_or_else(|| "it was shut down".into())
    }

    /// Stops Raft, syncs the log and closes it.
    pub async fn shutdown(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::error!(%error, "Raft did not stop cleanly");
        }
        let log = Arc::clone(&self.log);
        if let Err(error) = muster_base::blocking::run(move || log.close()).await {
            tracing::error!(%error, "the log did not close cleanly");
        }
    }

    /// The only voter of a cluster needs no other votes, so it need not wait for its election timeout. openraft starts that
    /// election itself unless this node last voted for another node.
    pub(super) async fn lead_if_alone(&self) {
        let voted_for = self.raft.with_raft_state(|state| state.vote_ref().leader_id().voted_for).await;
        let would_wait = voted_for.is_ok_and(|node| node != self.id);
        if would_wait && self.status().is_only_voter() && self.raft.trigger().elect(false).await.is_err() {
            tracing::debug!("Raft stopped while it was starting");
        }
    }
}

/// Watches the leadership.
pub struct LeadershipWatch {
    metrics: ServerMetrics,
    /// The metrics at the last reported change, without the time of the last contact with the leader.
    reported: Option<RaftServerMetrics<TypeConfig>>,
}

impl LeadershipWatch {
    fn of(raft: &OpenRaft) -> Self {
        Self { metrics: raft.server_metrics(), reported: None }
    }

    /// The current leadership, as known to this node.
    #[must_use]
    pub fn now(&self) -> Leadership {
        let metrics = self.metrics.borrow_watched();
        Leadership {
            term: metrics.vote.leader_id().term,
            leader: metrics.current_leader,
            role: Role::of(metrics.state),
        }
    }

    /// Waits for the next change of term, leader, role or members; none when Raft has stopped.
    pub async fn changed(&mut self) -> Option<Leadership> {
        loop {
            self.metrics.changed().await.ok()?;
            let mut metrics = self.metrics.borrow_watched().clone();
            // Every append changes this field on a follower.
            metrics.last_leader_contact = None;
            if self.reported.as_ref() != Some(&metrics) {
                self.reported = Some(metrics);
                return Some(self.now());
            }
        }
    }
}
