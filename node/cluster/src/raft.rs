//! The replicated log: [`start`] it, then use the [`RaftHandle`].
//!
//! ```text
//! propose ─▶ openraft ─┬▶ log store ──fsync──▶ disk        (muster_storage::log)
//!                      ├▶ network ──gRPC──▶ peers           (raft::network, one stream each)
//!                      └▶ state machine ─▶ Replica::apply   (the application)
//! ```
//!
//! **Architecture invariant:** openraft's types appear only in this module and below it, never in its public
//! signatures.

#[cfg(test)]
mod conformance;
mod contact;
mod error;
mod group_commit;
mod handle;
mod heartbeats;
mod leader_transfer;
mod log_store;
mod membership;
pub mod network;
pub mod offline;
mod preconnect;
mod prevote_tiebreak;
mod read_quorum;
mod replica;
mod rollback;
mod snapshot_trigger;
mod state_machine;
mod status;
mod types;
mod wire;

pub use self::error::{ChangeError, ProposeError, ReadError};
pub use self::handle::{LeadershipWatch, RaftHandle};
pub use self::leader_transfer::TransferError;
pub use self::log_store::VoterGate;
pub use self::network::Group;
pub use self::network::link::Locate;
pub use self::network::server::RaftService;
pub use self::replica::{FatalApply, Frozen, MembershipView, Replica};
pub use self::status::{Leadership, RaftStatus, Role};
pub use self::types::{Applied, Peer, Reply};
pub use muster_storage::Position;
pub use muster_storage::snapshot::{RecordReader, RecordWriter, SnapshotError};

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use muster_core::time::Timing;
use openraft::{Config, SnapshotPolicy};

use self::contact::Contact;
use self::log_store::LogStore;
use self::network::Network;
use self::rollback::Rollback;
use self::snapshot_trigger::SnapshotTrigger;
use self::state_machine::StateMachine;
use muster_auth::dial::Dial;
use muster_base::blocking;
use muster_storage::FileError;
use muster_storage::log::{EntryLog, Log, OpenError};
use muster_storage::seal::SealingKey;
use muster_storage::snapshot::Snapshots;

/// The largest command: a batch holds at least one, and must fit a message between peers.
pub const MAX_COMMAND_BYTES: usize = 4 << 20;
/// The directory of the log, under [`Options::directory`].
pub const LOG_DIRECTORY: &str = "log";
/// The directory of the snapshots, under [`Options::directory`].
const SNAPSHOT_DIRECTORY: &str = "snapshots";
/// The number of entries between two snapshots.
pub const SNAPSHOT_EVERY: u64 = 10_000;
/// A snapshot is also written once this many bytes of commands have been applied since the last one.
pub const SNAPSHOT_BYTES: u64 = 64 << 20;
/// How much log is retained before the newest snapshot, in snapshot intervals. It serves lagging followers, and lets the state be
/// rebuilt from the older snapshot if the newest one is damaged.
const KEEP_SNAPSHOTS: u64 = 2;
/// The log is purged in steps of at least this many entries: a purge costs a sync.
const PURGE_BATCH: u64 = 1_000;
/// The most entries in one message to a peer.
const MAX_PAYLOAD_ENTRIES: u64 = 1_024;
/// How long a snapshot transfer may stall before it is aborted. openraft passes three quarters of this time to the network layer.
const SNAPSHOT_STALL_MS: u64 = 30_000;
/// The pauses between attempts to replicate to an unreachable peer. Services are moved to a peer as soon as its agent is back, and
/// stay down until it has their assignments, so the pause must remain short.
const BACKOFF: &str = "50ms 100ms 100ms 100ms";

/// The parameters of [`start`].
pub struct Options {
    /// This node.
    pub id: u64,
    /// The Raft group that it belongs to.
    pub group: Group,
    /// The cluster's timing.
    pub timing: Timing,
    /// Where log and snapshots are kept.
    pub directory: PathBuf,
    /// Encrypts the snapshots on the disk.
    pub storage_key: Arc<SealingKey>,
    /// Opens connections to peers.
    pub dialer: Arc<dyn Dial>,
    /// Looks up the current addresses of a peer. For a peer that it does not know, the addresses in the membership apply.
    pub locate: Locate,
    /// Notifies the lease voter of membership entries in the log (LEASES.md R2b).
    pub gate: Arc<dyn VoterGate>,
    /// The application, in its initial state.
    pub replica: Box<dyn Replica>,
    /// The number of entries between two snapshots; see [`SNAPSHOT_EVERY`].
    pub snapshot_every: u64,
    /// The number of command bytes between two snapshots; see [`SNAPSHOT_BYTES`].
    pub snapshot_bytes: u64,
}

/// Why Raft could not be started. Nothing has been changed in that case.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log can't be opened.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The state can't be rebuilt from a snapshot.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// A directory can't be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// The entries of the log can't be read.
    #[error("the log cannot be read")]
    Read(#[source] std::io::Error),
    /// The timing is invalid for Raft.
    #[error("invalid timing: {detail}")]
    Timing { detail: String },
    /// The state cannot be restored: the log has a command that this version does not know, or the store is inconsistent.
    #[error("the state cannot be restored: {detail}")]
    Restore { detail: String },
}

