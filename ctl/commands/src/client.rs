//! The cluster client: finds an agent that responds, and retries with the same request ID until the timeout expires.

use std::cell::Cell;
use std::error::Error;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use muster_proto::error_reason::ErrorReason;
use muster_proto::outcome;
use muster_proto::v1::RequestId;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_tls::{DisconnectWatch, Expected, ReloadableCredentials, SecureConnector};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::context::Endpoint;
use crate::exit::Exit;
use crate::failure::{Failure, WriteOutcome};

mod apply;
mod calls;
mod conditions;
mod connection;
mod credentials;
mod exec;
mod feature_level;
mod idempotency;
mod login;
mod over_ssh;
mod rejection;
mod relay_session;
mod retry;
mod snapshot;
mod stream;
mod target;

pub use connection::{Connection, Transport};
pub use idempotency::Idempotency;
pub use login::refused_logins;
pub use relay_session::{RELAY_GREETING, TLS_RELAY};
use retry::{Again, RetryRound};
pub use stream::{EventStream, LogStream};

/// The generated client.
pub type Grpc = ClusterClient<Transport>;

/// Sends a request once, with a timeout, and stores the reply. The types are erased so that the retry loop is compiled
/// once, and not for each gRPC method.
type Attempt<'a> = dyn Fn(Grpc, Duration) -> LocalBoxFuture<'a, Result<(), Status>> + 'a;

/// The first round through the endpoints skips an agent that is slow to accept; later rounds allow more time.
const CONNECT_FIRST: Duration = Duration::from_millis(300);
const CONNECT_LATER: Duration = Duration::from_secs(2);
/// The reason given for an endpoint that needs credentials, if the client has none.
const NO_CERTIFICATE: &str = "no client certificate is configured";
/// The delay between two rounds doubles from the first value up to the longest.
const PAUSE_FIRST: Duration = Duration::from_millis(25);
const PAUSE_LONGEST: Duration = Duration::from_millis(400);
/// A timeout of an attempt that had less time than this is not meaningful, so the previous error is reported.
const FAIR_TRY: Duration = PAUSE_LONGEST;
/// The connection is dropped if a ping gets no response in time: the agent's host may be frozen or partitioned.
const PING_EVERY: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// The error code of a worker, which does not forward writes; another agent does.
const WORKER_CODE: &str = "MU2034";
/// The status of a large cluster exceeds tonic's default limit of 4 MiB.
const MAX_MESSAGE_BYTES: usize = 64 * 1024 * 1024;

/// The progress of this command's last write, which determines the effect of Ctrl-C.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteState {
    /// No write has been sent.
    None,
    /// Sent, and not known to be applied or refused.
    Sent,
    /// A command is running in a task's environment, and terminates when this process does.
    Exec,
    /// Acknowledged: the write persists even if this command is interrupted.
    Acknowledged,
    /// An editor has the terminal and handles Ctrl-C.
    Editing,
}

/// The connection to the cluster.
pub struct Client {
    endpoints: Vec<Endpoint>,
    /// The credentials presented to agents on other hosts.
    live: Option<ReloadableCredentials>,
    /// The index in `endpoints` of the next one to try.
    next: usize,
    connected: Option<Grpc>,
    /// Replaces the network, in an agent that calls itself.
    in_process: Option<Transport>,
    /// Wraps every new connection.
    filter: Option<fn(Transport) -> Transport>,
    /// Records why the current connection ended.
    disconnect: DisconnectWatch,
    /// Whether an agent has ever responded. If so, a lost connection is retried instead of failing the command.
    answered: bool,
    /// Whether to wait for an agent that has not started yet.
    patient: bool,
    /// Whether an attempt of the current call may have been carried out.
    in_doubt: bool,
    limit: Duration,
    deadline: Instant,
    request: RequestId,
    /// Replaces `request` for an HTTP request with an idempotency key.
    idempotency: Option<Idempotency>,
    conditions: Option<muster_proto::v1::Conditions>,
    plans: Vec<muster_proto::v1::PlanReply>,
    writes: Rc<Cell<WriteState>>,
}

impl Client {
    /// Creates a client for these agents (at least one) whose calls time out `limit` from now. It connects on first use; without
    /// credentials, only to agents on this host.
    pub fn new(
        endpoints: Vec<Endpoint>,
        live: Option<ReloadableCredentials>,
        limit: Duration,
        writes: Rc<Cell<WriteState>>,
    ) -> Self {
        let request = RequestId { client: random_client(), seq: 0 };
        let deadline = Instant::now() + limit;
        Self {
            endpoints,
            live,
            next: 0,
            connected: None,
            in_process: None,
            filter: None,
            disconnect: DisconnectWatch::default(),
            answered: false,
            patient: false,
            in_doubt: false,
            limit,
            deadline,
            request,
            idempotency: None,
            conditions: None,
            plans: Vec::new(),
            writes,
        }
    }

