//! Registers this agent's own details with the cluster, and retries until the state reflects them.

use std::sync::Arc;
use std::time::Duration;

use muster_core::backoff::Backoff;
use muster_core::command::{
    self, AuthorityKey, Bootstrap, Command, NewAuthority, NodeDescription, TokenGrant,
};
use muster_core::control_plane::successor;
use muster_core::id::{BootId, ClusterId, Incarnation, NodeId, NodeName, RequestId};
use muster_core::lease::voter::VoterIdentity;
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::time::{Timestamp, Timing};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::boots::Boots;
use muster_auth::store::Store;
use muster_base::loopback::{are_loopback, has_remote_peers};
use muster_base::submit::{Submit, SubmitError};
use muster_cluster::lease_voter::LeaseVoter;
use muster_cluster::proposer::{Proposer, SUBMIT_TIMEOUT};
use muster_cluster::raft::{Peer, RaftHandle, Role};
use muster_config::Config;
use muster_config::own::OwnAddresses;
use muster_storage::directory::Identity;
use muster_storage::seed::FirstToken;

/// The initial delay between two submissions; it doubles while they have no effect.
const PAUSE: Duration = Duration::from_millis(100);
/// The maximum delay.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// How long a leader that stops waits for a successor.
const HAND_OVER_LIMIT: Duration = Duration::from_millis(400);

/// LEASES.md R8: a voter or standby commits the `VoterUp` of each boot before it acks or promises anything.
pub(super) async fn announce_voter(
    voter: LeaseVoter,
    boots: Boots,
    state: watch::Receiver<Arc<State>>,
    proposer: Proposer,
    stop: CancellationToken,
) {
    let mut standing = voter.standing();
    loop {
        let VoterIdentity { node, boot, .. } = voter.identity();
        let wanted = |state: &State| {
            let replaces = state.nodes.get(&node)?.boot;
            let is_due = state.is_in_raft(node) && boot != BootId(0) && replaces != Some(boot);
            (is_due && boots.note(boot) && !boots.has_twin(state)).then_some(Command::VoterUp {
                voter: node,
                boot,
                replaces,
            })
        };
        tokio::select! {
            () = submit_until_applied(wanted, state.clone(), proposer.clone(), stop.clone()) => return,
            _ = standing.wait_for(|standing| standing.boot != boot) => {}
        }
    }
}

/// The details of a host that are registered with the cluster.
#[derive(Clone)]
pub(super) struct Host {
    pub(super) addresses: OwnAddresses,
    /// All other details.
    pub(super) description: NodeDescription,
}

impl Host {
    fn at(&self, addresses: Vec<String>) -> NodeDescription {
        NodeDescription { addresses, ..self.description.clone() }
    }

    /// Registers the description whenever the state differs from it.
    pub(super) async fn describe(
        self,
        me: NodeId,
        state: watch::Receiver<Arc<State>>,
        proposer: Proposer,
        stop: CancellationToken,
    ) {
        let mut is_warned = false;
        while !stop.is_cancelled() {
            let addresses = tokio::select! {
                () = stop.cancelled() => return,
                addresses = self.addresses.known() => addresses,
            };
            let description = self.at(addresses.clone());
            if are_loopback(&addresses) && !is_warned && has_remote_peers(&state.borrow(), me) {
                tracing::warn!(
                    ?addresses,
                    "other hosts cannot reach this agent at these addresses: correct [node] listen and restart the agent"
                );
                is_warned = true;
            }
            let submitting = submit_until_applied(
                |state| description_update(state, me, &description),
                state.clone(),
                proposer.clone(),
                stop.clone(),
            );
            tokio::select! {
                () = submitting => return,
                () = self.addresses.changed(&addresses) => tracing::info!("this host's addresses have changed"),
            }
        }
    }
}

