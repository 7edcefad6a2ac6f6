//! Where a task says that it is ready, as `sd_notify` does: a socket whose name it finds in `NOTIFY_SOCKET`.
//!
//! Whoever writes there may send descriptors along, and to close one may take long: a connection that lingers, a file on a
//! server that is gone. So the init never has it open while the task runs; the process for checks does.

use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, bind, socket};

use crate::link;

/// The variable that names the socket.
pub(super) const VARIABLE: &str = "NOTIFY_SOCKET";

/// How many messages are heard before everything else is looked at.
const HEARD_AT_ONCE: usize = 16;

/// The socket.
pub(super) struct Readiness {
    socket: OwnedFd,
    is_told: bool,
}

impl Readiness {
    /// Hears at a socket of [`open`].
    pub(super) const fn at(socket: OwnedFd) -> Self {
        Self { socket, is_told: false }
    }

    pub(super) fn fd(&self) -> i32 {
        self.socket.as_raw_fd()
    }

    /// Hears what was said; true when the task has become ready by it.
    pub(super) fn hear(&mut self) -> bool {
        let was_told = self.is_told;
        // No more in one turn: whoever knows the name can write without a pause, and checks have to end in time.
        for _ in 0..HEARD_AT_ONCE {
            match link::receive(&self.socket, false) {
                // Of a process outside of the namespace the kernel tells no id.
                Ok(Some(message)) if message.pid.is_some() => self.is_told |= says_ready(&message.bytes),
                Ok(_) | Err(Errno::EINTR) => {}
                Err(_) => break,
            }
        }
        self.is_told && !was_told
    }
}

/// A new value of the variable. The name is one of the host's network, and no file: the task's user may write to it, and
/// nothing is left behind.
pub(crate) fn new_name() -> nix::Result<String> {
    let mut random = [0; 8];
    getrandom::fill(&mut random).map_err(|_| Errno::EAGAIN)?;
    Ok(format!("@muster-{:016x}", u64::from_ne_bytes(random)))
}

/// Opens the socket of that name.
pub(crate) fn open(name: &str) -> nix::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(AddressFamily::Unix, SockType::Datagram, flags, None)?;
    link::with_credentials(&socket)?;
    bind(socket.as_raw_fd(), &UnixAddr::new_abstract(name.trim_start_matches('@').as_bytes())?)?;
    Ok(socket)
}

fn says_ready(message: &[u8]) -> bool {
    message.split(|byte| *byte == b'\n').any(|line| line == b"READY=1")
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    use super::*;
    use crate::fixture::{as_init, as_root, is_closed_by_exec};

    #[test]
    fn a_task_is_ready_once_it_says_so() {
        let name = new_name().expect("a name");
        let mut readiness = Readiness::at(open(&name).expect("a socket"));
        let address = SocketAddr::from_abstract_name(name.strip_prefix('@').expect("an abstract name"))
            .expect("a name");
        let say = |words: &[u8]| {
            UnixDatagram::unbound().expect("a socket").send_to_addr(words, &address).expect("it is heard");
        };
        assert!(!readiness.hear());
        say(b"STATUS=reading READY=1");
        say(b"");
        assert!(!readiness.hear());
        say(b"STATUS=up\nREADY=1\nMAINPID=7");
        assert!(readiness.hear());
        say(b"READY=1");
        assert!(!readiness.hear(), "told once");
    }

    #[test]
    fn nobody_outside_of_a_task_speaks_for_it() {
        as_root(|| {
            let (name, notify_socket) = (new_name().unwrap(), crate::within::NotifySocket::open().unwrap());
            let mut readiness = Readiness::at(open(&name).unwrap());
            assert!(is_closed_by_exec(crate::kernel::borrowed(&readiness.fd())));
            let say = || {
                for name in [&name, &notify_socket.name] {
                    let address = SocketAddr::from_abstract_name(&name[1..]).unwrap();
                    UnixDatagram::unbound().unwrap().send_to_addr(b"READY=1", &address).unwrap();
                }
            };
            say();
            as_init(|| {
                assert_eq!((readiness.hear(), notify_socket.hear()), (false, None));
                say();
                assert_eq!((readiness.hear(), notify_socket.hear().unwrap().as_str()), (true, "READY=1"));
            });
        });
    }
}
