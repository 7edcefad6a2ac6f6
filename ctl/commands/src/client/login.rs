//! The SSH logins of this process, one for each endpoint.
//!
//! All clients share them. A login continues when the client that started it stops waiting, its connection serves every later
//! client, and a refusal is final for all of them.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use muster_core::backoff::Backoff;
use muster_proto::v1::GetRaftRequest;
use muster_tls::{DisconnectWatch, Expected, ReloadableCredentials, SecureConnector, WatchedConnector};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, duplex};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::{Channel, Uri};

use super::relay_session::{LoginError, RelaySession, SOCKET_RELAY, TLS_RELAY};
use super::{Grpc, Transport, innermost, with_keepalive};
use crate::context::Endpoint;
use crate::output::plain::one_line;
use crate::ssh::Destination;

/// The time between the starts of two logins at one endpoint. `ufw limit` blocks a client at six connections in 30 s.
const LOGIN_INTERVAL: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(10));
/// The interval starts again from its shortest value if the previous login is older than this.
const INTERVAL_RESET: Duration = Duration::from_secs(30);
/// The buffer between HTTP/2 and ssh, in each direction.
const BUFFER_BYTES: usize = 64 << 10;
/// Large enough that a few unread streams of the dashboard, with 2 MiB each, do not block the other calls.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// The address in requests and in the TLS handshake. Neither the agent nor the client verifies it.
const AUTHORITY: &str = "http://localhost";

static LOGINS: Mutex<BTreeMap<Endpoint, Login>> = Mutex::new(BTreeMap::new());

/// The progress of a login.
#[derive(Clone)]
pub(super) enum LoginState {
    Pending,
    Open {
        channel: Channel,
        /// The duration of the login.
        took: Duration,
    },
    /// The login has failed, or its connection has ended.
    Failed(LoginError),
}

/// A handle of the latest login at one endpoint.
#[derive(Clone)]
pub(super) struct Login {
    pub(super) started: Instant,
    /// Records why the agent has rejected the certificate.
    pub(super) disconnect: DisconnectWatch,
    /// The time after `started` before which no other login starts.
    interval: Duration,
    state: watch::Receiver<LoginState>,
}

fn logins() -> MutexGuard<'static, BTreeMap<Endpoint, Login>> {
    LOGINS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns each endpoint that has refused a login of this process, with the reason.
#[must_use]
pub fn refused_logins() -> Vec<(Endpoint, String)> {
    let refusal = |(endpoint, login): (&Endpoint, &Login)| match login.state() {
        LoginState::Failed(LoginError::Refused(why)) => Some((endpoint.clone(), why)),
        _ => None,
    };
    logins().iter().filter_map(refusal).collect()
}

impl Login {
    /// Returns the latest login at an endpoint, without starting one.
    pub(super) fn find(endpoint: &Endpoint) -> Option<Self> {
        logins().get(endpoint).cloned()
    }

    /// Returns the latest login at an endpoint, after starting another if that is due; `None` if the endpoint does not use SSH,
    /// or lacks its credentials.
    pub(super) fn start(endpoint: &Endpoint, credentials: Option<&ReloadableCredentials>) -> Option<Self> {
        let disconnect = DisconnectWatch::default();
        let (destination, tls) = match endpoint {
            Endpoint::Ssh(destination) => (destination.clone(), None),
            Endpoint::SshTls(destination) => {
                let connector = SecureConnector::new(credentials?.clone(), "localhost", Expected::AnyNode);
                (destination.clone(), Some(disconnect.connector(connector)))
            }
            Endpoint::Tcp(_) | Endpoint::Unix(_) => return None,
        };
        let mut logins = logins();
        let previous = logins.get(endpoint);
        if let Some(previous) = previous.filter(|previous| !previous.may_be_repeated()) {
            return Some(previous.clone());
        }
        let recent = previous.filter(|previous| previous.started.elapsed() < INTERVAL_RESET);
        let interval = LOGIN_INTERVAL.after(recent.map_or(Duration::ZERO, |previous| previous.interval));
        let (sender, state) = watch::channel(LoginState::Pending);
        tokio::spawn(async move {
            let end = run(&destination, tls, &sender).await;
            sender.send_replace(LoginState::Failed(end));
        });
        let login = Self { started: Instant::now(), disconnect, interval, state };
        logins.insert(endpoint.clone(), login.clone());
        Some(login)
    }

    fn may_be_repeated(&self) -> bool {
        // The task of a login also ends with its runtime.
        let has_ended = self.state.has_changed().is_err();
        match self.state() {
            LoginState::Failed(LoginError::Refused(_)) => false,
            LoginState::Failed(LoginError::Unreachable(_)) => self.started.elapsed() >= self.interval,
            LoginState::Pending | LoginState::Open { .. } => has_ended,
        }
    }

    pub(super) fn state(&self) -> LoginState {
        self.state.borrow().clone()
    }
}

/// Logs in, publishes the connection, and returns when it has failed or ended.
async fn run(
    destination: &Destination,
    tls: Option<WatchedConnector>,
    state: &watch::Sender<LoginState>,
) -> LoginError {
    let started = Instant::now();
    let command = if tls.is_some() { TLS_RELAY } else { SOCKET_RELAY };
    let session = match RelaySession::open(destination, command).await {
        Ok(session) => session,
        Err(error) => return error,
    };
    let (ours, theirs) = duplex(BUFFER_BYTES);
    let publish = async {
        let channel = match handshake(ours, tls).await {
            Ok(channel) => channel,
            Err(reason) => return LoginError::Unreachable(reason),
        };
        if let Some(expected) = destination.cluster()
            && let Err(error) = verify_cluster(&channel, expected).await
        {
            return error;
        }

        state.send_replace(LoginState::Open { channel, took: started.elapsed() });
        std::future::pending().await
    };
    tokio::select! {
        biased;
        error = publish => error,
        reason = session.carry(theirs) => LoginError::Unreachable(reason),
    }
}

/// Refuses an agent of another cluster.
async fn verify_cluster(channel: &Channel, expected: &str) -> Result<(), LoginError> {
    let mut grpc = Grpc::new(Transport::new(channel.clone()));
    let reply = grpc.get_raft(GetRaftRequest { stale: true }).await;
    let found =
        reply.map_err(|status| LoginError::Unreachable(status.message().to_owned()))?.into_inner().cluster_id;
    if found == expected {
        return Ok(());
    }
    if found.is_empty() {
        return Err(LoginError::Unreachable(
            "the agent has not received the state of its cluster yet".to_owned(),
        ));
    }
    let found = one_line(&found);
    Err(LoginError::Refused(format!(
        "this host belongs to the cluster {found}, but the context is for {expected}; check your SSH configuration, or \
         correct the key 'cluster' in the context"
    )))
}

async fn handshake(stream: DuplexStream, tls: Option<WatchedConnector>) -> Result<Channel, String> {
    match tls {
        Some(tls) => channel_over(tls.connect_over(stream).await.map_err(|error| innermost(&error))?).await,
        None => channel_over(stream).await,
    }
}

/// The channel does not connect again by itself, because that login would escape the limits of this module.
async fn channel_over<S>(stream: S) -> Result<Channel, String>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let mut stream = Some(TokioIo::new(stream));
    let once = move |_: Uri| {
        std::future::ready(stream.take().ok_or_else(|| io::Error::other("the connection was lost")))
    };
    let settings = with_keepalive(tonic::transport::Endpoint::from_static(AUTHORITY))
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    settings.connect_with_connector(tower::service_fn(once)).await.map_err(|error| innermost(&error))
}
