//! Opens all of an agent's listeners before any component starts.

use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt;

use tokio::net::{TcpListener, UnixListener};

use super::NodeError;
use muster_auth::principal::ListenerKind;
use muster_cluster::lease_voter;
use muster_config::Config;

/// The listeners.
pub(super) struct Sockets {
    pub(super) tcp: Vec<(TcpListener, ListenerKind)>,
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
        let unix = Some(bind_unix(config)?);
        Ok(Self { tcp, http, unix })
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

/// Binds the heartbeat sockets, which fails while a voter process holds them.
pub(super) fn bind_udp(addresses: &[SocketAddr]) -> Result<Vec<UdpSocket>, NodeError> {
    addresses
        .iter()
        .map(|address| lease_voter::bind(*address).map_err(|e| listen_error(*address, e)))
        .collect()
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
