//! The connection over which a short-lived runner receives one request from the agent and answers it.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// The time limit of each read and write.
const SOCKET_TIME: Duration = Duration::from_secs(10);

/// Connects to the agent that listens on `socket`. Returns the connection and the request.
pub(crate) fn receive(socket: &Path) -> io::Result<(UnixStream, Vec<u8>)> {
    // A core dump would contain secrets.
    nix::sys::prctl::set_dumpable(false)?;
    let mut agent = UnixStream::connect(socket)?;
    agent.set_read_timeout(Some(SOCKET_TIME))?;
    agent.set_write_timeout(Some(SOCKET_TIME))?;
    let mut request = Vec::new();
    agent.read_to_end(&mut request)?;
    Ok((agent, request))
}
