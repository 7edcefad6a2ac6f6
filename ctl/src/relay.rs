//! `relay`: connects stdin and stdout to this host's agent. It is the remote end of an `ssh://` or `ssh+tls://` endpoint.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use muster_commands::client::RELAY_GREETING;
use muster_commands::context::{Endpoint, LOCAL_SOCKET, local_agent};
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_commands::output;

const BUFFER_BYTES: usize = 64 << 10;

/// Relays until the agent closes the connection, which it does once stdin has ended. With `tls`, it connects to the port on
/// which the agent authenticates users, and otherwise to the socket.
pub fn relay(endpoints: &[Endpoint], tls: bool) -> Result<Exit, Failure> {
    let endpoint = match endpoints {
        [] if tls => Endpoint::Tcp(local_agent::user_address()?.to_string()),
        [] => Endpoint::Unix(LOCAL_SOCKET.into()),
        [only] => only.clone(),
        _ => return Err(usage()),
    };
    let relayed = match &endpoint {
        Endpoint::Unix(path) if !tls => {
            UnixStream::connect(path).map(|agent| carry(agent, UnixStream::shutdown))
        }
        Endpoint::Tcp(address) if tls => TcpStream::connect(address)
            .and_then(|agent| agent.set_nodelay(true).map(|()| agent))
            .map(|agent| carry(agent, TcpStream::shutdown)),
        _ => return Err(usage()),
    };
    match relayed {
        Ok(Ok(())) => Ok(Exit::Done),
        Ok(Err(source)) => Err(Failure::Io { doing: "relaying to the agent", source }),
        Err(error) => {
            // The client quotes this line in its own error, and retries only after the status for an unreachable agent.
            output::write_stderr(&format!("cannot connect to the agent at {endpoint}: {error}\n"));
            Ok(if error.kind() == io::ErrorKind::PermissionDenied { Exit::Denied } else { Exit::NoAgent })
        }
    }
}

fn usage() -> Failure {
    Failure::Usage("'relay' accepts only one endpoint: unix:PATH, or HOST:PORT with --tls".to_owned())
}

fn carry<S>(agent: S, shutdown: fn(&S, Shutdown) -> io::Result<()>) -> io::Result<()>
where
    S: Send + Sync + 'static,
    for<'a> &'a S: Read + Write,
{
    let agent = Arc::new(agent);
    let requests = Arc::clone(&agent);
    std::thread::spawn(move || {
        let copied = copy(io::stdin(), &*requests);
        shutdown(&requests, Shutdown::Both).and(copied)
    });
    copy(RELAY_GREETING.as_bytes().chain(&*agent), io::stdout())
}

/// Unlike `io::copy`, this passes every piece on at once.
fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let count = from.read(&mut buffer)?;
        if count == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..count])?;
        to.flush()?;
    }
}