    /// Returns a copy for concurrent calls, which can fail over to another agent independently.
    pub fn another(&self) -> Self {
        Self {
            endpoints: self.endpoints.clone(),
            live: self.live.clone(),
            connected: self.connected.clone(),
            in_process: self.in_process.clone(),
            plans: Vec::new(),
            disconnect: self.disconnect.clone(),
            request: RequestId { client: random_client(), seq: 0 },
            idempotency: None,
            writes: Rc::clone(&self.writes),
            ..*self
        }
    }

    /// Sets whether an editor handles Ctrl-C.
    pub fn set_editing(&self, editing: bool) {
        self.writes.set(if editing { WriteState::Editing } else { WriteState::None });
    }

    /// The timeout of the command, counted from its start.
    pub fn limit(&self) -> Duration {
        self.limit
    }

    /// The time at which the command times out.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Sets a new timeout, counted from now.
    pub fn set_limit(&mut self, limit: Duration) {
        self.limit = limit;
        self.deadline = Instant::now() + limit;
    }

    /// Makes later calls wait for an agent to start.
    pub fn wait_for_agent_start(&mut self) {
        self.patient = true;
    }

    /// Whether a response can still be expected: an agent has responded before, or the command waits for one to start.
    pub fn is_worth_waiting(&self) -> bool {
        self.answered || self.patient
    }

    /// Whether a write of this command was acknowledged.
    pub fn has_acted(&self) -> bool {
        self.writes.get() == WriteState::Acknowledged
    }

    /// Adds to the error of a command that its writes were or may have been applied.
    pub fn with_outcome(&self, failure: Failure) -> Failure {
        let outcome = match self.writes.get() {
            WriteState::Sent => WriteOutcome::Unknown,
            WriteState::Acknowledged => WriteOutcome::Applied,
            WriteState::None | WriteState::Exec | WriteState::Editing => return failure,
        };
        Failure::AfterWrite { failure: Box::new(failure), outcome }
    }

    /// Derives the IDs of writes from an idempotency key. Returns the previous key.
    pub fn set_idempotency(&mut self, idempotency: Option<Idempotency>) -> Option<Idempotency> {
        std::mem::replace(&mut self.idempotency, idempotency)
    }

    /// The ID of the next write. Retries of one write share it.
    fn next_request(&mut self, message: &impl prost::Message) -> Option<RequestId> {
        if let Some(idempotency) = &mut self.idempotency {
            return Some(idempotency.next_id(|| message.encode_to_vec()));
        }
        self.request.seq += 1;
        Some(self.request)
    }

    /// Sends a write and records its progress.
    async fn write<Req, Rep, F, Fut>(&mut self, request: Req, rpc: F) -> Result<Rep, Failure>
    where
        Req: Clone,
        F: Fn(Grpc, Request<Req>) -> Fut,
        Fut: Future<Output = Result<Response<Rep>, Status>>,
    {
        self.write_or_plan(false, request, rpc).await
    }

    /// Like `write`, for a request that has its own field `dry_run`.
    async fn write_or_plan<Req, Rep, F, Fut>(
        &mut self,
        dry_run: bool,
        request: Req,
        rpc: F,
    ) -> Result<Rep, Failure>
    where
        Req: Clone,
        F: Fn(Grpc, Request<Req>) -> Fut,
        Fut: Future<Output = Result<Response<Rep>, Status>>,
    {
        let before = self.writes.replace(WriteState::Sent);
        let result = self.call(request, rpc).await;
        self.writes.set(match &result {
            _ if dry_run || self.is_dry_run() => before,
            Ok(_) => WriteState::Acknowledged,
            Err(_) if self.in_doubt => WriteState::Sent,
            Err(_) => before,
        });
        result
    }

    /// Makes a call, with retries.
    async fn call<Req, Rep, F, Fut>(&mut self, request: Req, rpc: F) -> Result<Rep, Failure>
    where
        Req: Clone,
        F: Fn(Grpc, Request<Req>) -> Fut,
        Fut: Future<Output = Result<Response<Rep>, Status>>,
    {
        let reply = Cell::new(None);
        let request = &request;
        let rpc = &rpc;
        let slot = &reply;
        self.retry(&move |grpc, timeout| {
            Box::pin(async move {
                let mut request = Request::new(request.clone());
                request.set_timeout(timeout);
                slot.set(Some(rpc(grpc, request).await?.into_inner()));
                Ok(())
            })
        })
        .await?;
        Ok(reply.into_inner().expect("a successful attempt stores its reply"))
    }

