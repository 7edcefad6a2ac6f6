//! Opens all of an agent's listeners before any component starts.

use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt;

use nix::sys::socket::{getsockopt, setsockopt, sockopt};
use tokio::net::{TcpListener, UnixListener};

use super::NodeError;
use muster_auth::principal::ListenerKind;
use muster_config::Config;

/// Absorbs bursts of heartbeats while the thread is not running.
const UDP_BUFFER_BYTES: usize = 4 << 20;

/// The listeners.
pub(super) struct Sockets {
    pub(super) tcp: Vec<(TcpListener, ListenerKind)>,
    pub(super) udp: Vec<UdpSocket>,
    pub(super) http: Vec<TcpListener>,
    pub(super) unix: Option<UnixListener>,
}

impl Sockets {
    pub(super) async fn open(config: &Config) -> Result<Self, NodeError> {
        let agents = if config.admin.listen.is_empty() { ListenerKind::Any } else { ListenerKind::Agents };
        let mut tcp = Vec::new();
        for (addresses, door) in [(&config.node.listen, agents), (&config.admin.listen, ListenerKind::Users)]
        {
            tcp.extend(bind_all(addresses).await?.into_iter().map(|listener| (listener, door)));
        }
        let http = bind_all(&config.http.listen).await?;
        let udp = config.node.listen.iter().map(bind_udp).collect::<Result<_, _>>()?;
        let unix = Some(bind_unix(config)?);
        Ok(Self { tcp, udp, http, unix })
    }
}

async fn bind_all(addresses: &[SocketAddr]) -> Result<Vec<TcpListener>, NodeError> {
    let mut listeners = Vec::new();
    for address in addresses {
        listeners.push(TcpListener::bind(address).await.map_err(|e| listen_error(*address, e))?);
    }
    Ok(listeners)
}

fn listen_error(address: SocketAddr, source: std::io::Error) -> NodeError {
    let hint = match source.kind() {
        std::io::ErrorKind::AddrInUse => {
            "; another program, perhaps another agent, is using it: stop that program or change the address"
        }
        std::io::ErrorKind::AddrNotAvailable => "; it is not an address of this host",
        std::io::ErrorKind::PermissionDenied => "; ports below 1024 need privileges",
        _ => "",
    };
    NodeError::Listen { address: address.to_string(), source, hint }
}

fn bind_udp(address: &SocketAddr) -> Result<UdpSocket, NodeError> {
    let socket = UdpSocket::bind(address).map_err(|e| listen_error(*address, e))?;
    match receive_buffer(&socket) {
        Ok(granted) if granted < UDP_BUFFER_BYTES => tracing::info!(
            %address,
            granted,
            wished = UDP_BUFFER_BYTES,
            "the kernel limits the receive buffer for heartbeats: raise net.core.rmem_max in large clusters"
        ),
        Ok(_) => {}
        Err(error) => tracing::info!(%address, %error, "cannot resize the receive buffer for heartbeats"),
    }
    Ok(socket)
}

/// Requests a large receive buffer, and returns the granted size.
fn receive_buffer(socket: &UdpSocket) -> nix::Result<usize> {
    // Without privileges, the kernel silently caps it at net.core.rmem_max.
    if setsockopt(socket, sockopt::RcvBufForce, &UDP_BUFFER_BYTES).is_err() {
        setsockopt(socket, sockopt::RcvBuf, &UDP_BUFFER_BYTES)?;
    }
    // The kernel doubles the granted size for its own overhead (socket(7)).
    Ok(getsockopt(socket, sockopt::RcvBuf)? / 2)
}

fn bind_unix(config: &Config) -> Result<UnixListener, NodeError> {
    let run_dir = &config.node.run_dir;
    let failed = |source| NodeError::RunDir { path: run_dir.clone(), source };
    std::fs::create_dir_all(run_dir).map_err(failed)?;
    let path = config.api_socket();
    // The data directory's lock proves that no other agent is running, so the file is stale.
    match std::fs::remove_file(&path) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed(error)),
    }
    let listener = UnixListener::bind(&path).map_err(failed)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map_err(failed)?;
    Ok(listener)
}
