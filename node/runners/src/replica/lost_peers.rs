//! Applies the keepalive limit of a database's connection also while it has unacknowledged data.
//!
//! The kernel sends no keepalives then, and retransmits for 15 minutes, during which the session keeps its locks.
//! `TCP_USER_TIMEOUT` is no remedy: only PostgreSQL offers it, and it also disconnects a live client that does not read.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use muster_base::tcp_table::{Namespace, Socket, state};
use muster_guard::pidfd::Process;
use nix::sys::socket::{getsockopt, setsockopt, sockopt};
use nix::sys::stat::fstat;
use nix::unistd::{Pid, geteuid};

use super::{log_line, process_tree};
use crate::task_clock::{self, Instant};

/// The pause between two readings of the kernel's connection tables.
const INTERVAL: Duration = Duration::from_secs(2);
/// Fewer unanswered packets can be ordinary losses: the probes of a full receive window are up to two minutes apart.
const MIN_UNANSWERED: u32 = 3;

/// A connection whose latest packets are unanswered.
#[derive(Clone, Copy)]
struct Silence {
    since: Instant,
    /// Consecutive retransmissions and probes.
    unanswered: u32,
    queued_bytes: u32,
}

/// By the inode of the socket.
type Silences = BTreeMap<u64, Silence>;

/// Runs until the runner exits.
pub(super) async fn watch() {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    if status.lines().any(|line| line == "Seccomp:\t2") {
        // The filter may kill a process that calls pidfd_getfd.
        return log_line("this task has a system call filter, so only keepalives detect lost clients");
    }
    let mut known = Silences::new();
    let mut has_failed = false;
    loop {
        if known.is_empty() {
            tokio::time::sleep(INTERVAL).await;
        } else {
            task_clock::sleep(INTERVAL).await;
        }
        let round = tokio::task::spawn_blocking(move || {
            let current = update(&known, Namespace::Host.sockets(), geteuid().as_raw(), task_clock::now());
            (close_lost(&current), current)
        });
        let Ok((result, current)) = round.await else { return };
        known = current;
        if let Err(error) = result
            && !std::mem::replace(&mut has_failed, true)
        {
            log_line(format_args!(
                "cannot close the connection of a lost peer: {error}; this needs Linux 5.6, and kernel.yama.ptrace_scope below 2"
            ));
        }
    }
}

/// Finds the user's silent connections. A counter that has fallen shows a response.
fn update(known: &Silences, sockets: impl Iterator<Item = Socket>, user: u32, now: Instant) -> Silences {
    let silence_of = |socket: Socket| {
        let unanswered = socket.retransmissions.saturating_add(socket.probes);
        if socket.state != state::ESTABLISHED || socket.owner != user || unanswered == 0 {
            return None;
        }

        let queued_bytes = socket.unacknowledged;
        let before = known
            .get(&socket.inode)
            .filter(|it| it.unanswered <= unanswered && it.queued_bytes <= queued_bytes);
        Some((socket.inode, Silence { since: before.map_or(now, |it| it.since), unanswered, queued_bytes }))
    };
    sockets.filter_map(silence_of).collect()
}

/// Closes the connections of the runner's descendants that have exceeded their limits.
fn close_lost(silences: &Silences) -> io::Result<()> {
    let is_suspect = |it: &&Silence| it.unanswered >= MIN_UNANSWERED && it.queued_bytes > 0;
    let mut result = Ok(());
    if !silences.values().any(|it| is_suspect(&it)) {
        return result;
    }
    for pid in process_tree::descendants() {
        for (number, inode) in sockets(pid) {
            let Some(silence) = silences.get(&inode).filter(is_suspect) else { continue };
            match Process::open(pid.as_raw()).and_then(|process| process.descriptor(number)) {
                // The process may have reused the number.
                Ok(socket) if fstat(&socket).is_ok_and(|found| found.st_ino == inode) => {
                    let _already_closed = close_if_expired(&socket.into(), silence.since.elapsed());
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported
                    ) =>
                {
                    result = Err(error)
                }
                Ok(_) | Err(_) => {}
            }
        }
    }
    result
}

/// The descriptor and the inode of each socket of a process.
fn sockets(pid: Pid) -> impl Iterator<Item = (i32, u64)> {
    fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().filter_map(|entry| {
        let target = fs::read_link(entry.path()).ok()?;
        let inode = target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()?;
        Some((entry.file_name().to_str()?.parse().ok()?, inode))
    })
}

/// The limit is read from the socket, so the settings of the server and of the session apply.
fn close_if_expired(socket: &TcpStream, silence: Duration) -> io::Result<()> {
    let probing = getsockopt(socket, sockopt::TcpKeepInterval)?
        .saturating_mul(getsockopt(socket, sockopt::TcpKeepCount)?);
    let limit = getsockopt(socket, sockopt::TcpKeepIdle)?.saturating_add(probing);
    let has_limit =
        getsockopt(socket, sockopt::KeepAlive)? && getsockopt(socket, sockopt::TcpUserTimeout)? == 0;
    if !has_limit || silence < Duration::from_secs(limit.into()) {
        return Ok(());
    }
    log_line(format_args!(
        "closing the connection with {}, which has not responded for {limit} s",
        socket.peer_addr()?
    ));
    // The server's close then discards the queued data.
    setsockopt(socket, sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 })?;
    socket.shutdown(Shutdown::Both)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn peer_counts_as_silent_until_it_responds() {
        let (mut known, begin) = (Silences::new(), task_clock::now());
        // The time, the queued bytes, the retransmissions, the probes, and the start of the silence.
        for (second, queued, retransmissions, probes, expected) in [
            (0, 9000, 0, 0, None),
            (1, 0, 0, 1, Some(1)),
            (2, 90, 10, 1, Some(1)),
            (3, 90, 2, 0, Some(3)),
            (4, 80, 2, 0, Some(4)),
            (5, 80, 0, 0, None),
        ] {
            let line = format!(
                "0: 0100000A:1538 0200000A:9C40 01 {queued:08X}:00000000 01:00000014 {retransmissions:08X} 104 {probes} 77 2"
            );
            known =
                update(&known, Socket::parse(&line).into_iter(), 104, begin + Duration::from_secs(second));
            assert_eq!(known.get(&77).map(|it| (it.since - begin).as_secs()), expected, "{second}");
        }
    }

    #[test]
    fn only_the_keepalive_limit_of_the_socket_closes_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        for (keepalive, user_timeout_ms, seconds, is_closed) in
            [(true, 0, 17, true), (true, 0, 16, false), (false, 0, 17, false), (true, 60_000, 17, false)]
        {
            let mut socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            setsockopt(&socket, sockopt::KeepAlive, &keepalive).unwrap();
            setsockopt(&socket, sockopt::TcpKeepIdle, &5).unwrap();
            setsockopt(&socket, sockopt::TcpKeepInterval, &3).unwrap();
            setsockopt(&socket, sockopt::TcpKeepCount, &4).unwrap();
            setsockopt(&socket, sockopt::TcpUserTimeout, &user_timeout_ms).unwrap();
            close_if_expired(&socket, Duration::from_secs(seconds)).unwrap();
            assert_eq!(socket.write_all(b"x").is_err(), is_closed, "{keepalive} {user_timeout_ms} {seconds}");
        }
    }
}
