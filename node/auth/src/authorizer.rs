//! Runs before every handler: identifies the caller, checks that it is still admitted, and authorizes the method.

mod http;

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use muster_core::audit::Actor;
use muster_core::command::{Role, UserRole};
use muster_core::id::NodeId;
use muster_core::refusal::Refusal;
use muster_core::state::State;
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::{Code, Status};
use tower::{Layer, Service};

pub use self::http::RequestPermit;
use super::access::{self, Needs};
use super::admission::{admit, may_be_member};
use super::connection::Connection;
use super::failed_attempts::FailedAttempts;
use super::note::CallNote;
use super::principal::{Caller, FORWARDED_KEY, ListenerKind, Principal};
use super::recorder::{AnsweredCall, Recorder};
use super::rejections::Rejections;
use crate::api_error::{ApiError, CODE_KEY, JUDGED_KEY};
use muster_base::clock;

/// The maximum number of concurrent calls of a user on one agent. Further calls are refused, not queued.
const CALLS_OF_A_USER: usize = 1024;
/// The maximum number of concurrent calls of all unauthenticated clients together. Each is an attempt to join.
const CALLS_OF_STRANGERS: usize = 16;
/// The path prefix of the Raft methods. They need no permit, because only other agents call them.
pub const RAFT: &str = "/muster.v1.Raft/";
/// The services whose calls agents forward for other callers. In all other services a node acts for itself.
const FOR_CALLERS: [&str; 2] = ["/muster.v1.Cluster/", "/muster.v1.Joining/"];
/// The header of a response that consists only of a status.
const GRPC_STATUS: &str = "grpc-status";

/// Authorizes calls from the access table, the replicated state and this node's identity. Cheap to clone.
#[derive(Clone)]
pub struct Authorizer {
    me: NodeId,
    state: watch::Receiver<Arc<State>>,
    rejections: Rejections,
    recorder: Recorder,
    /// The user that the agent runs as, which has full access.
    own_uid: u32,
    /// By the name of the caller, so that all certificates and tokens of a user share one limit.
    places: Arc<Mutex<HashMap<String, Arc<Semaphore>>>>,
    failed_attempts: FailedAttempts,
}

impl Authorizer {
    #[must_use]
    pub fn new(
        me: NodeId,
        state: watch::Receiver<Arc<State>>,
        rejections: Rejections,
        recorder: Recorder,
    ) -> Self {
        let own_uid = nix::unistd::geteuid().as_raw();
        Self {
            me,
            state,
            rejections,
            recorder,
            own_uid,
            places: Arc::default(),
            failed_attempts: FailedAttempts::default(),
        }
    }

    /// Returns the peer of the request's connection. A request without one is unauthenticated.
    pub fn caller<T>(&self, request: &Request<T>) -> Caller {
        request.extensions().get::<Caller>().cloned().unwrap_or_else(|| Caller::new(Principal::Stranger))
    }

    /// Identifies the process at the other end of a connection to the local socket.
    #[must_use]
    pub fn local_connection(&self, stream: UnixStream) -> Connection {
        let uid = stream.peer_cred().ok().map(|credentials| credentials.uid());
        Connection::new(stream, Caller { uid, ..Caller::new(self.process_of(uid)) })
    }

    /// The principal of a local process, based on its user.
    fn process_of(&self, uid: Option<u32>) -> Principal {
        match uid.filter(|uid| *uid == 0 || *uid == self.own_uid) {
            Some(uid) => Principal::Local { uid },
            None => Principal::Stranger,
        }
    }

    /// Creates the note that accompanies the call for the audit trail.
    fn note(&self, caller: &Caller, is_passed_on: bool) -> CallNote {
        let state = self.state.borrow();
        let own = state.name_of(self.me);
        let peer = caller.principal.node().map(|node| state.name_of(node));
        let name = peer.as_ref().map_or_else(|| caller.principal.to_string(), |peer| format!("node {peer}"));
        let name = caller.principal.with_token_id(name);

        let via = match peer {
            Some(peer) if is_passed_on => peer,
            _ => own.clone(),
        };
        let actor = Actor { name, role: caller.principal.role(), from: caller.from(), via: own };
        let is_vouched_for =
            is_passed_on && caller.principal.node().is_some_and(|node| may_be_member(&state, node));
        CallNote::new(actor, via, is_vouched_for)
    }

