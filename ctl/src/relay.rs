//! `relay`: connects stdin and stdout to the socket of this host's agent. It is the remote end of an `ssh://` endpoint.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use muster_commands::client::RELAY_GREETING;
use muster_commands::context::{Endpoint, LOCAL_SOCKET};
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;

const BUFFER_BYTES: usize = 64 << 10;

/// Relays until the agent closes the connection, which it does once stdin has ended.
pub fn relay(endpoints: &[Endpoint]) -> Result<Exit, Failure> {
    let path = match endpoints {
        [] => std::path::Path::new(LOCAL_SOCKET),
        [Endpoint::Unix(path)] => path.as_path(),
        _ => return Err(Failure::Usage("'relay' accepts only one endpoint, unix:PATH".to_owned())),
    };
    let agent = UnixStream::connect(path)
        .map_err(|source| Failure::Io { doing: "connecting to the agent", source })?;
    let failed = |source| Failure::Io { doing: "relaying to the agent", source };
    let requests = agent.try_clone().map_err(failed)?;
    std::thread::spawn(move || {
        let copied = copy(io::stdin(), &requests);
        requests.shutdown(Shutdown::Both).and(copied)
    });
    copy(RELAY_GREETING.as_bytes().chain(&agent), io::stdout()).map_err(failed)?;
    Ok(Exit::Done)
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
