//! The sockets (*wires*) between the guard and each shim, and between the guard and each init.
//!
//! They are `SOCK_SEQPACKET` sockets, so a message is never split. Messages to a shim are ten bytes that are encoded without
//! allocation, because re-arming the timer is time-critical. Messages to and from inits are JSON. Inits that an older guard started
//! survive an upgrade, so fields and variants may only be added.

use std::io::{IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, recv, recvmsg, send,
    sendmsg, setsockopt, socketpair, sockopt,
};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::launch::Isolation;
use crate::protocol::{ExitHow, KillMode};

/// The largest message, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024;
const ARM: u8 = 1;
const SPAWN: u8 = 2;
const PING: u8 = 3;
const TO_SHIM_BYTES: usize = 10;

/// From the guard to a shim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ToShim {
    /// Arm the timer for this absolute time, in nanoseconds of `CLOCK_BOOTTIME` (0: disarm). If `confirm` is set, reply with one byte.
    Arm { boottime_ns: u64, confirm: bool },
    /// Start an init; if `leased` is set, the timer must be armed. Carries two descriptors: a file with the
    /// [`crate::launch::Launch`], and the init's end of its socket to the guard.
    Spawn { isolation: Isolation, leased: bool },
    /// The guard is busy, but its loop still runs.
    Ping,
}

impl ToShim {
    pub(crate) fn encode(self) -> [u8; TO_SHIM_BYTES] {
        let mut bytes = [0; TO_SHIM_BYTES];
        match self {
            Self::Arm { boottime_ns, confirm } => {
                bytes[..2].copy_from_slice(&[ARM, u8::from(confirm)]);
                bytes[2..].copy_from_slice(&boottime_ns.to_be_bytes());
            }
            Self::Spawn { isolation, leased } => {
                bytes[..3].copy_from_slice(&[SPAWN, isolation.number(), u8::from(leased)]);
            }
            Self::Ping => bytes[0] = PING,
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (head, value) = bytes.first_chunk::<TO_SHIM_BYTES>()?.split_at(2);
        match head[0] {
            ARM => Some(Self::Arm {
                boottime_ns: u64::from_be_bytes(*value.first_chunk()?),
                confirm: head[1] == 1,
            }),
            SPAWN => Some(Self::Spawn { isolation: Isolation::from_number(head[1])?, leased: value[0] == 1 }),
            PING => Some(Self::Ping),
            _ => None,
        }
    }
}

/// From the guard to an init.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ToInit {
    /// Start the command. The guard has recorded the init in the crash recovery file.
    Go,
    /// Send this signal to the task's main process.
    Signal { signal: i32 },
    /// Stop gracefully: send this signal, and exit once the task's last process has exited.
    Stop { signal: i32, whom: KillMode },
    /// Send this signal to all processes of the task.
    SignalAll { signal: i32 },
    /// Run a command in the task's namespaces ([`crate::protocol::Call::Run`]).
    Run { socket: String },
    /// Kill all processes of the task, flush its log, and exit.
    Kill,
    /// Kill all processes of the task immediately, including its log writer.
    KillNow,
    /// With a descriptor: map this [`crate::timer_page::TimerPage`]. Without one: read the page again, because its time has moved
    /// earlier.
    Deadline,
    /// Use the attached socket as the command's standard input ([`crate::withdrawal`]). Sent only before [`Self::Go`].
    Input,
    /// Run a health check.
    Check { id: u64, argv: Vec<String>, timeout_ms: u64 },
    /// Only from an init to its health check process: forward a pending readiness notification, then send [`FromInit::Flushed`].
    Flush,
}

/// From an init to the guard. The kernel attaches the sender's PID, translated to the guard's namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FromInit {
    /// The init is ready.
    Hello {
        notes: Vec<String>,
        /// Whether it understands [`ToInit::Deadline`] and [`ToInit::KillNow`].
        #[serde(default)]
        takes_deadline: bool,
        /// Whether it understands [`ToInit::Stop`].
        #[serde(default)]
        takes_stop: bool,
        /// Whether it understands [`ToInit::SignalAll`] and [`ToInit::Run`].
        #[serde(default)]
        takes_calls: bool,
        /// Whether it leaves reaping to a process of ordinary priority.
        #[serde(default)]
        has_reaper: bool,
    },
    /// Sent by the task's process itself just before its exec.
    Exec,
    /// The command was executed.
    Started,
    /// The command could not be started.
    Failed { step: String, errno: i32 },
    /// The task has reported that it is ready.
    Ready,
    /// The time on the timer page has passed, and the init has killed the task. This is irrevocable (R4).
    Lapsed,
    /// The main process has exited, and the task's other processes have been killed.
    Exited {
        how: ExitHow,
        log_dropped_bytes: u64,
        /// The programs that were still running when the grace period expired, or when the main process exited by itself with
        /// status 0. Empty if their names cannot be determined.
        #[serde(default)]
        killed: Option<String>,
    },
    /// A health check has finished. `how` is `None` if it timed out.
    Checked {
        id: u64,
        how: Option<ExitHow>,
        /// See [`crate::protocol::Reply::Checked`].
        #[serde(default, skip_serializing_if = "String::is_empty")]
        output: String,
    },
    /// The reply to [`ToInit::Flush`]. The guard never receives it.
    Flushed,
}

