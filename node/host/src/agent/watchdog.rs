//! Asks the guard to arm the configured watchdog, and reports it for each session (LEASES.md R22).

use std::sync::Arc;
use std::time::Duration;

use muster_base::submit::Submit;
use muster_core::command::Command;
use muster_core::id::NodeId;
use muster_core::state::State;
use muster_core::state::fence::{FenceCommand, Watchdog};
use muster_guard::protocol::{ArmedWatchdog, Refusal, Reply, Request, WatchdogConfig};
use tokio::sync::watch;

use super::session::SessionKeeper;
use super::view::GuardView;
use crate::guard_link::{GuardError, GuardLink};

const GUARD_TIME: Duration = Duration::from_secs(5);
/// The interval at which the device is checked, or tried again if it is busy or missing.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum interval between two reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The state of the configured watchdog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchdogState {
    /// None is configured.
    Off,
    /// The guard has not responded yet.
    Requested(WatchdogConfig),
    /// The guard feeds it.
    Armed,
    /// The guard feeds a watchdog with these earlier settings.
    Outdated(WatchdogConfig),
    /// It cannot be used.
    Failed {
        /// The settings.
        config: WatchdogConfig,
        /// The cause and the remedy.
        reason: String,
    },
}

/// Maintains the watchdog of one node.
pub(super) struct WatchdogKeeper {
    node: NodeId,
    guard: GuardLink,
    state: watch::Receiver<Arc<State>>,
    view: watch::Receiver<GuardView>,
    submit: Arc<dyn Submit>,
    published: watch::Sender<WatchdogState>,
}

impl WatchdogKeeper {
    /// Creates a keeper for the sessions of `sessions`. It is idle until `published` becomes [`WatchdogState::Requested`].
    pub(super) fn new(sessions: &SessionKeeper, published: watch::Sender<WatchdogState>) -> Self {
        Self {
            node: sessions.node,
            guard: sessions.guard.clone(),
            state: sessions.state.clone(),
            view: sessions.view.clone(),
            submit: Arc::clone(&sessions.submit),
            published,
        }
    }

    /// Runs until the sender of the state or of the view is dropped.
    pub(super) async fn run(mut self) {
        let mut requests = self.published.subscribe();
        let requested =
            requests.wait_for(|state| *state != WatchdogState::Off).await.map(|state| state.clone());
        let Ok(WatchdogState::Requested(config)) = requested else { return };

        loop {
            self.view.mark_unchanged();
            let armed = self.arm(&config).await;
            let due_report = |state: &State| report(state, self.node, armed.as_ref()?);

            let due = due_report(&self.state.borrow());
            if let Some(command) = due {
                if let Err(error) = self.submit.submit(Command::Fence(command)).await {
                    tracing::debug!(%error, "the watchdog was not reported");
                }
                tokio::time::sleep(REPORT_INTERVAL).await;
            }

            let report_is_due =
                async { self.state.wait_for(|state| due_report(state).is_some()).await.is_ok() };
            let has_senders = tokio::select! {
                changed = self.view.changed() => changed.is_ok(),
                has_sender = report_is_due => has_sender,
                () = tokio::time::sleep(CHECK_INTERVAL) => true,
            };
            if !has_senders {
                return;
            }
        }
    }

    /// Sends the request to the guard and publishes the result. Without a response, the last result stands.
    async fn arm(&self, config: &WatchdogConfig) -> Option<ArmedWatchdog> {
        let failed = |reason| (WatchdogState::Failed { config: config.clone(), reason }, None);
        let (state, armed) = match self.guard.call(Request::ArmWatchdog(config.clone()), GUARD_TIME).await {
            Ok(Reply::Watchdog(armed)) if armed.config == *config => (WatchdogState::Armed, Some(armed)),
            Ok(Reply::Watchdog(armed)) => (WatchdogState::Outdated(armed.config.clone()), Some(armed)),
            Err(GuardError::Refused(Refusal::Watchdog { reason })) => failed(reason),

            Ok(_) | Err(_) => return None,
        };

        self.published.send_replace(state);
        armed
    }
}

/// Returns the command that records the watchdog in the node's session, if it is due.
fn report(state: &State, node: NodeId, armed: &ArmedWatchdog) -> Option<FenceCommand> {
    let session = state.session_of(node).filter(|session| session.guard_boot == armed.guard_boot)?;
    let is_recorded = session.watchdog.as_ref().is_some_and(|known| known.timeout_ms >= armed.timeout_ms);
    if is_recorded {
        return None;
    }

    Some(FenceCommand::ReportWatchdog {
        node,
        session: session.id,
        watchdog: Watchdog { timeout_ms: armed.timeout_ms, identity: armed.identity.clone() },
    })
}
