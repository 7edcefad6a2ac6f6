//! The context of a call: the authenticated caller, the timeout, the forwarding state and the audit note.

use std::time::Duration;

use muster_auth::admission::may_be_member;
use muster_auth::api_error::ApiError;
use muster_auth::note::CallNote;
use muster_auth::principal::Principal;
use muster_core::audit::Actor;
use muster_core::id::NodeId;
use muster_core::state::State;

use super::call_summary::Summarize;

/// The timeout of a call whose caller specifies none.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum timeout of a call.
const LONGEST_TIMEOUT: Duration = Duration::from_secs(600);
/// The part of the caller's timeout that is reserved for delivering the response.
const RESERVE: Duration = Duration::from_millis(100);

/// Everything that an operation needs to know about a call, apart from its request.
#[derive(Clone, Debug)]
pub(crate) struct CallContext {
    /// The authenticated peer of the connection.
    pub principal: Principal,
    /// The actor for the audit trail: the principal, or the original caller of a forwarded call.
    pub actor: Actor,
    /// The time that the operation may take.
    pub timeout: Duration,
    /// Whether another agent forwarded the call. Such a call is not forwarded to the leader again.
    pub forwarded: bool,
    /// The note from which the authorizer makes an audit record.
    pub note: CallNote,
    /// The dry run and revision condition of an operation on one service or node.
    pub conditions: muster_proto::v1::Conditions,
}

impl CallContext {
    /// Creates the context of a direct call. `timeout` is the time that the client waits, if it states one.
    pub fn new(principal: Principal, note: CallNote, timeout: Option<Duration>) -> Self {
        let timeout = timeout.map_or(DEFAULT_TIMEOUT, |timeout| {
            let reserve = RESERVE.min(timeout / 4);
            timeout.min(LONGEST_TIMEOUT).saturating_sub(reserve)
        });
        Self {
            principal,
            actor: note.actor.clone(),
            timeout,
            forwarded: false,
            note,
            conditions: Default::default(),
        }
    }

    /// Records the requested change, so that the audit trail can describe it if it is rejected.
    pub(super) fn summarize(&self, request: &impl Summarize) {
        if let Some(summary) = request.summary() {
            self.note.summarize(summary);
        }
    }

    /// The same context, with a timeout of at most `limit`.
    pub fn within(&self, limit: Duration) -> Self {
        Self { timeout: self.timeout.min(limit), ..self.clone() }
    }

    /// The calling node.
    pub fn node(&self) -> Result<NodeId, ApiError> {
        let not_allowed = || ApiError::NotAllowed {
            caller: self.principal.to_string(),
            needs: "the certificate of a node",
        };
        self.principal.node().ok_or_else(not_allowed)
    }

    /// Refuses a node that acts on behalf of another.
    pub fn check_is(&self, node: NodeId) -> Result<(), ApiError> {
        let speaker = self.node()?;
        if speaker == node {
            return Ok(());
        }
        Err(ApiError::SpeaksForAnother {
            caller: format!("node #{speaker}"),
            subject: format!("node #{node}"),
        })
    }

    /// Refuses a worker that acts on a node other than its own.
    pub fn check_may_touch(&self, state: &State, node: NodeId) -> Result<(), ApiError> {
        match self.principal.node() {
            Some(speaker) if speaker != node && !may_be_member(state, speaker) => {
                let caller = state.name_of(speaker);
                let subject = format!("node {}", state.name_of(node));
                Err(ApiError::SpeaksForAnother { caller, subject })
            }
            _ => Ok(()),
        }
    }

    /// Refuses a worker that would act as an operator. A worker describes itself in its `agent.toml`.
    pub fn check_is_no_worker(&self, state: &State) -> Result<(), ApiError> {
        match self.principal.node() {
            Some(speaker) if !may_be_member(state, speaker) => {
                Err(ApiError::WorkerPassesNothingOn(state.name_of(speaker)))
            }
            _ => Ok(()),
        }
    }

    /// Whether the caller is unauthenticated.
    pub fn is_unauthenticated(&self) -> bool {
        self.principal == Principal::Stranger
    }
}