/// Opens the stores, restores the state up to the last entry known to be committed, and starts Raft. Peers are served once the
/// returned service is mounted on the agent's server.
///
/// # Errors
/// [`StartError`]; each message names the remedy.
pub async fn start(options: Options) -> Result<(RaftHandle, RaftService), StartError> {
    let directory = options.directory.join(LOG_DIRECTORY);
    let log = file_work(move || Log::open(&directory).map_err(StartError::from)).await?;
    start_on(options, Arc::new(log)).await
}

/// [`start`] on a log that is open already.
///
/// # Errors
/// [`StartError`].
#[must_use]
pub fn start_on(
    options: Options,
    log: Arc<dyn EntryLog>,
) -> BoxFuture<'static, Result<(RaftHandle, RaftService), StartError>> {
    Box::pin(assemble(options, log))
}

async fn assemble(options: Options, log: Arc<dyn EntryLog>) -> Result<(RaftHandle, RaftService), StartError> {
    let config = Arc::new(config(&options)?);
    let rollback = Rollback::new(options.id);
    let stores = open_stores(&options, log, rollback.clone()).await?;
    let network =
        Network::new(options.id, options.group, &options.timing, options.dialer, options.locate, rollback);
    let snapshot_trigger = SnapshotTrigger::new(options.snapshot_bytes);
    let state_machine = StateMachine::new(
        options.replica,
        Arc::clone(&stores.snapshots),
        stores.newest,
        options.directory.clone(),
        snapshot_trigger.clone(),
    );
    let raft = openraft::Raft::new(options.id, config, network.clone(), stores.log_store, state_machine)
        .await
        .map_err(|error| StartError::Restore { detail: error.to_string() })?;
    let contact = Arc::new(Contact::new(&options.timing));
    let snapshots = Arc::clone(&stores.snapshots);
    let rollback = network.rollback.clone();
    let service =
        RaftService::new(&network, raft.clone(), Arc::clone(&contact), snapshots, options.directory.clone());
    let handle = RaftHandle::new(
        raft,
        stores.log,
        contact,
        network,
        &options.timing,
        snapshot_trigger,
        options.directory,
    );
    handle.lead_if_alone().await;
    rollback.set_voters(handle.status().voters);
    rollback.check(options.id, rollback.bound_of(options.id).as_ref());
    Ok((handle, service))
}

struct Stores {
    log: Arc<dyn EntryLog>,
    log_store: LogStore,
    snapshots: Arc<Snapshots>,
    newest: Option<Arc<muster_storage::snapshot::SnapshotFile>>,
}

async fn open_stores(
    options: &Options,
    log: Arc<dyn EntryLog>,
    rollback: Rollback,
) -> Result<Stores, StartError> {
    let directory = options.directory.clone();
    let gate = Arc::clone(&options.gate);
    let group = options.group;
    let key = Arc::clone(&options.storage_key);
    file_work(move || {
        let snapshots = Arc::new(Snapshots::open(&directory.join(SNAPSHOT_DIRECTORY), key)?);
        let purged = log.state().map_err(StartError::Read)?.purged;
        let newest = snapshots.newest_usable(purged)?;
        rollback.load(&directory, group);
        let log_store = LogStore::new(Arc::clone(&log), gate, rollback).map_err(StartError::Read)?;
        Ok(Stores { log, log_store, snapshots, newest })
    })
    .await
}

async fn file_work<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    match blocking::run(work).await {
        Ok(outcome) => outcome,
        Err(panic) => Err(StartError::Restore { detail: panic.to_string() }),
    }
}

fn config(options: &Options) -> Result<Config, StartError> {
    let timing = &options.timing;
    let heartbeat_ms = u64::from(timing.raft_heartbeat_ms);
    let election_min_ms = u64::from(timing.raft_election_min_ms);
    let config = Config {
        cluster_name: format!("{:032x}", options.group.cluster_id),
        heartbeat_interval: heartbeat_ms,
        // A follower that has just responded to an append needs no heartbeat; an idle follower gets all of them. If the election
        // timeout is close to the heartbeat interval, none is skipped, because a skipped one is sent up to half an interval late.
        heartbeat_min_interval: Some(if heartbeat_ms * 7 / 4 < election_min_ms {
            heartbeat_ms / 2
        } else {
            0
        }),
        election_timeout_min: election_min_ms,
        election_timeout_max: u64::from(timing.raft_election_max_ms),
        install_snapshot_timeout: SNAPSHOT_STALL_MS,
        max_payload_entries: MAX_PAYLOAD_ENTRIES,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_every),
        max_in_snapshot_log_to_keep: options.snapshot_every * KEEP_SNAPSHOTS,
        replication_lag_threshold: options.snapshot_every * (KEEP_SNAPSHOTS + 1),
        purge_batch_size: PURGE_BATCH.min(options.snapshot_every),
        // The leader and the followers write to disk in parallel (Ongaro's thesis, section 10.2.1). The leader counts itself only
        // once its own write is durable.
        broadcast_submitted_on_append: Some(true),
        enable_pre_vote: Some(true),
        // A restarted leader would otherwise campaign immediately, without a pre-vote, and could disrupt the election of
        // its successor.
        enable_leader_restore: Some(false),
        // A member whose disk was rolled back receives its lost entries again. Its votes follow R27 meanwhile.
        allow_log_reversion: Some(true),
        backoff: Some(BACKOFF.into()),
        ..Config::default()
    };
    config.validate().map_err(|error| StartError::Timing { detail: error.to_string() })
}