    fn retry<'a, 'b: 'a>(&'a mut self, attempt: &'a Attempt<'b>) -> LocalBoxFuture<'a, Result<(), Failure>> {
        Box::pin(self.try_endpoints(attempt))
    }

    async fn try_endpoints(&mut self, attempt: &Attempt<'_>) -> Result<(), Failure> {
        let mut round = RetryRound::new(self.endpoints.len());
        self.in_doubt = false;
        loop {
            let failed = match self.connect(&round).await {
                Ok(grpc) => match self.try_once(grpc, attempt).await {
                    Ok(()) => return Ok(()),
                    Err(Try::Final(failure)) => return Err(failure),
                    Err(Try::CutShort) => {
                        return Err(round.last_transient_error().unwrap_or_else(|| self.no_answer()));
                    }
                    Err(Try::Again(why)) => why,
                },
                // The deadline has interrupted the connection, so the agent's last response still applies.
                Err(_) if Instant::now() >= self.deadline && round.has_transient_error() => {
                    return Err(round.last_transient_error().unwrap_or_else(|| self.no_answer()));
                }
                Err(why) => why,
            };
            let endpoint = self.endpoints[self.next].to_string();
            self.connected = None;
            self.next = (self.next + 1) % self.endpoints.len();
            let round_is_over = round.add(endpoint, failed);
            if round_is_over {
                // Only a retry can determine the result of a write whose response was lost.
                let needs_result = self.in_doubt && self.writes.get() == WriteState::Sent;
                let may_answer = round.worth_waiting() || round.has_skipped_slow_agent();
                if round.is_unsupported_everywhere()
                    || round.is_rejected()
                    || round.is_refused_everywhere()
                    || round.has_no_quorum()
                    || (!may_answer && !self.is_worth_waiting() && !needs_result)
                {
                    return Err(round.into_failure());
                }
                if Instant::now() + round.pause >= self.deadline {
                    return Err(round.into_failure());
                }
                sleep(round.pause).await;
                round.start_next();
            }
        }
    }

    /// Replaces the cause of a connection failure if the agent has rejected this user.
    fn unless_rejected(&self, unreachable: Again) -> Again {
        let own = self.live.as_ref().map(|live| live.credentials().identity().ends.0);
        let explain = |(cause, expires_ms)| rejection::reason(cause, expires_ms, crate::clock::wall_ms());
        match self.disconnect.cause().zip(own).and_then(explain) {
            Some(why) => {
                Again::Rejected(Failure::Rejected { endpoint: self.endpoints[self.next].to_string(), why })
            }
            None => unreachable,
        }
    }

    async fn connect(&mut self, round: &RetryRound) -> Result<Grpc, Again> {
        if let Some(grpc) = &self.connected {
            return Ok(grpc.clone());
        }
        if let Some(transport) = self.in_process.clone() {
            return Ok(self.adopt(transport));
        }
        let uri = match &self.endpoints[self.next] {
            Endpoint::Tcp(address) => format!("http://{address}"),
            Endpoint::Unix(path) => format!("unix:{}", path.display()),
            Endpoint::Ssh(_) | Endpoint::SshTls(_) => return self.connect_over_ssh(round).await,
        };
        let limit = if round.skips_slow_agents() { CONNECT_FIRST } else { CONNECT_LATER };
        let left = self.deadline.saturating_duration_since(Instant::now());
        self.disconnect = DisconnectWatch::default();
        let connecting = connect_to(uri, &self.endpoints[self.next], self.live.as_ref(), &self.disconnect);
        match timeout(limit.min(left), connecting).await {
            Err(_) => Err(self.unless_rejected(Again::TimedOut)),
            Ok(Err(why)) => Err(self.unless_rejected(why)),
            Ok(Ok(channel)) => Ok(self.adopt(Transport::new(channel))),
        }
    }

    fn adopt(&mut self, transport: Transport) -> Grpc {
        let transport = self.filter.iter().fold(transport, |transport, filter| filter(transport));
        let grpc = ClusterClient::new(transport).max_decoding_message_size(MAX_MESSAGE_BYTES);
        self.connected.insert(grpc).clone()
    }

    async fn try_once(&mut self, grpc: Grpc, attempt: &Attempt<'_>) -> Result<(), Try> {
        // The agent should stop processing the request once the client has given up.
        let timeout = self.deadline.saturating_duration_since(Instant::now()) + PAUSE_LONGEST;
        let is_fair = Instant::now() + FAIR_TRY <= self.deadline;
        let result = timeout_at(self.deadline, attempt(grpc, timeout)).await;
        self.in_doubt |= result.is_err();
        match result {
            Err(_) if is_fair => Err(Try::Final(self.no_answer())),
            Err(_) => Err(Try::CutShort),
            Ok(Ok(())) => {
                self.answered = true;
                Ok(())
            }
            Ok(Err(status)) => Err(self.classify(&status)),
        }
    }

    fn classify(&mut self, status: &Status) -> Try {
        if is_transport(status) {
            let why = self.unless_rejected(connection_failure(status));
            // An agent that rejects the certificate in the handshake has read no request.
            self.in_doubt |= self.answered || !matches!(why, Again::Rejected(_));
            return Try::Again(why);
        }
        self.in_doubt =
            (self.in_doubt || outcome::may_be_applied(status)) && !outcome::is_recorded_refusal(status);
        self.answered = true;
        let failure = failure_from_status(status);
        if metadata(status, "muster-code") == Some(WORKER_CODE) {
            return Try::Again(Again::Elsewhere(failure));
        }
        let retry = failure.exit() == Exit::TryAgain
            || (status.code() == Code::Unavailable && metadata(status, "muster-exit").is_none());
        if failure.exit() == Exit::NoQuorum {
            Try::Again(Again::CutOff(failure))
        } else if retry {
            Try::Again(Again::Transient(failure))
        } else if status.code() == Code::DeadlineExceeded && metadata(status, "muster-code").is_none() {
            Try::Final(self.no_answer())
        } else {
            Try::Final(failure)
        }
    }

    fn no_answer(&self) -> Failure {
        let waiting_for = vec![format!("a response from {}", self.endpoints[self.next])];
        Failure::TimedOut { limit: self.limit, waiting_for, goes_on: false }
    }
}