/// Returns the command that updates this node's description, if the state differs. Loopback addresses are not published to other
/// hosts, which would connect to themselves.
fn description_update(state: &State, me: NodeId, description: &NodeDescription) -> Option<Command> {
    let known = &state.nodes.get(&me)?.description;
    let mut description = description.clone();
    if are_loopback(&description.addresses) && has_remote_peers(state, me) {
        description.addresses.clone_from(&known.addresses);
    }

    (*known != description).then_some(Command::DescribeNode { node: me, description })
}

/// Warns about configured timing values that have no effect, as soon as the cluster's timing is known.
pub(super) async fn compare_timing(
    config: Config,
    mut state: watch::Receiver<Arc<State>>,
    stop: CancellationToken,
) {
    let known = state.wait_for(|state| state.cluster.is_some());
    let timing = tokio::select! {
        () = stop.cancelled() => None,
        known = known => known.ok().and_then(|state| Some(state.cluster.as_ref()?.timing)),
    };
    if let Some(warning) = timing.and_then(|timing| config.timing_mismatch(&timing)) {
        tracing::warn!("{warning}");
    }
}

/// Submits the command that `wanted` derives from the latest state, until it returns `None`. If the cluster has responded and the
/// same command is still needed, as on a node whose copy of the state lags, the delay grows, because each submission may add a
/// log entry.
async fn submit_until_applied(
    wanted: impl Fn(&State) -> Option<Command>,
    mut state: watch::Receiver<Arc<State>>,
    submit: impl Submit,
    stop: CancellationToken,
) {
    let mut answered = None;
    let mut pause = PAUSE;
    loop {
        let command = wanted(&state.borrow_and_update());
        let is_repeated = command.is_some() && command == answered;
        pause = if is_repeated { Backoff::new(PAUSE, LONGEST_PAUSE).after(pause) } else { PAUSE };

        let round = async {
            let Some(pending) = &command else { return state.changed().await.is_err() };
            let outcome = submit.submit(pending.clone()).await;
            if let Err(error) = &outcome {
                tracing::debug!(%error, "cannot update this node's registration yet");
            }
            answered = match outcome {
                Err(SubmitError::Unavailable(_)) => None,
                Ok(_) | Err(SubmitError::Refused(_)) => command.clone(),
            };

            // The response may arrive before the entry is applied on this node.
            let applied = state.wait_for(|state| wanted(state) != command);
            tokio::time::timeout(pause, applied).await.is_ok_and(|seen| seen.is_err())
        };
        tokio::select! {
            () = stop.cancelled() => return,
            is_over = round => if is_over { return },
        }
    }
}

/// A stopping leader transfers the leadership first, so that writes continue without waiting for an election.
pub(super) async fn hand_over(raft: &RaftHandle, state: &State) {
    let ready = raft.answering(HAND_OVER_LIMIT, |ready| successor(state, ready).is_some()).await;
    // A draining node transfers it again at once, but is better than an election if there is no other candidate.
    let best = successor(state, &ready).map(|node| node.0);
    let Some(to) = best.or(ready.first().copied()) else { return };
    let mut leadership = raft.leadership();
    if let Err(error) = raft.transfer_leader(to).await {
        tracing::debug!(%error, "the leadership transfer failed");
        return;
    }
    let handed = async { while leadership.changed().await.is_some_and(|now| now.role == Role::Leader) {} };
    if tokio::time::timeout(HAND_OVER_LIMIT, handed).await.is_err() {
        tracing::debug!("no other voter took over the leadership in time");
    }
}

/// The work that `muster init` left for the first start.
pub(super) struct Bootstrapping {
    pub(super) identity: Identity,
    pub(super) cluster: ClusterId,
    pub(super) timing: Timing,
    pub(super) host: Host,
    pub(super) token: FirstToken,
    pub(super) store: Store,
}

/// Creates the cluster, at the first start after `muster init` or at a later one if that was interrupted.
pub(super) async fn bootstrap(
    setup: Bootstrapping,
    raft: RaftHandle,
    proposer: Proposer,
    state: watch::Receiver<Arc<State>>,
    stop: CancellationToken,
) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = create_cluster(setup, raft, proposer, state) => {}
    }
}

