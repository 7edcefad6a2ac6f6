//! Accepts remote connections: limits their number and how slow they may be, identifies the peer, and closes a
//! connection when its peer is no longer admitted.

mod anonymous;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use muster_core::state::State;
use muster_tls::{ReloadableCredentials, TlsStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

pub use self::anonymous::{ConnectionHandle, KeepOpen};
use super::admission::admit;
use super::connection::{Connection, Incoming};
use super::principal::{Caller, ListenerKind, Principal};
use super::rejections::Rejections;
use crate::api_error::ApiError;
use muster_base::clock;
use muster_base::raft_thread;

/// The maximum number of connections from nodes and users: enough for a thousand nodes and many operators.
const MAX_CONNECTIONS: usize = 4096;
/// The maximum number of connections that are in the handshake or unauthenticated. There is also a limit for each address, so
/// that a flood from one address uses up only that address's share.
const MAX_STRANGERS: usize = 256;
/// See [`MAX_STRANGERS`].
const MAX_STRANGERS_OF_ADDRESS: usize = 64;
/// The capacity of the queue of connections that have completed the handshake and wait for the server.
const READY_QUEUE: usize = 64;
/// How often the certificates of open connections are checked for expiry, regardless of the cluster's activity.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between two checks that state changes cause.
const MIN_RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after an error of the listener itself, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The state that all listeners share.
#[derive(Clone)]
pub struct Acceptor {
    tls: muster_tls::Acceptor,
    state: watch::Receiver<Arc<State>>,
    rejections: Rejections,
    places: Arc<Semaphore>,
    strangers: Arc<Mutex<UnauthenticatedClients>>,
    open: Arc<Mutex<HashMap<u64, Open>>>,
}

/// The unauthenticated connections by address, and the number of the next connection.
#[derive(Default)]
pub struct UnauthenticatedClients {
    by_address: HashMap<IpAddr, usize>,
    all: usize,
    connections: u64,
}

/// An open connection, which can be closed through its token.
struct Open {
    principal: Principal,
    end: CancellationToken,
}

impl Acceptor {
    /// Creates an acceptor that uses the current credentials.
    #[must_use]
    pub fn new(
        live: ReloadableCredentials,
        state: watch::Receiver<Arc<State>>,
        rejections: Rejections,
    ) -> Self {
        Self {
            tls: muster_tls::Acceptor::new(live),
            state,
            rejections,
            places: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            strangers: Arc::default(),
            open: Arc::default(),
        }
    }

    /// Accepts connections from these listeners until `stop`, and yields those that are admitted.
    #[must_use]
    pub fn open(&self, listeners: Vec<(TcpListener, ListenerKind)>, stop: &CancellationToken) -> Incoming {
        let (ready, secured) = mpsc::channel(READY_QUEUE);
        for (listener, listener_kind) in listeners {
            let acceptor = self.clone();
            let ready = ready.clone();
            let stop = stop.clone();
            tokio::spawn(async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = acceptor.accept_all(listener, listener_kind, ready) => {}
                }
            });
        }
        let acceptor = self.clone();
        let stop = stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = raft_thread::offload(acceptor.close_unadmitted()) => {}
            }
        });
        Box::pin(ReceiverStream::new(secured))
    }

    async fn accept_all(
        &self,
        listener: TcpListener,
        listener_kind: ListenerKind,
        ready: mpsc::Sender<std::io::Result<Connection>>,
    ) {
        loop {
            let (tcp, remote) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Some(place) = UnauthenticatedPermit::take(&self.strangers, remote.ip()) else {
                self.rejections.connection(remote, "too_many", &"too many unauthenticated connections");
                continue;
            };
            let acceptor = self.clone();
            let ready = ready.clone();
            raft_thread::general().spawn(async move {
                if let Some(secured) = acceptor.secure(tcp, remote, listener_kind, place).await {
                    // The server is gone only when the agent stops.
                    let _sent = ready.send(Ok(secured)).await;
                }
            });
        }
    }

    /// Performs the TLS handshake, and identifies the peer.
    async fn secure(
        &self,
        tcp: TcpStream,
        remote: SocketAddr,
        listener_kind: ListenerKind,
        place: UnauthenticatedPermit,
    ) -> Option<Connection> {
        if let Err(error) = tcp.set_nodelay(true) {
            tracing::debug!(%remote, %error, "the connection was lost");
            return None;
        }
        let accepted = match self.tls.accept(tcp, clock::wall_now()).await {
            Ok(accepted) => accepted,
            Err(refused) => {
                self.rejections.handshake(remote, &refused);
                return None;
            }
        };
        let principal = Principal::of(accepted.identity);
        let leave = self.enter(&principal);
        let (place, connection) = if principal == Principal::Stranger {
            (None, ConnectionHandle::anonymous(place, Arc::clone(&self.places), leave.end.clone()))
        } else {
            let known = Arc::clone(&self.places).try_acquire_owned();
            let Ok(known) = known else {
                self.rejections.connection(remote, "too_many", &"too many connections");
                return None;
            };
            (Some(known), ConnectionHandle::default())
        };
        let caller = Caller { principal, remote: Some(remote.ip()), uid: None, listener_kind, connection };
        let ended = Box::pin(leave.end.clone().cancelled_owned());
        Some(Connection::new(
            Secured { stream: accepted.stream, ended, _leave: leave, _place: place },
            caller,
        ))
    }

    /// Registers a connection until the returned value is dropped.
    fn enter(&self, principal: &Principal) -> Leave {
        let number = {
            let mut strangers = lock(&self.strangers);
            strangers.connections += 1;
            strangers.connections
        };
        let end = CancellationToken::new();
        let open = Open { principal: principal.clone(), end: end.clone() };
        lock(&self.open).insert(number, open);
        Leave { open: Arc::clone(&self.open), number, end }
    }

    /// Closes the connections, and thus the streams, of peers that the state no longer admits.
    async fn close_unadmitted(self) {
        let mut states = self.state.clone();
        loop {
            let changed = tokio::time::timeout(RECHECK_INTERVAL, states.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                return;
            }
            let state = states.borrow_and_update().clone();
            let now = clock::wall_now();
            for open in lock(&self.open).values() {
                if let Err(error @ (ApiError::NotAdmitted { .. } | ApiError::NodeRemoved(_))) =
                    admit(&state, &open.principal, now)
                {
                    tracing::warn!(who = %open.principal, %error, "closing a connection whose certificate is no longer valid");
                    open.end.cancel();
                }
            }
            // On a busy cluster the state changes all the time; a revocation may take this much longer.
            tokio::time::sleep(MIN_RECHECK_INTERVAL).await;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A permit for one unauthenticated connection, counted against the total and the per-address limit. Dropping it
/// releases it.
pub struct UnauthenticatedPermit {
    strangers: Arc<Mutex<UnauthenticatedClients>>,
    address: IpAddr,
}

impl UnauthenticatedPermit {
    /// Returns `None` if a limit is reached.
    pub fn take(strangers: &Arc<Mutex<UnauthenticatedClients>>, address: IpAddr) -> Option<Self> {
        let mut counts = lock(strangers);
        let of_address = counts.by_address.get(&address).copied().unwrap_or_default();
        if counts.all >= MAX_STRANGERS || of_address >= MAX_STRANGERS_OF_ADDRESS {
            return None;
        }
        counts.all += 1;
        counts.by_address.insert(address, of_address + 1);
        Some(Self { strangers: Arc::clone(strangers), address })
    }
}

impl Drop for UnauthenticatedPermit {
    fn drop(&mut self) {
        let mut counts = lock(&self.strangers);
        counts.all = counts.all.saturating_sub(1);
        let left = counts.by_address.get(&self.address).map_or(0, |count| count.saturating_sub(1));
        if left == 0 {
            counts.by_address.remove(&self.address);
        } else {
            counts.by_address.insert(self.address, left);
        }
    }
}

/// Unregisters a connection when it is dropped.
struct Leave {
    open: Arc<Mutex<HashMap<u64, Open>>>,
    number: u64,
    end: CancellationToken,
}

impl Drop for Leave {
    fn drop(&mut self) {
        self.end.cancel();
        lock(&self.open).remove(&self.number);
    }
}

/// A connection from an authenticated peer, or from one that may only request to join.
struct Secured {
    stream: TlsStream<TcpStream>,
    ended: Pin<Box<WaitForCancellationFutureOwned>>,
    _leave: Leave,
    /// Its permit among the authenticated connections, if it has a certificate.
    _place: Option<OwnedSemaphorePermit>,
}

impl Secured {
    /// Fails once the agent has closed the connection. Writes check too, because a peer may have stopped reading.
    fn check_open(&mut self, context: &mut Context<'_>) -> std::io::Result<()> {
        match self.ended.as_mut().poll(context) {
            Poll::Ready(()) => Err(std::io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl AsyncRead for Secured {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        self.check_open(context)?;
        pin!(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Secured {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        self.check_open(context)?;
        pin!(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        self.check_open(context)?;
        pin!(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        pin!(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[std::io::IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        self.check_open(context)?;
        pin!(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};
    use muster_core::id::{ClusterId, NodeId};
    use muster_core::time::Timestamp;
    use muster_tls::{Expected, SecureConnector};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[test]
    fn one_address_cannot_take_all_unauthenticated_permits() {
        let strangers = Arc::new(Mutex::new(UnauthenticatedClients::default()));
        let take = |last: u8| UnauthenticatedPermit::take(&strangers, IpAddr::from([10, 0, 0, last]));
        let flood: Vec<_> = (0..MAX_STRANGERS_OF_ADDRESS).map(|_| take(1).unwrap()).collect();
        assert!(take(1).is_none());
        let others: Vec<_> = (2..=4).flat_map(|last| std::iter::repeat_n(last, 64)).map(take).collect();
        assert!(others.iter().all(Option::is_some));
        assert!(take(9).is_none(), "all places are taken");
        drop(flood);
        assert!(take(9).is_some() && take(1).is_some());
        drop(others);
        assert!(lock(&strangers).by_address.is_empty(), "nothing is remembered of who has left");
    }

    #[test]
    fn each_connection_is_on_the_list_until_it_ends() {
        let authority = muster_fixtures::authority();
        let live =
            ReloadableCredentials::new(muster_fixtures::credentials(&authority, Timestamp(0), Timestamp(1)))
                .unwrap();
        let acceptor = Acceptor::new(live, watch::channel(Arc::default()).1, Rejections::default());
        let connections = [(); 3].map(|()| acceptor.enter(&Principal::Stranger));
        assert_eq!(lock(&acceptor.open).len(), 3);
        let [first, others @ ..] = connections;
        let end = first.end.clone();
        drop(first);
        assert!(end.is_cancelled() && others.iter().all(|other| !other.end.is_cancelled()));
        assert_eq!(lock(&acceptor.open).len(), 2);
    }

    /// The acceptor of node 1, not yet open, with everything that is needed to connect to it.
    async fn listening() -> (muster_tls::Authority, ReloadableCredentials, TcpListener, String, Acceptor) {
        let now = clock::wall_now();
        let authority = muster_tls::Authority::generate(ClusterId(1), now).unwrap();
        let live = ReloadableCredentials::new(muster_fixtures::credentials(
            &authority,
            now,
            now.plus(Duration::from_secs(3600)),
        ))
        .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let acceptor = Acceptor::new(live.clone(), watch::channel(Arc::default()).1, Rejections::default());
        (authority, live, listener, address, acceptor)
    }

    #[tokio::test]
    async fn a_slow_reader_gets_all_that_was_written_and_then_the_end() {
        let (_, live, listener, address, acceptor) = listening().await;
        let mut incoming = acceptor.open(vec![(listener, ListenerKind::Any)], &CancellationToken::new());
        let mut reader =
            SecureConnector::new(live, &address, Expected::Node(NodeId(1))).connect().await.unwrap();
        let mut writer = incoming.next().await.unwrap().unwrap();
        // Write until the socket is full and the rest is buffered in the TLS layer.
        let written =
            std::iter::from_fn(|| writer.write(&[7; 1 << 16]).now_or_never()).map(Result::unwrap).sum();
        let mut all = vec![0; written];
        let to_the_end = async {
            tokio::try_join!(writer.flush(), reader.read_exact(&mut all))?;
            writer.shutdown().await?;
            reader.read(&mut all).await
        };
        assert_eq!(tokio::time::timeout(Duration::from_secs(10), to_the_end).await.unwrap().unwrap(), 0);
    }

    #[tokio::test]
    async fn excess_connection_is_refused_and_an_unauthenticated_one_times_out() {
        let (authority, live, listener, address, acceptor) = listening().await;
        let accept = async || {
            let (tcp, remote) = listener.accept().await.unwrap();
            acceptor
                .secure(
                    tcp,
                    remote,
                    ListenerKind::Any,
                    UnauthenticatedPermit::take(&acceptor.strangers, remote.ip()).unwrap(),
                )
                .await
        };
        let _others = acceptor.places.try_acquire_many(4096).unwrap();
        let node = SecureConnector::new(live, &address, Expected::Node(NodeId(1)));
        assert!(tokio::join!(accept(), node.connect()).0.is_none());

        let stranger = SecureConnector::pinned(
            &muster_tls::Pinned::new(authority.certificate().pin()).unwrap(),
            &address,
        );
        let (secured, _open) = tokio::join!(accept(), stranger.connect());
        let mut secured = secured.unwrap();
        tokio::time::pause();
        for (seconds, is_cut) in [(25, false), (6, true)] {
            assert_eq!(
                tokio::time::timeout(Duration::from_secs(seconds), secured.read_u8()).await.is_ok(),
                is_cut
            );
        }
    }
}
