//! Keeps a session open for this node: the guard creates the key, the cluster opens the session, and the guard receives
//! the grant (LEASES.md R11). Each step is derived from the replicated state and the guard's view, so the agent can
//! resume after a restart at any point.
//!
//! ```text
//!   guard has none, or its last one ended,      state: open, this guard's boot,
//!   state: none open                            not held yet
//!   ──▶ PrepareSession ──▶ OpenSession (log) ──▶ OpenSession (grant) ──▶ guard heartbeats
//! ```

use std::sync::Arc;
use std::time::Duration;

use muster_core::backoff::Backoff;
use muster_core::command::{Command, OpenSession, SessionKey};
use muster_core::id::{BootId, NodeId, Revision, SessionId};
use muster_core::lease::{Grant, SessionIdentity};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::pause::LeaseCommand;
use muster_core::state::session::{Contact, Session};
use muster_guard::key::SessionKey as GuardKey;
use muster_guard::protocol::{LeasePhase, Prepared, Reply, Request, SessionGrant};
use tokio::sync::watch;

use super::guard_lock::GuardLock;
use super::view::GuardView;
use crate::guard_link::{GuardError, GuardLink};
use muster_base::catch_up::{Behind, state_at};
use muster_base::submit::{Submit, SubmitError};

const GUARD_TIME: Duration = Duration::from_secs(5);
/// How long to wait for the local state to reach the revision that the leader has applied. It doubles after each timeout, because
/// the request is then repeated, and may add an entry to the log.
const CATCH_UP_TIME: Duration = Duration::from_secs(5);
const LONGEST_CATCH_UP_TIME: Duration = Duration::from_secs(160);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// After one session that never obtained a lease, the next is requested immediately; after several, with exponential backoff.
const IN_VAIN_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_IN_VAIN_PAUSE: Duration = Duration::from_secs(30);

/// The next action for the session.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Do nothing until the state or the guard's view changes.
    Rest,
    /// Ask the cluster for a session.
    Open,
    /// Hand the open session to the guard.
    Grant(Box<SessionGrant>),
    /// Make the guard give up a suspended session that the cluster has closed (R29).
    Close(SessionId),
    /// Report that the overdue session belongs to another guard (R26).
    NoteRestart { session: SessionId, holder: BootId, is_noted: bool },
}

fn next_step(state: &State, node: NodeId, view: &GuardView) -> Step {
    let Some(boot) = view.boot else { return Step::Rest };

    // The guard's probes may not reach the voters, and its frozen tasks would then remain until the limit.
    if let Some(held) = view.session
        && view.is_suspended()
        && held.0 <= state.revision.0
        && state.session_of(node).is_none_or(|open| open.id != held)
    {
        return Step::Close(held);
    }

    if !state.nodes.contains_key(&node) {
        return Step::Rest;
    }

    let Some(session) = state.session_of(node) else {
        // A session's ID is the revision that opened it, so a higher one shows that this host's state is behind.
        let is_newer_than_state = view.session.is_some_and(|held| held.0 > state.revision.0);
        let is_over = matches!(view.phase, LeasePhase::None | LeasePhase::Lapsed | LeasePhase::Ended);
        // The cluster refuses a session while the node is being fenced (R20).
        let is_being_fenced = state.fencing.attempts.contains_key(&node);
        return if is_over && !is_newer_than_state && !is_being_fenced { Step::Open } else { Step::Rest };
    };

    // The guard that held the session is gone. The session is closed by its successor's `Fenced` or by the voters' promises.
    let is_of_another_guard = session.guard_boot != boot;
    let is_noted = session.contact == Contact::Restarted;
    // R26: a second report can prove that the guard has exited, which shortens only the wait for a lease above the TTL.
    let may_help = !is_noted || session.current_terms().may_exceed_ttl();
    if is_of_another_guard && session.contact != Contact::Heard && may_help {
        return Step::NoteRestart { session: session.id, holder: session.guard_boot, is_noted };
    }

    // The guard holds the session now, or held it until it ended, in which case it is about to be closed.
    let is_known_to_guard = view.session.is_some_and(|held| held >= session.id);
    if is_of_another_guard || is_known_to_guard {
        return Step::Rest;
    }

    match grant_of(state, session) {
        Some(grant) => Step::Grant(Box::new(SessionGrant { guard_boot: boot, grant })),
        None => Step::Rest,
    }
}

