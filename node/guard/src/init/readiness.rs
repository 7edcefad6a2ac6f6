//! The socket on which a task reports readiness with the `sd_notify` protocol. Its name is passed in `NOTIFY_SOCKET`.
//!
//! A sender may attach descriptors, and closing one can block: for example a lingering connection, or a file on an unreachable
//! server. The health check process therefore reads the socket, and the init does not keep it open while the task runs.

use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, bind, socket};

use crate::link;

/// The variable that names the socket.
pub(super) const VARIABLE: &str = "NOTIFY_SOCKET";

/// The maximum number of messages read in one iteration of the event loop.
const MESSAGES_PER_TURN: usize = 16;

/// The notification socket, and whether `READY=1` has been received on it.
pub(super) struct Readiness {
    socket: OwnedFd,
    is_ready: bool,
}

impl Readiness {
    /// Wraps a socket returned by [`open`].
    pub(super) const fn at(socket: OwnedFd) -> Self {
        Self { socket, is_ready: false }
    }

    pub(super) fn fd(&self) -> i32 {
        self.socket.as_raw_fd()
    }

    /// Reads pending messages. Returns true the first time that the task reports readiness.
    pub(super) fn receive(&mut self) -> bool {
        let was_ready = self.is_ready;
        // Bounded, because any process that knows the name can flood the socket, and checks must still time out promptly.
        for _ in 0..MESSAGES_PER_TURN {
            match link::receive(&self.socket, false) {
                // The kernel reports no PID for a sender outside the PID namespace; such messages are ignored.
                Ok(Some(message)) if message.pid.is_some() => {
                    self.is_ready |= is_ready_message(&message.bytes)
                }
                Ok(_) | Err(Errno::EINTR) => {}
                Err(_) => break,
            }
        }
        self.is_ready && !was_ready
    }
}

/// Returns a random value for `NOTIFY_SOCKET`. It is an abstract socket name in the host's network namespace, so the task's user
/// needs no file permissions and no file is left behind.
pub(crate) fn new_name() -> nix::Result<String> {
    let mut random = [0; 8];
    getrandom::fill(&mut random).map_err(|_| Errno::EAGAIN)?;
    Ok(format!("@muster-{:016x}", u64::from_ne_bytes(random)))
}

/// Creates the socket and binds it to `name`.
pub(crate) fn open(name: &str) -> nix::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(AddressFamily::Unix, SockType::Datagram, flags, None)?;
    link::with_credentials(&socket)?;
    bind(socket.as_raw_fd(), &UnixAddr::new_abstract(name.trim_start_matches('@').as_bytes())?)?;
    Ok(socket)
}

fn is_ready_message(message: &[u8]) -> bool {
    message.split(|byte| *byte == b'\n').any(|line| line == b"READY=1")
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    use super::*;
    use crate::fixture::{as_init, as_root, is_closed_by_exec};

    #[test]
    fn task_is_ready_after_its_ready_notification() {
        let name = new_name().expect("a name");
        let mut readiness = Readiness::at(open(&name).expect("a socket"));
        let address = SocketAddr::from_abstract_name(name.strip_prefix('@').expect("an abstract name"))
            .expect("a name");
        let notify = |words: &[u8]| {
            UnixDatagram::unbound().expect("a socket").send_to_addr(words, &address).expect("it is heard");
        };
        assert!(!readiness.receive());
        notify(b"STATUS=reading READY=1");
        notify(b"");
        assert!(!readiness.receive());
        notify(b"STATUS=up\nREADY=1\nMAINPID=7");
        assert!(readiness.receive());
        notify(b"READY=1");
        assert!(!readiness.receive(), "told once");
    }

    #[test]
    fn notifications_from_outside_the_task_are_ignored() {
        as_root(|| {
            let (name, notify_socket) = (new_name().unwrap(), crate::within::NotifySocket::open().unwrap());
            let mut readiness = Readiness::at(open(&name).unwrap());
            assert!(is_closed_by_exec(crate::kernel::borrowed(&readiness.fd())));
            let notify = || {
                for name in [&name, &notify_socket.name] {
                    let address = SocketAddr::from_abstract_name(&name[1..]).unwrap();
                    UnixDatagram::unbound().unwrap().send_to_addr(b"READY=1", &address).unwrap();
                }
            };
            notify();
            as_init(|| {
                assert_eq!((readiness.receive(), notify_socket.receive()), (false, None));
                notify();
                assert_eq!(
                    (readiness.receive(), notify_socket.receive().unwrap().as_str()),
                    (true, "READY=1")
                );
            });
        });
    }
}