/// The result of one attempt.
enum Try {
    Again(Again),
    /// The caller's timeout expired before a response could be expected.
    CutShort,
    Final(Failure),
}

fn random_client() -> u64 {
    // Client 0 would mean that retries may be applied twice.
    getrandom::u64().unwrap_or(1).max(1)
}

/// Connects with mutual TLS to other hosts, and without encryption to the local socket.
async fn connect_to(
    uri: String,
    endpoint: &Endpoint,
    live: Option<&ReloadableCredentials>,
    disconnect: &DisconnectWatch,
) -> Result<Channel, Again> {
    let settings =
        tonic::transport::Endpoint::from_shared(uri).map_err(|error| connection_failure(&error))?;
    let settings = with_keepalive(settings).tcp_nodelay(true);
    let connected = if let Endpoint::Tcp(address) = endpoint {
        let live = live.ok_or_else(|| Again::Unreachable(NO_CERTIFICATE.to_owned()))?;
        let connector = SecureConnector::new(live.clone(), address, Expected::AnyNode);
        settings.connect_with_connector(disconnect.connector(connector)).await
    } else {
        settings.connect().await
    };
    connected.map_err(|error| connection_failure(&error))
}

fn with_keepalive(settings: tonic::transport::Endpoint) -> tonic::transport::Endpoint {
    settings
        .http2_keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
}

/// Classifies the failure of a connection by its root cause.
fn connection_failure(error: &(dyn Error + 'static)) -> Again {
    let root = std::iter::successors(Some(error), |&error| error.source()).last();
    let kind = root.and_then(|root| root.downcast_ref::<std::io::Error>()).map(std::io::Error::kind);

    let text = innermost(error);
    if kind == Some(std::io::ErrorKind::PermissionDenied) {
        Again::Denied(text)
    } else {
        Again::Unreachable(text)
    }
}

/// The root cause of an error: 'connection refused', not 'transport error'.
fn innermost(error: &dyn Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    let text = error.to_string();
    match text.split_once(" (os error") {
        Some((text, _)) => text.to_lowercase(),
        None => without_docs_link(&text).to_owned(),
    }
}

/// Removes the link to developer documentation that the TLS library appends to its errors.
fn without_docs_link(text: &str) -> &str {
    text.split_once(": https://").map_or(text, |(text, _)| text)
}

fn metadata<'a>(status: &'a Status, key: &str) -> Option<&'a str> {
    status.metadata().get(key).and_then(|value| value.to_str().ok()).filter(|value| !value.is_empty())
}