/// The guard reports its new phase shortly after it has accepted the grant.
fn with_grant(view: GuardView, granted: Option<(BootId, SessionId)>) -> GuardView {
    match granted {
        Some((boot, session)) if view.boot == Some(boot) => {
            GuardView { session: view.session.max(Some(session)), ..view }
        }
        Some(_) | None => view,
    }
}

/// The grant that the guard needs to hold the session; `None` while there is no membership that could grant leases.
fn grant_of(state: &State, session: &Session) -> Option<Grant> {
    let cluster = state.cluster.as_ref()?;
    let tenure = SessionIdentity {
        cluster: cluster.id,
        incarnation: cluster.incarnation,
        node: session.node,
        session: session.id,
    };

    let list = state.voter_list();
    if !list.is_well_formed() {
        return None;
    }

    Some(Grant {
        tenure,
        ttl_ms: session.timing.lease_ttl_ms,
        heartbeat_ms: session.timing.heartbeat_ms,
        kill_budget_ms: session.timing.kill_budget_ms,
        list,
    })
}

/// Why a step has to be tried again.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Guard(#[from] GuardError),
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error("the guard's key is invalid")]
    BadKey,
}

/// Counts consecutive sessions that obtained no lease, which means that this host's guard and the voters cannot reach
/// each other. Each such session costs several log entries, and instances placed on the host never start.
#[derive(Debug, Default)]
struct SessionBackoff(u32);

impl SessionBackoff {
    fn see(&mut self, view: &GuardView) {
        if view.valid_session().is_some() {
            self.0 = 0;
        }
    }

    fn count(&mut self) {
        self.0 = self.0.saturating_add(1);
    }

    /// How long to wait before requesting the next session.
    fn pause(&self) -> Duration {
        match self.0.checked_sub(2) {
            Some(doublings) => Backoff::new(IN_VAIN_PAUSE, LONGEST_IN_VAIN_PAUSE).doubled(doublings),
            None => Duration::ZERO,
        }
    }
}

/// The state of the session loop between two steps.
struct Progress {
    /// The timeout of the next wait for the local state.
    patience: Duration,
    /// The latest grant that a guard has accepted.
    granted: Option<(BootId, SessionId)>,
    session_backoff: SessionBackoff,
}

/// The outcome of a step that did not fail.
enum StepOutcome {
    Done,
    /// There is nothing to do until the state or the guard's view changes.
    Idle,
}

/// Keeps the session of one node.
pub(super) struct SessionKeeper {
    pub node: NodeId,
    pub guard: GuardLink,
    pub lock: GuardLock,
    pub state: watch::Receiver<Arc<State>>,
    pub view: watch::Receiver<GuardView>,
    pub submit: Arc<dyn Submit>,
}

