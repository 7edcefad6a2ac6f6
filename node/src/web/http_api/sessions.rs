//! Turns the credentials of an HTTP request into a [`Session`], and ends the request when they lapse.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use muster_api::Api;
use muster_auth::api_error::ApiError;
use muster_auth::authorizer::Authorizer;
use muster_auth::principal::{Caller, ListenerKind, Principal};
use muster_core::command::UserRole;
use muster_http::{Connection, Session, Transport};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{body, refusal};

/// How long a handler may take to finish its response after the session has ended.
const END_GRACE: Duration = Duration::from_millis(500);

/// Authenticates HTTP requests. Cheap to clone.
#[derive(Clone)]
pub struct Sessions {
    api: Api,
    pub(super) authorizer: Authorizer,
    shutdown: CancellationToken,
}

impl Sessions {
    pub(super) fn new(api: Api, authorizer: Authorizer, shutdown: CancellationToken) -> Self {
        Self { api, authorizer, shutdown }
    }

    /// Returns a connection to this agent whose calls are authorized as `caller`.
    #[must_use]
    pub fn connection(&self, caller: Caller) -> Connection {
        Connection::InProcess(Transport::new(self.api.in_process(caller)))
    }

    /// Returns a connection with the rights of the agent's own user.
    #[must_use]
    pub fn local_connection(&self) -> Connection {
        self.connection(self.authorizer.own_caller())
    }

    /// Requires a bearer token for all routes, and gives the handlers a [`Session`] and a [`Caller`]. The listener
    /// inserts the client's [`SocketAddr`] as a request extension.
    pub fn protect(&self, routes: Router, listener_kind: ListenerKind) -> Router {
        self.layer(routes, move |_, request| {
            anonymous(request.extensions().get::<SocketAddr>().map(SocketAddr::ip), listener_kind)
        })
    }

    /// Like [`Self::protect`], for the listeners of gRPC, whose connections can have an identity of their own.
    pub(super) fn protect_api_port(&self, routes: Router) -> Router {
        self.layer(routes, |sessions, request| sessions.authorizer.caller(request))
    }

    fn layer(
        &self,
        routes: Router,
        peer_of: impl Fn(&Self, &Request) -> Caller + Clone + Send + Sync + 'static,
    ) -> Router {
        let sessions = self.clone();
        routes.layer(from_fn(move |request: Request, next: Next| {
            let peer = peer_of(&sessions, &request);
            let sessions = sessions.clone();
            async move { sessions.serve(peer, request, next).await.unwrap_or_else(|error| refusal(&error)) }
        }))
    }

    async fn serve(&self, peer: Caller, mut request: Request, next: Next) -> Result<Response, ApiError> {
        let token = bearer_token(request.headers()).map(str::to_owned);
        let caller = self.authorizer.authenticate(peer, token.as_deref()).await?;
        if caller.principal.scope().is_some() {
            muster_http::api::scope::check(request.method(), request.uri().path())
                .map_err(|verb| self.authorizer.refuse_out_of_scope(&caller, verb))?;
        }
        let permit = self.authorizer.request_permit(&caller)?;
        let session = self.session(&caller)?;
        let watching = watch(self.authorizer.clone(), caller.principal.clone(), session.ended.clone());
        // A task of its own, so that the permit is released even if the client has stopped reading.
        let mut watcher = AbortOnDropHandle::new(tokio::spawn(async move {
            let _permit = permit;
            let cause = watching.await;
            tokio::time::sleep(END_GRACE).await;
            cause
        }));
        request.extensions_mut().insert(session);
        request.extensions_mut().insert(caller);
        let handling = async {
            match body::receive(request).await {
                Ok(request) => next.run(request).await,
                Err((status, error)) => (status, refusal(&error)).into_response(),
            }
        };
        tokio::select! {
            response = handling => Ok(body::until(response, watcher)),
            cause = &mut watcher => Err(cause.unwrap_or_else(|error| ApiError::Internal(error.to_string()))),
        }
    }

    fn session(&self, caller: &Caller) -> Result<Session, ApiError> {
        let (user, role, expires) = match &caller.principal {
            Principal::Local { .. } => (caller.principal.to_string(), UserRole::Admin, None),
            Principal::User { name, role, ends, .. } => (name.to_string(), *role, Some(*ends)),
            Principal::Bearer { owner, role, ends, .. } => (owner.name().to_owned(), *role, Some(*ends)),
            Principal::Node { .. } | Principal::Stranger => {
                return Err(ApiError::Unauthenticated("the caller is not a user"));
            }
        };
        // A scoped token has idempotency keys of its own, so that it cannot use up those of its user.
        let user = caller.principal.with_token_id(user);
        let connection = self.connection(caller.clone());
        let ended = self.shutdown.child_token();
        Ok(Session { connection, user, role, expires, ended, stopping: self.shutdown.clone() })
    }
}

fn anonymous(remote: Option<IpAddr>, listener_kind: ListenerKind) -> Caller {
    Caller { remote, listener_kind, ..Caller::new(Principal::Stranger) }
}

/// Cancels `ended` when the credentials lapse. Returns the reason for the end of the session.
async fn watch(authorizer: Authorizer, principal: Principal, ended: CancellationToken) -> ApiError {
    let lapsed = ended.run_until_cancelled(authorizer.lapsed(&principal)).await;
    ended.cancel();
    lapsed.unwrap_or_else(|| ApiError::Internal("the agent is shutting down".to_owned()))
}

/// Returns the token of the `Authorization` header. Any other value of that header counts as a malformed token, so that
/// it cannot fall back to the rights of the connection.
fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let first = values.next()?;
    let is_only_value = values.next().is_none();

    if is_only_value
        && let Ok(value) = first.to_str()
        && let Some((scheme, token)) = value.split_once(' ')
        && scheme.eq_ignore_ascii_case("bearer")
    {
        Some(token.trim())
    } else {
        Some("")
    }
}