/// Whether the status was generated locally by a connection failure, and not sent by an agent.
fn is_transport(status: &Status) -> bool {
    let lost = matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal);
    lost && metadata(status, "muster-code").is_none()
        && (status.source().is_some() || status.message().starts_with("h2 protocol error"))
}

/// An agent's error with its code, hint and exit status.
fn failure_from_status(status: &Status) -> Failure {
    let reason = ErrorReason::of(status);
    if reason == Some(ErrorReason::UnknownMethod) {
        return Failure::Remote {
            code: "MU1035".to_owned(),
            message: format!("the agent or its leader is too old for this operation ({})", status.message()),
            hint: Some(
                "finish the upgrade of the agents; 'musterctl node list -o wide' shows their versions"
                    .to_owned(),
            ),
            exit: Exit::Refused,
            reason,
        };
    }
    let exit = match (metadata(status, "muster-exit"), status.code()) {
        (Some(exit), _) => Exit::from_agent(exit),
        (None, Code::Unavailable) => Exit::TryAgain,
        (None, Code::DeadlineExceeded) => Exit::TimedOut,
        (None, Code::PermissionDenied | Code::Unauthenticated) => Exit::Denied,
        (None, Code::NotFound) => Exit::NotFound,
        (None, Code::AlreadyExists) => Exit::Exists,
        (None, Code::FailedPrecondition | Code::Aborted) => Exit::Refused,
        (None, _) => Exit::Failed,
    };
    let message = match status.message() {
        "" => format!("the agent returned '{}'", status.code()),
        text if status.code() == Code::Unimplemented => {
            format!("the agent does not support this request; it may run an older version ({text})")
        }
        text => text.to_owned(),
    };
    Failure::Remote {
        code: metadata(status, "muster-code").unwrap_or("MU9000").to_owned(),
        message,
        hint: metadata(status, "muster-hint").map(str::to_owned),
        exit,
        reason,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::metadata::MetadataMap;

    #[test]
    fn an_agents_error_keeps_its_code_hint_and_status() {
        let mut extra = MetadataMap::new();
        extra.insert("muster-code", "MU1004".parse().unwrap());
        extra.insert("muster-hint", "look at the list".parse().unwrap());
        extra.insert("muster-exit", "105".parse().unwrap());
        let failure =
            failure_from_status(&Status::with_metadata(Code::NotFound, "there is no service x", extra));
        assert_eq!(failure.exit(), Exit::NotFound);
        assert_eq!(failure.code(), "MU1004");
        assert_eq!(failure.hint().as_deref(), Some("look at the list"));
        assert_eq!(failure.to_string(), "there is no service x");
    }

    #[test]
    fn error_cause_omits_the_librarys_documentation_link() {
        let error =
            std::io::Error::other("peer closed connection: https://docs.rs/rustls/index.html#unexpected-eof");
        assert_eq!(innermost(&error), "peer closed connection");
    }

    #[test]
    fn a_denied_connection_is_recognised_by_its_error_kind() {
        let failure = |kind| connection_failure(&std::io::Error::new(kind, "any text"));
        assert!(matches!(failure(std::io::ErrorKind::PermissionDenied), Again::Denied(_)));
        assert!(matches!(failure(std::io::ErrorKind::ConnectionRefused), Again::Unreachable(_)));
    }

    #[test]
    fn bare_grpc_codes_map_to_exit_statuses() {
        assert_eq!(failure_from_status(&Status::unavailable("no leader")).exit(), Exit::TryAgain);
        assert_eq!(failure_from_status(&Status::deadline_exceeded("slow")).exit(), Exit::TimedOut);
        assert_eq!(failure_from_status(&Status::permission_denied("no")).exit(), Exit::Denied);
        assert_eq!(failure_from_status(&Status::internal("")).exit(), Exit::Failed);
    }

    #[test]
    fn an_agent_that_lacks_the_method_needs_an_upgrade() {
        let mut status = Status::invalid_argument("there is no method /muster.v1.Cluster/Pause");
        status
            .metadata_mut()
            .insert(muster_proto::error_reason::REASON_KEY, "unknown-method".parse().unwrap());
        let failure = failure_from_status(&status);
        assert_eq!((failure.code(), failure.exit()), ("MU1035", Exit::Refused));
        assert!(failure.hint().is_some_and(|hint| hint.starts_with("finish the upgrade")));
    }
}