/// A received message with its ancillary data.
pub(crate) struct Received {
    pub(crate) bytes: Vec<u8>,
    pub(crate) fds: Vec<OwnedFd>,
    /// The sender's process id; only with [`with_credentials`].
    pub(crate) pid: Option<Pid>,
}

impl Received {
    /// Parses the JSON. Returns `None` if this version does not know the message.
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.bytes).ok()
    }
}

/// Creates a socket pair. Both ends are close-on-exec.
pub(crate) fn pair() -> nix::Result<(OwnedFd, OwnedFd)> {
    socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)
}

/// Enables `SO_PASSCRED`, so that each message received on `end` carries its sender's PID.
pub(crate) fn with_credentials(end: &OwnedFd) -> nix::Result<()> {
    setsockopt(end, sockopt::PassCred, &true)
}

/// Sends bytes without blocking. Fails with `EAGAIN`, and drops the message, if the socket's buffer is full.
pub(crate) fn send_bytes(end: BorrowedFd<'_>, bytes: &[u8]) -> nix::Result<()> {
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    send(end.as_raw_fd(), bytes, flags).map(drop)
}

/// Sends a message as JSON; `EMSGSIZE` when it is too long.
pub(crate) fn send_json<T: Serialize>(end: BorrowedFd<'_>, message: &T) -> nix::Result<()> {
    let bytes = serde_json::to_vec(message).map_err(|_| Errno::EINVAL)?;
    if bytes.len() > MESSAGE_BYTES_MAX { Err(Errno::EMSGSIZE) } else { send_bytes(end, &bytes) }
}

/// Sends bytes with descriptors.
pub(crate) fn send_fds(end: BorrowedFd<'_>, bytes: &[u8], fds: &[BorrowedFd<'_>]) -> nix::Result<()> {
    let fds: Vec<RawFd> = fds.iter().map(AsRawFd::as_raw_fd).collect();
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    let control = [ControlMessage::ScmRights(&fds)];
    sendmsg::<()>(end.as_raw_fd(), &[IoSlice::new(bytes)], &control, flags, None).map(drop)
}

/// Receives one message; `None` when the other end is closed.
///
/// # Errors
/// `EAGAIN` if no message is queued and `wait` is false.
pub(crate) fn receive(end: &impl AsFd, wait: bool) -> nix::Result<Option<Received>> {
    let wait_flag = if wait { MsgFlags::empty() } else { MsgFlags::MSG_DONTWAIT };
    // Peek at the length first, so that a small message does not touch the pages of a large buffer.
    let length =
        recv(end.as_fd().as_raw_fd(), &mut [], MsgFlags::MSG_PEEK | MsgFlags::MSG_TRUNC | wait_flag)?;
    let mut buffer = vec![0; length];
    let mut control = nix::cmsg_space!([RawFd; 2], nix::sys::socket::UnixCredentials);
    let flags = MsgFlags::MSG_CMSG_CLOEXEC | wait_flag;
    let mut received = Received { bytes: Vec::new(), fds: Vec::new(), pid: None };
    let count = {
        let mut space = [IoSliceMut::new(&mut buffer)];
        let message = recvmsg::<()>(end.as_fd().as_raw_fd(), &mut space, Some(&mut control), flags)?;
        for part in message.cmsgs()? {
            match part {
                ControlMessageOwned::ScmRights(fds) => {
                    // SAFETY: the kernel has just created these descriptors for this process, so nothing else owns them.
                    received.fds.extend(fds.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
                }
                ControlMessageOwned::ScmCredentials(credentials) if credentials.pid() > 0 => {
                    received.pid = Some(Pid::from_raw(credentials.pid()));
                }
                _ => {}
            }
        }
        message.bytes
    };
    if count == 0 {
        return Ok(None);
    }
    buffer.truncate(count);
    received.bytes = buffer;
    Ok(Some(received))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn send_to_a_full_socket_does_not_block() {
        let (ours, _theirs) = pair().unwrap();
        let send = || send_bytes(ours.as_fd(), &[0; 1000]);
        let send_with = || send_fds(ours.as_fd(), &[0; 1000], &[ours.as_fd()]);
        while send().is_ok() {}
        assert_eq!([send(), send_with()], [Err(Errno::EAGAIN); 2]);
    }

    #[test]
    fn largest_message_arrives_and_passed_fds_are_close_on_exec() {
        let (ours, theirs) = pair().unwrap();
        send_fds(ours.as_fd(), b"x", &[ours.as_fd()]).unwrap();
        assert!(crate::fixture::is_closed_by_exec(&receive(&theirs, false).unwrap().unwrap().fds[0]));
        let send = |bytes: usize| send_json(ours.as_fd(), &"x".repeat(bytes - 2));
        assert_eq!([MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX + 1].map(send), [Ok(()), Err(Errno::EMSGSIZE)]);
        assert_eq!(receive(&theirs, false).unwrap().unwrap().bytes.len(), MESSAGE_BYTES_MAX);
    }
}
