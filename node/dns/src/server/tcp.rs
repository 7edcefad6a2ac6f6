//! DNS over TCP (RFC 7766). The queries of a connection are answered in order.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use socket2::Type;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{Id, JoinSet};

use super::{Backend, ERROR_PAUSE, Limits, MAX_QUERY_BYTES, handle};
use crate::{Outcome, Transport};

/// Connections that wait to be accepted.
const BACKLOG: i32 = 512;

pub(super) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = super::socket(address, Type::STREAM)?;
    socket.set_reuse_address(true)?;
    // Accepted connections inherit it.
    socket.set_tcp_nodelay(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

pub(super) async fn serve(listener: &TcpListener, backend: &Arc<dyn Backend>, limits: Limits) -> Infallible {
    let mut connections = JoinSet::new();
    let mut clients: HashMap<Id, IpAddr> = HashMap::new();
    loop {
        let (stream, client) = match listener.accept().await {
            Ok((stream, client)) => (stream, client.ip()),
            Err(error) => {
                tracing::warn!(%error, "failed to accept a DNS connection");
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        while let Some(ended) = connections.try_join_next_with_id() {
            clients.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id));
        }
        let from_client = clients.values().filter(|other| **other == client).count();
        if clients.len() >= limits.connections || from_client >= limits.connections_per_client {
            backend.count_rejected_connection();
            continue;
        }
        let task = connections.spawn(serve_connection(stream, Arc::clone(backend), limits.idle));
        clients.insert(task.id(), client);
    }
}

async fn serve_connection(mut stream: TcpStream, backend: Arc<dyn Backend>, idle: Duration) {
    while let Ok(Ok(())) = tokio::time::timeout(idle, exchange(&mut stream, &*backend)).await {
        // A client that pipelines its queries must not delay the others.
        tokio::task::yield_now().await;
    }
}

/// Reads one query and writes its response. An error ends the connection.
async fn exchange(stream: &mut TcpStream, backend: &dyn Backend) -> io::Result<()> {
    let length = usize::from(stream.read_u16().await?);
    if length > MAX_QUERY_BYTES {
        backend.count_query(Transport::Tcp, Outcome::Dropped);
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut query = vec![0; length];
    stream.read_exact(&mut query).await?;
    let mut message = handle(backend, &query, Transport::Tcp).ok_or(io::ErrorKind::InvalidData)?.bytes;
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    message.splice(..0, length.to_be_bytes());
    stream.write_all(&message).await
}
