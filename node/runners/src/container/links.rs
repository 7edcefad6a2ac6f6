//! Forwards the connections of a container's links to the load balancer of its host, which ends them in a failover.
//!
//! The listeners are bound in the container's network namespace, and served from the host's. No firewall rule applies to them.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional_with_sizes};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::RETRY_PAUSE;
use super::order::Link;

/// The most connections of one container. Further ones wait in the listener's backlog.
const MAX_CONNECTIONS: usize = 4096;
/// The buffer of each direction of a connection.
const BUFFER_BYTES: usize = 32 << 10;
/// The load balancer holds a connection for less than this during a failover.
const LOGIN_TIME: Duration = Duration::from_secs(60);
const ACCEPTED: &[u8; 5] = b"+OK\r\n";

/// Binds the links in the network namespace of this thread, and serves them on `host`.
pub(super) fn open(links: Vec<Link>, host: &Handle) -> io::Result<()> {
    let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files)?;

    let _runtime = host.enter();
    let turns = Arc::new(Semaphore::new(MAX_CONNECTIONS + links.len()));
    for link in links {
        let listener = std::net::TcpListener::bind(link.listen)?;
        listener.set_nonblocking(true)?;
        host.spawn(serve(TcpListener::from_std(listener)?, Arc::new(link), Arc::clone(&turns)));
    }
    Ok(())
}

async fn serve(listener: TcpListener, link: Arc<Link>, turns: Arc<Semaphore>) {
    while let Ok(turn) = Arc::clone(&turns).acquire_owned().await {
        let Ok((mut client, _)) = listener.accept().await else {
            sleep(RETRY_PAUSE).await;
            continue;
        };

        let link = Arc::clone(&link);
        tokio::spawn(async move {
            if forward(&mut client, &link).await.is_err() {
                // A reset tells the client that its request may be incomplete.
                let _already_closed = client.set_zero_linger();
            }
            drop(turn);
        });
    }
}

async fn forward(client: &mut TcpStream, link: &Link) -> io::Result<()> {
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, link.to)).await?;
    server.set_nodelay(true)?;
    client.set_nodelay(true)?;
    if let Some(password) = &link.redis_password {
        timeout(LOGIN_TIME, log_in(&mut server, password)).await??;
    }
    copy_bidirectional_with_sizes(client, &mut server, BUFFER_BYTES, BUFFER_BYTES).await.map(drop)
}

async fn log_in(server: &mut TcpStream, password: &str) -> io::Result<()> {
    let command = format!("*2\r\n$4\r\nAUTH\r\n${}\r\n{password}\r\n", password.len());
    server.write_all(command.as_bytes()).await?;

    let mut reply = [0; ACCEPTED.len()];
    server.read_exact(&mut reply).await?;
    if reply == *ACCEPTED {
        return Ok(());
    }
    eprintln!(
        "muster: Redis has refused the login of a link; if its password has changed, restart this service"
    );
    Err(io::ErrorKind::PermissionDenied.into())
}