async fn create_cluster(
    setup: Bootstrapping,
    raft: RaftHandle,
    proposer: Proposer,
    state: watch::Receiver<Arc<State>>,
) {
    let description = setup.host.at(setup.host.addresses.known().await);

    if raft.status().peers.is_empty() {
        let peer = Peer { name: setup.identity.node_name.clone(), addresses: description.addresses.clone() };
        if let Err(error) = raft.initialize_single(peer).await {
            tracing::error!(%error, "cannot initialize the cluster");
            return;
        }
    }
    let Ok(node_name) = NodeName::new(&setup.identity.node_name) else {
        tracing::error!(name = setup.identity.node_name, "identity.json contains an invalid name");
        return;
    };
    let bootstrap = Command::Bootstrap(Bootstrap {
        cluster: setup.cluster,
        name: setup.identity.cluster_name.clone(),
        incarnation: Incarnation(setup.identity.incarnation),
        timing: setup.timing,
        node: description,
        node_name,
    });
    if !done(&proposer, bootstrap).await {
        return;
    }
    if !hand_over_authority(&setup.store, &proposer, state).await {
        return;
    }
    let Some(hash) = hash_from_hex(&setup.token.hash) else {
        tracing::error!("seed.json contains an invalid token hash: create another token");
        return;
    };
    let grant = TokenGrant {
        id: setup.token.id,
        hash,
        role: command::Role::Auto,
        expires: Timestamp(setup.token.expires_ms),
        uses: setup.token.uses,
    };
    done(&proposer, Command::CreateToken(grant)).await;
}

/// Moves the CA that `muster init` created into the replicated state, and removes its file.
pub(super) async fn hand_over_authority(
    store: &Store,
    proposer: &Proposer,
    mut state: watch::Receiver<Arc<State>>,
) -> bool {
    let authority = match store.authority() {
        Ok(Some(authority)) => authority,
        Ok(None) => return true,
        Err(error) => {
            tracing::error!(%error, "the cluster's CA can't be read: run 'muster init' again with an empty data_dir");
            return false;
        }
    };
    let new = NewAuthority {
        certificate: authority.certificate().der().as_ref().into(),
        introduction: None,
        key: AuthorityKey(authority.key_der().into()),
    };
    // A retry is the same request, which is applied once.
    let request = RequestId { client: u64::from_le_bytes(*b"first CA"), seq: 1 };
    loop {
        match state.wait_for(|state| state.cluster.is_some()).await {
            // An earlier start stored it, and was then interrupted.
            Ok(state) if !state.authorities.is_empty() => break,
            Ok(_) => {}
            Err(_) => return false,
        }
        let command = Command::AddAuthority(new.clone());
        match proposer.submit_for(&"muster".into(), request, command, SUBMIT_TIMEOUT).await {
            Ok(_) => break,
            Err(SubmitError::Refused(refusal)) => {
                tracing::error!(%refusal, "the cluster has no CA");
                return false;
            }
            Err(SubmitError::Unavailable(_)) => tokio::time::sleep(PAUSE).await,
        }
    }
    if let Err(error) = store.forget_authority() {
        tracing::warn!(%error, "cannot remove the file with the CA's key");
    }
    true
}

/// Submits a command until it is applied. A command that an earlier start has applied counts as done.
async fn done(proposer: &Proposer, command: Command) -> bool {
    loop {
        match proposer.submit(command.clone()).await {
            Ok(_) | Err(SubmitError::Refused(Refusal::ClusterExists | Refusal::TokenExists(_))) => {
                return true;
            }
            Err(SubmitError::Refused(refusal)) => {
                tracing::error!(%refusal, "cannot initialize the cluster");
                return false;
            }
            Err(SubmitError::Unavailable(_)) => tokio::time::sleep(PAUSE).await,
        }
    }
}

fn hash_from_hex(digits: &str) -> Option<[u8; 32]> {
    hex::FromHex::from_hex(digits).ok()
}

#[cfg(test)]
mod tests;
