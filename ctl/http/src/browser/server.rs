//! The HTTP/1.1 server of a dashboard, with limits on the number of connections and on slow clients.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use muster_tls::{BrowserAcceptor, WriteTimeout};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The most connections of one listener. A browser opens up to six.
const MAX_CONNECTIONS: usize = 512;
/// The most connections from one address. Loopback is exempt, because a proxy connects from there for all users.
const MAX_CONNECTIONS_PER_ADDRESS: usize = 128;
/// The time for a TLS handshake, for a request's header, and between two requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of the connection's buffer, which limits a request's header. Cookies of other servers on the host count too.
const MAX_HEADER_BYTES: usize = 64 << 10;
/// The pause after an error of the listener, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The minimum interval between two warnings about the listener.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Serves `router` until the future is dropped, which also closes all connections. Each request has the client's
/// [`SocketAddr`] as an extension.
pub async fn serve(listener: TcpListener, tls: Option<BrowserAcceptor>, router: Router) {
    let counts = Counts::default();
    let mut connections = JoinSet::new();
    let mut next_warning = Instant::now();
    loop {
        let accepted = listener.accept().await;
        while connections.try_join_next().is_some() {}
        let problem = match accepted {
            Ok((tcp, remote)) => match Slot::take(&counts, remote.ip()) {
                Some(slot) => {
                    connections.spawn(serve_connection(tcp, remote, tls.clone(), router.clone(), slot));
                    continue;
                }
                None => format!("too many connections; closed one from {}", remote.ip()),
            },
            Err(error) => {
                sleep(ACCEPT_PAUSE).await;
                error.to_string()
            }
        };
        if Instant::now() >= next_warning {
            next_warning = Instant::now() + WARNING_INTERVAL;
            tracing::warn!("the dashboard cannot accept a connection: {problem}");
        }
    }
}

async fn serve_connection(
    tcp: TcpStream,
    remote: SocketAddr,
    tls: Option<BrowserAcceptor>,
    router: Router,
    _slot: Slot,
) {
    let served = async {
        tcp.set_nodelay(true)?;
        let stream = WriteTimeout::new(tcp);
        match tls {
            None => serve_http(stream, remote, router).await,
            Some(tls) => {
                serve_http(timeout(HEADER_TIMEOUT, tls.accept(stream)).await??, remote, router).await
            }
        }
    };
    if let Err(error) = served.await {
        tracing::debug!(%remote, %error, "a dashboard connection closed with an error");
    }
}

async fn serve_http<T>(stream: T, remote: SocketAddr, router: Router) -> io::Result<()>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(remote);
        router.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    connection.await.map_err(io::Error::other)
}

/// The number of open connections by address.
type Counts = Arc<Mutex<HashMap<IpAddr, usize>>>;

/// Counts one connection while it exists.
struct Slot {
    counts: Counts,
    address: IpAddr,
}

impl Slot {
    fn take(counts: &Counts, address: IpAddr) -> Option<Self> {
        let mut open = counts.lock().unwrap_or_else(PoisonError::into_inner);
        let limit = if address.is_loopback() { MAX_CONNECTIONS } else { MAX_CONNECTIONS_PER_ADDRESS };
        if open.values().sum::<usize>() >= MAX_CONNECTIONS
            || open.get(&address).is_some_and(|count| *count >= limit)
        {
            return None;
        }
        *open.entry(address).or_default() += 1;
        Some(Self { counts: Arc::clone(counts), address })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = open.remove(&self.address).filter(|count| *count > 1) {
            open.insert(self.address, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_use_all_connections() {
        let counts = Counts::default();
        let fill =
            |address: [u8; 4]| std::iter::from_fn(|| Slot::take(&counts, address.into())).collect::<Vec<_>>();
        let (remote, local) = (fill([192, 0, 2, 1]), fill([127, 0, 0, 1]));
        assert_eq!(remote.len(), MAX_CONNECTIONS_PER_ADDRESS);
        assert_eq!(remote.len() + local.len(), MAX_CONNECTIONS);
        drop((remote, local));
        assert!(counts.lock().unwrap().is_empty());
    }
}
