//! Carries out one attempt and records its result.

use std::sync::Arc;
use std::time::Duration;

use muster_api::handles::Handles;
use muster_base::{catch_up, clock};
use muster_core::command::{Command, Proposal};
use muster_core::control_plane::successor;
use muster_core::id::{NodeId, RequestId};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::fence::{
    DeviceKind, FenceAttempt, FenceCommand, FencePurpose, FenceResult, MAX_FENCE_MESSAGE_BYTES,
};
use muster_core::state::node::LostCause;
use muster_core::time::Timestamp;
use tokio::time::sleep;

use super::RETRY_PAUSE;
use super::agent::{self, Position};
use super::evidence::{self, Observation};

/// How often a proposal or a transfer of the leadership is tried.
const MAX_TRIES: usize = 10;
/// How long the local state may take to show an applied proposal.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a proposal had no effect.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotApplied {
    #[error(transparent)]
    Refused(Refusal),
    #[error("the log does not accept entries")]
    Unavailable,
}

/// Why an attempt did not succeed.
enum Failure {
    Failed(String),
    Refuted(&'static str),
}

impl From<&str> for Failure {
    fn from(message: &str) -> Self {
        Self::Failed(message.to_owned())
    }
}

/// Proposes on this leader only, and waits until the local state shows the entry.
pub(super) async fn propose(handles: &Handles, command: FenceCommand) -> Result<(), NotApplied> {
    let command = Command::Fence(command);
    let proposal =
        Proposal { stamp: Timestamp(0), request: RequestId::default(), actor: "muster".into(), command };
    let encoded = muster_wire::encode_proposal(&proposal);

    for _ in 0..MAX_TRIES {
        match handles.proposer.propose_here(&encoded).await {
            Ok(Ok(reply)) => {
                let mut states = handles.published.state.clone();
                let published = catch_up::state_at(&mut states, PUBLISH_TIMEOUT, reply.revision).await;
                return published.map(drop).map_err(|_| NotApplied::Unavailable);
            }
            Ok(Err(refusal)) => return Err(NotApplied::Refused(refusal)),
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
    Err(NotApplied::Unavailable)
}

/// Carries out an attempt until it is finished or replaced. If it still stands afterwards, the caller starts it again.
pub(super) async fn carry_out(handles: Handles, node: NodeId, attempt: FenceAttempt, is_inherited: bool) {
    let job = Job { handles, node, attempt };
    let mut states = job.handles.published.state.clone();
    tokio::select! {
        () = async { drop(states.wait_for(|state| !job.is_current(state)).await) } => {}
        () = job.run(is_inherited) => {}
    }
}

struct Job {
    handles: Handles,
    node: NodeId,
    attempt: FenceAttempt,
}

impl Job {
    fn state(&self) -> Arc<State> {
        self.handles.published.state.borrow().clone()
    }

    fn is_current(&self, state: &State) -> bool {
        state.fencing.attempts.get(&self.node).is_some_and(|attempt| attempt.id == self.attempt.id)
    }

    async fn run(&self, is_inherited: bool) {
        // A deposed leader must not switch anything.
        if self.handles.raft.read_barrier().await.is_err() || !self.is_current(&self.state()) {
            sleep(RETRY_PAUSE).await;
            return;
        }

        let outcome = match self.attempt.purpose {
            // It covers the sessions that were closed when the administrator gave it, so it must not begin again later.
            FencePurpose::Confirm if self.attempt.session.is_none() => self.confirm_closed_sessions().await,
            _ if is_inherited => match self.replace().await {
                Err(NotApplied::Refused(refusal)) => Err(Failure::Failed(format!(
                    "the leader changed, and the attempt cannot be repeated: {refusal}"
                ))),
                Ok(()) | Err(NotApplied::Unavailable) => return,
            },
            FencePurpose::Confirm => self.verify_off().await,
            FencePurpose::Unfence => self.switch(Position::On).await,
            FencePurpose::Automatic | FencePurpose::Operator | FencePurpose::Test => self.fence().await,
        };

        self.finish(outcome).await;
    }

    /// Begins the attempt of an earlier leader again, which voids any result that is still on its way.
    async fn replace(&self) -> Result<(), NotApplied> {
        let session = self.state().session_of(self.node).map(|session| session.id);
        let FenceAttempt { id, purpose, device, .. } = self.attempt.clone();
        let command = FenceCommand::Begin { node: self.node, session, purpose, device, replaces: Some(id) };
        propose(&self.handles, command).await
    }

    async fn finish(&self, outcome: Result<(), Failure>) {
        let (result, mut message) = match outcome {
            Ok(()) => (FenceResult::Succeeded, String::new()),
            Err(Failure::Failed(message)) => (FenceResult::Failed, message),
            Err(Failure::Refuted(message)) => (FenceResult::Refuted, message.to_owned()),
        };
        while message.len() > MAX_FENCE_MESSAGE_BYTES {
            message.pop();
        }

        let lease_age =
            self.attempt.session.and_then(|session| self.handles.healths.borrow().get(&session)?.lease_age);
        let last_heartbeat = lease_age.map(|age| clock::wall_now().minus(age));

        let command = FenceCommand::Finish {
            node: self.node,
            attempt: self.attempt.id,
            result,
            message,
            last_heartbeat,
        };
        if let Err(error) = propose(&self.handles, command).await {
            tracing::warn!(node = %self.node, %error, "the result of a fence was not recorded");
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Steps 2 and 3 of R20.
    async fn fence(&self) -> Result<(), Failure> {
        let state = self.state();
        let device = self.attempt.device.as_ref().and_then(|name| state.fencing.devices.get(name));
        let cuts_power = device.is_some_and(|device| device.config.kind == DeviceKind::Power);

        if self.node == self.handles.me {
            return Err(self.transfer_leadership().await);
        }
        if !cuts_power {
            // R21: a storage fence closes no session, so it needs no evidence that the host has stopped.
            return self.switch(Position::Off).await;
        }

        let is_test = self.attempt.purpose == FencePurpose::Test;
        if is_test && !self.sends_heartbeats().await {
            return Err("the host sent no heartbeats before the test, so the test would prove nothing".into());
        }

        self.check_quorum().await?;
        self.switch(Position::Off).await?;
        self.verify_off().await?;

        let lost = self.state().nodes.get(&self.node).and_then(|node| node.lost);
        if is_test && lost.is_some_and(|lost| lost.cause != LostCause::Silent) {
            return Err(
                "the host's guard ended its session itself, so the device did not cut the power at once; \
                        configure a hard power-off instead of a shutdown"
                    .into(),
            );
        }
        Ok(())
    }

    /// A leader that was just elected may not have heard from every voter yet, so this is tried more than once.
    async fn check_quorum(&self) -> Result<(), Failure> {
        for _ in 0..MAX_TRIES {
            let state = self.state();
            let up = self.handles.raft.status().up();
            let now = self.handles.proposer.now(&state);
            if state.has_quorum_after_fence(self.node, &up, now) {
                return Ok(());
            }
            sleep(RETRY_PAUSE).await;
        }
        Err("the host was not switched off, because the cluster would lose its quorum".into())
    }

    /// A host never fences itself. A successful transfer cancels this job, so it returns only a failure.
    async fn transfer_leadership(&self) -> Failure {
        for _ in 0..MAX_TRIES {
            if let Some(to) = successor(&self.state(), &self.handles.raft.successors()) {
                tracing::info!(%to, "this node is to be fenced: transferring the leadership");
                if let Err(error) = self.handles.raft.transfer_leader(to.0).await {
                    tracing::warn!(%error, "the leadership transfer failed");
                }
            }
            sleep(RETRY_PAUSE).await;
        }
        "the node leads the cluster and cannot fence itself, and no other voter took over".into()
    }

    async fn sends_heartbeats(&self) -> bool {
        let Some(session) = self.attempt.session else { return false };
        evidence::listen(&self.handles, session).await == Observation::Heartbeat
    }

    async fn switch(&self, position: Position) -> Result<(), Failure> {
        let state = self.state();
        let device = self.attempt.device.as_ref().and_then(|name| state.fencing.devices.get(name));
        // The attempt applies only to the configuration with which it began.
        let device = device.filter(|device| device.revision < self.attempt.id);
        let device = device.ok_or("the device was changed or removed during the attempt")?;
        let name = state.node_name(self.node).ok_or("the node was removed")?;

        tracing::info!(node = %name, device = device.config.name, ?position, "running the fence agent");
        let switched = agent::switch(&state, &self.handles.keyring, &device.config, &name, position).await;
        switched.map_err(Failure::Failed)
    }

    /// With a newer session the host is known to run, and the administrator states that it was reset since the older ones.
    async fn confirm_closed_sessions(&self) -> Result<(), Failure> {
        if self.state().session_of(self.node).is_some() { Ok(()) } else { self.verify_off().await }
    }

    async fn verify_off(&self) -> Result<(), Failure> {
        let observation = if self.attempt.purpose == FencePurpose::Confirm {
            evidence::observe_confirmed(&self.handles, self.node, self.attempt.session).await
        } else {
            evidence::observe(&self.handles, self.node, self.attempt.session).await
        };

        match observation {
            Observation::Silent => Ok(()),
            Observation::Heartbeat => Err(Failure::Refuted("the host still sends heartbeats")),
            Observation::AgentAnswers => Err(Failure::Refuted("the host's agent still answers")),
            Observation::Inconclusive => {
                Err("no majority of the voters could confirm that the host's heartbeats have stopped".into())
            }
        }
    }
}