    fn record(&self, note: &CallNote, path: &str, refused: Option<(String, String)>) {
        let summary = note.summary();
        let verb = summary.as_ref().map_or_else(|| access::verb_of(path), |summary| summary.verb).to_owned();
        let actor = note.actor.clone();
        let before = self.state.borrow().revision;
        let target = summary.map(|summary| summary.target).unwrap_or_default();
        self.recorder.take(AnsweredCall { actor, verb, target, refused, before });
    }

    /// Called with a handler's response. Records a refusal, unless it is already in the log.
    fn answered<B>(&self, note: &CallNote, path: &str, response: &Response<B>) {
        let text = |key: &str| response.headers().get(key).and_then(|value| value.to_str().ok());
        let Some(code) = text(CODE_KEY) else {
            // A status without our code comes from the transport. A successful response has its status in the trailers.
            if access::is_without_command(path) && text(GRPC_STATUS).is_none() {
                self.record(note, path, None);
            }
            return;
        };
        let status = Status::from_header_map(response.headers());
        let is_refusal = status.as_ref().is_some_and(|status| is_refusal(status.code()));
        if is_refusal && text(JUDGED_KEY).is_none() {
            let message = status.map(|status| status.message().to_owned()).unwrap_or_default();
            self.record(note, path, Some((code.to_owned(), message)));
        }
    }

    fn authorize(&self, caller: &Caller, path: &str) -> Result<(), ApiError> {
        let principal = &caller.principal;
        let needs = access::needs(path).ok_or_else(|| ApiError::UnknownMethod(path.to_owned()))?;
        let state = self.state.borrow().clone();
        admit(&state, principal, clock::wall_now())?;
        let not_allowed = || match principal.scope() {
            Some(_) => out_of_scope(),
            None => ApiError::NotAllowed { caller: principal.to_string(), needs: needs.in_words() },
        };
        if principal.scope().is_some() && !access::SCOPED.contains(&path) {
            return Err(out_of_scope());
        }
        let wrong_door = match principal {
            Principal::User { .. } | Principal::Bearer { .. } => caller.listener_kind == ListenerKind::Agents,
            Principal::Node { .. } | Principal::Stranger => caller.listener_kind == ListenerKind::Users,
            Principal::Local { .. } => false,
        };
        if wrong_door {
            return Err(ApiError::WrongDoor(principal.to_string()));
        }
        let allowed = match principal {
            Principal::Local { .. } => match needs {
                Needs::Operator | Needs::Admin if is_worker(&state, self.me) => {
                    return Err(ApiError::WorkerPassesNothingOn(state.name_of(self.me)));
                }
                Needs::Anonymous
                | Needs::Viewer
                | Needs::Operator
                | Needs::OwnNode
                | Needs::Admin
                | Needs::Local => true,
                Needs::Node | Needs::Member | Needs::Voter => false,
            },
            Principal::User { role, .. } | Principal::Bearer { role, .. } => match needs {
                Needs::Operator | Needs::OwnNode | Needs::Admin
                    if is_worker(&state, self.me) && *role > UserRole::Viewer =>
                {
                    return Err(ApiError::WorkerPassesNothingOn(state.name_of(self.me)));
                }
                Needs::Anonymous | Needs::Viewer => true,
                Needs::Operator | Needs::OwnNode => *role >= UserRole::Operator,
                Needs::Admin => *role >= UserRole::Admin,
                Needs::Node | Needs::Member | Needs::Voter | Needs::Local => false,
            },
            Principal::Node { id, .. } => match needs {
                Needs::Anonymous | Needs::Viewer | Needs::OwnNode | Needs::Node => true,
                Needs::Operator | Needs::Admin | Needs::Member => may_be_member(&state, *id),
                Needs::Voter => state.membership.contains(*id),
                Needs::Local => false,
            },
            Principal::Stranger => needs == Needs::Anonymous,
        };
        if allowed { Ok(()) } else { Err(not_allowed()) }
    }

