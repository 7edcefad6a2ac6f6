//! Authentication of HTTP requests. The calls that a request then makes are authorized like any others.

use std::time::Duration;

use muster_base::catch_up::state_at;
use muster_base::clock;
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use super::{Authorizer, is_refusal, out_of_scope};
use crate::admission::admit;
use crate::api_error::ApiError;
use crate::bearer::{self, Presented};
use crate::listen::KeepOpen;
use crate::principal::{Caller, Principal};

/// Every user may call this method, so it stands for access to the API as such.
const ANY_USER: &str = "/muster.v1.Cluster/GetStatus";
/// The action under which a failed authentication appears in the audit trail.
const VERB: &str = "authenticate";
/// How long a request waits for this agent to apply the entry that created its token.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the credentials of a request in progress are checked again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Counts an HTTP request against its user's limit, and keeps its connection open, until it is dropped.
pub struct RequestPermit {
    _place: Option<OwnedSemaphorePermit>,
    _connection: KeepOpen,
}

impl Authorizer {
    /// Returns the user behind an HTTP request. A token takes precedence over the identity of the connection.
    ///
    /// # Errors
    /// The request has no valid credentials of a user, or users are not served on this listener. The refusal is
    /// counted, logged and recorded.
    pub async fn authenticate(&self, mut caller: Caller, token: Option<&str>) -> Result<Caller, ApiError> {
        if let Some(token) = token {
            caller.principal = Principal::Stranger;
            caller.principal = self
                .holder(&caller, token)
                .await
                .inspect_err(|error| self.record_refusal(&caller, "token", error))?;
        }
        let admitted = match &caller.principal {
            Principal::Stranger => Err(ApiError::Unauthenticated(
                "the request has neither a bearer token nor a client certificate",
            )),
            Principal::Node { .. } => Err(ApiError::NotAllowed {
                caller: caller.principal.to_string(),
                needs: "the certificate or the bearer token of a user",
            }),
            Principal::Local { .. } | Principal::User { .. } | Principal::Bearer { .. } => {
                self.authorize(&caller, ANY_USER)
            }
        };
        admitted.inspect_err(|error| self.record_refusal(&caller, "http", error))?;
        Ok(caller)
    }

    async fn holder(&self, caller: &Caller, token: &str) -> Result<Principal, ApiError> {
        let token = Presented::parse(token);
        let mut state = self.state.borrow().clone();
        let known = token.as_ref().and_then(|token| bearer::holder(&state, token, clock::wall_now()).ok());
        if let Some(principal) = known {
            return Ok(principal);
        }
        self.failed_attempts.count(caller.remote)?;
        let token = token.ok_or(ApiError::Unauthenticated("the bearer token is malformed"))?;
        if token.revision > state.revision {
            let caught_up = state_at(&mut self.state.clone(), CATCH_UP_TIMEOUT, token.revision).await;
            state =
                caught_up.map_err(|_| ApiError::LagsBehind(format!("node {}", state.name_of(self.me))))?;
        }
        bearer::holder(&state, &token, clock::wall_now())
    }

    /// Counts, logs and records an HTTP request that was refused before it reached a handler.
    pub fn record_refusal(&self, caller: &Caller, reason: &'static str, error: &ApiError) {
        let note = self.note(caller, false);
        self.rejections.request(reason, &caller.principal, &note.actor.from, error);
        if is_refusal(Status::from(error.clone()).code()) {
            self.record(&note, VERB, Some((error.code().to_owned(), error.to_string())));
        }
    }

    /// Counts, logs and records a request for a route that is closed to scoped tokens, and returns its error.
    #[must_use]
    pub fn refuse_out_of_scope(&self, caller: &Caller, verb: &'static str) -> ApiError {
        let note = self.note(caller, false);
        let error = out_of_scope();
        self.rejections.call(&caller.principal, &note.actor.from, verb, &error);
        self.record(&note, verb, Some((error.code().to_owned(), error.to_string())));
        error
    }

    /// Admits one more request of an authenticated caller.
    ///
    /// # Errors
    /// The caller has too many requests in progress, or the agent has too many connections.
    pub fn request_permit(&self, caller: &Caller) -> Result<RequestPermit, ApiError> {
        Ok(RequestPermit {
            _place: self.place(&caller.principal)?,
            _connection: caller.connection.keep_open()?,
        })
    }

    /// Waits until the credentials of a principal expire or are revoked, and returns the cause.
    pub async fn lapsed(&self, principal: &Principal) -> ApiError {
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            let state = self.state.borrow().clone();
            if let Err(error) = admit(&state, principal, clock::wall_now()) {
                return error;
            }
        }
    }

    /// Returns the caller for requests that the agent makes on its own behalf.
    #[must_use]
    pub fn own_caller(&self) -> Caller {
        Caller { uid: Some(self.own_uid), ..Caller::new(Principal::Local { uid: self.own_uid }) }
    }
}