impl SessionKeeper {
    /// Runs until the sender of the state or of the view is dropped.
    pub(super) async fn run(mut self) {
        let mut backoff = BACKOFF_MIN;
        let mut progress =
            Progress { patience: CATCH_UP_TIME, granted: None, session_backoff: SessionBackoff::default() };

        loop {
            let view = self.view.borrow_and_update().clone();
            progress.session_backoff.see(&view);
            let view = with_grant(view, progress.granted);
            let step = next_step(&self.state.borrow_and_update(), self.node, &view);

            match self.perform(step, &mut progress).await {
                Ok(StepOutcome::Done) => backoff = BACKOFF_MIN,
                Ok(StepOutcome::Idle) => {
                    if !self.changed().await {
                        return;
                    }
                }
                Err(error) => {
                    tracing::debug!("session: {error}");
                    tokio::time::sleep(backoff).await;
                    backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX).after(backoff);
                }
            }
        }
    }

    async fn perform(&mut self, step: Step, progress: &mut Progress) -> Result<StepOutcome, StepError> {
        match step {
            Step::Rest => return Ok(StepOutcome::Idle),
            Step::Open => {
                self.hold_back(progress.session_backoff.pause()).await;
                progress.patience = self.open(progress.patience).await?;
            }
            Step::NoteRestart { session, holder, is_noted } => {
                let guard_exited = self.lock.was_held_by(holder).await;
                if is_noted && !guard_exited {
                    return Ok(StepOutcome::Idle);
                }

                let note = LeaseCommand::NoteRestart { node: self.node, session, guard_exited };
                progress.patience = self.note(note, progress.patience).await?;
            }
            Step::Close(session) => self.close(session).await?,
            Step::Grant(grant) => {
                progress.granted = Some(self.grant(*grant).await?);
                progress.session_backoff.count();
            }
        }
        Ok(StepOutcome::Done)
    }

    /// Waits until the state or the view changes. Returns `false` if a sender was dropped.
    async fn changed(&mut self) -> bool {
        tokio::select! {
            changed = self.state.changed() => changed.is_ok(),
            changed = self.view.changed() => changed.is_ok(),
        }
    }

    /// Waits for `pause`, or until the voters or their addresses change.
    async fn hold_back(&mut self, pause: Duration) {
        if pause.is_zero() {
            return;
        }
        tracing::warn!(
            ?pause,
            "this host's guard cannot obtain a lease: check that heartbeats (UDP) are allowed in both directions"
        );

        let voters = |state: &State| (state.membership.id, state.addresses);
        let known = voters(&self.state.borrow());
        let moved = self.state.wait_for(|state| voters(state) != known);
        let _is_moved = tokio::time::timeout(pause, moved).await.is_ok();
    }

    /// Opens a session, and waits up to `patience` for the local state to show it. Returns the timeout for the next wait.
    async fn open(&mut self, patience: Duration) -> Result<Duration, StepError> {
        let prepared = match self.guard.call(Request::PrepareSession, GUARD_TIME).await? {
            Reply::Prepared(prepared) => prepared,
            _ => return Err(GuardError::Unexpected.into()),
        };

        let command = Command::OpenSession(open_command(self.node, prepared)?);
        let opened = match self.submit.submit(command).await {
            Ok(reply) => reply.revision,
            // A session is open that this host's state does not show yet.
            Err(SubmitError::Refused(Refusal::SessionOpen { session, .. })) => Revision(session.0),
            Err(error) => return Err(error.into()),
        };

        Ok(catch_up(&mut self.state, patience, opened).await)
    }

    /// Like [`Self::open`], it waits until the local state shows the entry.
    async fn note(&mut self, note: LeaseCommand, patience: Duration) -> Result<Duration, StepError> {
        let reply = self.submit.submit(Command::Lease(note)).await?;
        Ok(catch_up(&mut self.state, patience, reply.revision).await)
    }

    /// Closes the guard's session, and waits until the view shows that.
    async fn close(&mut self, session: SessionId) -> Result<(), StepError> {
        self.guard.order(Request::CloseSession { session }, GUARD_TIME).await?;
        tracing::warn!(%session, "the cluster has closed the session, so its suspended tasks are killed");

        let has_ended = self.view.wait_for(|view| !view.is_suspended());
        let _has_ended = tokio::time::timeout(GUARD_TIME, has_ended).await.is_ok();
        Ok(())
    }

    async fn grant(&self, grant: SessionGrant) -> Result<(BootId, SessionId), StepError> {
        let boot = grant.guard_boot;
        let session = grant.grant.tenure.session;

        self.guard.order(Request::OpenSession(grant), GUARD_TIME).await?;
        tracing::info!(%session, "the guard holds the session");

        // R26: this record lets the agent of a later guard prove that this one has exited.
        self.lock.record_holder(boot).await;
        Ok((boot, session))
    }
}

fn open_command(node: NodeId, prepared: Prepared) -> Result<OpenSession, StepError> {
    let key = GuardKey::from_hex(&prepared.key).ok_or(StepError::BadKey)?;
    // Muster's own tasks, such as the load balancer, are not instances.
    let instances = prepared.inventory.into_iter().filter(|entry| entry.slot.index != u64::MAX);

    Ok(OpenSession {
        node,
        guard_boot: prepared.guard_boot,
        key: SessionKey(*key.as_bytes()),
        inventory: instances.map(|entry| (entry.slot, entry.generation)).collect(),
        enforcement: prepared.enforcement,
    })
}

/// Waits up to `patience` for a revision. Returns the timeout for the next wait.
async fn catch_up(
    state: &mut watch::Receiver<Arc<State>>,
    patience: Duration,
    revision: Revision,
) -> Duration {
    if let Err(Behind::Late) = state_at(state, patience, revision).await {
        tracing::warn!("this host's copy of the state is far behind: it has not reached revision {revision}");
        return Backoff::new(CATCH_UP_TIME, LONGEST_CATCH_UP_TIME).after(patience);
    }
    CATCH_UP_TIME
}

#[cfg(test)]
mod tests;