    /// Acquires a permit for one of this caller's concurrent calls. Other agents are limited by their connections instead.
    fn place(&self, principal: &Principal) -> Result<Option<OwnedSemaphorePermit>, ApiError> {
        let limit = match principal {
            Principal::Local { .. } | Principal::Node { .. } => return Ok(None),
            Principal::User { .. } | Principal::Bearer { .. } => CALLS_OF_A_USER,
            Principal::Stranger => CALLS_OF_STRANGERS,
        };
        let mut places = self.places.lock().unwrap_or_else(PoisonError::into_inner);
        // Remove the entries of callers without calls in progress.
        places.retain(|_, places| Arc::strong_count(places) > 1);
        let places = places.entry(principal.to_string()).or_insert_with(|| Arc::new(Semaphore::new(limit)));
        let place = Arc::clone(places).try_acquire_owned();
        place.map(Some).map_err(|_| ApiError::TooManyCalls { caller: principal.to_string(), limit })
    }
}

fn out_of_scope() -> ApiError {
    Refusal::OutOfScope("this operation".to_owned()).into()
}

/// Whether the status is a refusal, rather than a temporary failure.
fn is_refusal(code: Code) -> bool {
    !matches!(
        code,
        Code::Unavailable | Code::DeadlineExceeded | Code::Internal | Code::Unknown | Code::Cancelled
    )
}

/// Whether a node joined as a worker.
fn is_worker(state: &State, id: NodeId) -> bool {
    state.nodes.get(&id).is_some_and(|node| node.role == Role::Worker)
}

impl<S> Layer<S> for Authorizer {
    type Service = Gated<S>;

    fn layer(&self, inner: S) -> Gated<S> {
        Gated { authorizer: self.clone(), inner }
    }
}

/// A service behind the authorizer.
#[derive(Clone)]
pub struct Gated<S> {
    authorizer: Authorizer,
    inner: S,
}

impl<S, B> Service<Request<B>> for Gated<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let caller = self.authorizer.caller(&request);
        let path = request.uri().path().to_owned();
        let is_passed_on = is_for_callers(&path) && request.headers().contains_key(FORWARDED_KEY);
        let judged =
            self.authorizer.authorize(&caller, &path).and_then(|()| self.authorizer.place(&caller.principal));
        match judged {
            // Raft calls are frequent and made on the node's own behalf, so they need no note.
            Ok(_) if path.starts_with(RAFT) => {
                request.extensions_mut().insert(caller);
                Box::pin(self.inner.call(request))
            }
            Ok(place) => {
                let note = self.authorizer.note(&caller, is_passed_on);
                let is_watched = access::is_recorded(&path) && !note.is_vouched_for;
                request.extensions_mut().insert(caller);
                request.extensions_mut().insert(note.clone());
                let answer = self.inner.call(request);
                let authorizer = self.authorizer.clone();
                Box::pin(async move {
                    let _place = place;
                    let mut answer = answer.await;
                    if let Ok(response) = &mut answer
                        && response.headers().contains_key(CODE_KEY)
                        && let Some(outcome) = note.outcome()
                    {
                        let value = HeaderValue::from_static(outcome);
                        response.headers_mut().insert(muster_proto::outcome::OUTCOME_KEY, value);
                    }
                    if is_watched && let Ok(response) = &answer {
                        authorizer.answered(&note, &path, response);
                    }
                    answer
                })
            }
            Err(error) => {
                let note = self.authorizer.note(&caller, is_passed_on);
                self.authorizer.rejections.call(&caller.principal, &note.actor.from, &path, &error);
                let status = Status::from(error.clone());
                if is_refusal(status.code()) {
                    let refused = (error.code().to_owned(), error.to_string());
                    self.authorizer.record(&note, &path, Some(refused));
                }
                Box::pin(std::future::ready(Ok(status.into_http())))
            }
        }
    }
}

fn is_for_callers(path: &str) -> bool {
    FOR_CALLERS.iter().any(|service| path.starts_with(service))
}

#[cfg(test)]
mod tests;
