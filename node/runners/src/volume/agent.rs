//! Sends the requests of mount holders and of DRBD's handler to the agent.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use muster_base::clock;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect, socket};

use super::protocol::{Answer, Question};
use super::record::Record;

/// The time limit of an answer. The agent gives up on the cluster before that.
const ANSWER_TIME: Duration = Duration::from_secs(10);
/// The interval at which a caller checks whether it still needs the answer.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Asks the agent, and waits for as long as `is_needed` holds. An agent that is stopped or hung yields [`Answer::Wait`].
pub(super) fn ask(record: &Record, question: &Question, is_needed: impl Fn() -> bool) -> Answer {
    exchange(record, question, is_needed)
        .unwrap_or_else(|error| Answer::Wait(format!("the agent does not answer: {error}")))
}

fn exchange(record: &Record, question: &Question, is_needed: impl Fn() -> bool) -> io::Result<Answer> {
    // A blocking socket would wait without a limit if the agent's backlog is full.
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let mut agent = UnixStream::from(socket(AddressFamily::Unix, SockType::Stream, flags, None)?);
    connect(std::os::fd::AsRawFd::as_raw_fd(&agent), &UnixAddr::new(&record.agent)?)?;
    agent.write_all(&serde_json::to_vec(question)?)?;
    agent.shutdown(Shutdown::Write)?;
    agent.set_nonblocking(false)?;
    agent.set_read_timeout(Some(CHECK_INTERVAL))?;
    let begin = clock::monotonic();
    let mut answer = Vec::new();
    while let Err(error) = agent.read_to_end(&mut answer) {
        if error.kind() != io::ErrorKind::WouldBlock {
            return Err(error);
        }
        if begin.elapsed() > ANSWER_TIME || !is_needed() {
            return Err(io::ErrorKind::TimedOut.into());
        }
    }
    Ok(serde_json::from_slice(&answer)?)
}
