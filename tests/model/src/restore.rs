//! Changes that a backup has missed (R17): the revocation of a user, the removal of a node and a new service.
//!
//! The model has one user, one worker and one replicated service. Each change may precede or follow the backup.

use stateright::{Model, Property};

use crate::{Violation, Weakened};

/// One configuration of the model.
#[derive(Clone, Debug)]
pub struct Restore {
    /// The rule that is missing.
    pub weakened: Option<Weakened>,
}

/// The part of the replicated state that a backup contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Records {
    user_revoked: bool,
    worker_removed: bool,
    service_declared: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Original,
    Recovering,
    Finished,
}

/// The cluster and the facts outside it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    phase: Phase,
    records: Records,
    backup: Option<Records>,
    /// The operator's decisions, which a recovery does not undo.
    intended: Records,
    /// The cluster's CA, and the CAs that signed the user's and the worker's certificate.
    ca: u8,
    user_certificate: Option<u8>,
    worker_certificate: Option<u8>,
    service_runs: bool,
    stopped_while_recovering: bool,
}

impl State {
    fn admits_user(&self) -> bool {
        self.user_certificate == Some(self.ca) && !self.records.user_revoked
    }

    /// A node that the state does not list is admitted, because it may have joined ahead of this replica.
    fn admits_worker(&self) -> bool {
        self.worker_certificate == Some(self.ca) && !self.records.worker_removed
    }
}

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The operator issues a certificate to the user.
    IssueCertificate,
    /// The operator revokes the user.
    RevokeUser,
    /// The worker joins or follows with a new token.
    Join,
    /// The operator removes the worker.
    RemoveWorker,
    /// The operator declares the service.
    Declare,
    /// The worker's agent starts or stops the service to match the state.
    Reconcile,
    /// A backup is taken.
    Backup,
    /// The backup is restored.
    Recover,
    /// The operator finishes the recovery.
    Finish,
}

impl Model for Restore {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let hold = state.phase == Phase::Recovering && self.weakened != Some(Weakened::RecoveryWithoutAHold);
        let possible = [
            (Action::IssueCertificate, !state.intended.user_revoked),
            (Action::RevokeUser, state.admits_user()),
            (Action::Join, !state.intended.worker_removed),
            (Action::RemoveWorker, state.admits_worker()),
            (Action::Declare, true),
            (Action::Reconcile, state.admits_worker() && !hold),
            (Action::Backup, state.phase == Phase::Original),
            (Action::Recover, state.phase == Phase::Original),
            (Action::Finish, state.phase == Phase::Recovering),
        ];
        actions.extend(possible.into_iter().filter_map(|(action, enabled)| enabled.then_some(action)));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::IssueCertificate => next.user_certificate = Some(state.ca),
            Action::RevokeUser => (next.records.user_revoked, next.intended.user_revoked) = (true, true),
            Action::Join => next.worker_certificate = Some(state.ca),
            Action::RemoveWorker => {
                (next.records.worker_removed, next.intended.worker_removed) = (true, true)
            }
            Action::Declare => (next.records.service_declared, next.intended.service_declared) = (true, true),
            Action::Reconcile => {
                next.service_runs = state.records.service_declared;
                let stopped = state.service_runs && !next.service_runs;
                next.stopped_while_recovering |= stopped && state.phase == Phase::Recovering;
            }
            Action::Backup => next.backup = Some(state.records),
            Action::Recover => {
                (next.phase, next.records) = (Phase::Recovering, state.backup?);
                next.ca += u8::from(self.weakened != Some(Weakened::RecoveryKeepsTheCa));
            }
            Action::Finish => next.phase = Phase::Finished,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(Violation::RevokedUserAdmitted.name(), |_: &Self, state: &State| {
                !(state.intended.user_revoked && state.admits_user())
            }),
            Property::always(Violation::RemovedNodeAdmitted.name(), |_: &Self, state: &State| {
                !(state.intended.worker_removed && state.admits_worker())
            }),
            Property::always(Violation::ServiceStopped.name(), |_: &Self, state: &State| {
                !state.stopped_while_recovering
            }),
            Property::sometimes("a service newer than the backup runs on", |_: &Self, state: &State| {
                let back = state.phase == Phase::Recovering && state.admits_user() && state.admits_worker();
                back && state.service_runs && !state.records.service_declared
            }),
        ]
    }
}
