//! `postmaster.pid` and the lock files of sockets. After a crash they name a process of a PID namespace that no longer
//! exists, and PostgreSQL would mistake any process with that number for a running server.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use nix::unistd::Pid;

use super::remove_file;
use crate::replica::backend::Error;
use crate::replica::log_line;
use crate::task_clock;

const LOCK_FILE: &str = "postmaster.pid";
/// The line with the key and ID of the shared memory segment, counted from 0.
const SEGMENT_LINE: usize = 6;
const STATUS_LINE: usize = 7;
/// A starting postmaster records its segment within this time.
const STARTUP_TIME: Duration = Duration::from_secs(1);
const SEGMENTS: &str = "/proc/sysvipc/shm";

fn line(data: &Path, index: usize) -> Option<String> {
    let text = fs::read(data.join(LOCK_FILE)).ok()?;
    String::from_utf8_lossy(&text).lines().nth(index).map(|line| line.trim().to_owned())
}

/// The PID of the postmaster. It is meaningful only for a server that this run has started.
pub(super) fn postmaster(data: &Path) -> Option<Pid> {
    line(data, 0)?.parse().ok().filter(|pid| *pid > 1).map(Pid::from_raw)
}

/// Whether the server accepts connections. Unlike an attempt to connect, this writes nothing to its log.
pub(super) fn is_ready(data: &Path) -> bool {
    line(data, STATUS_LINE).is_some_and(|status| status == "ready")
}

/// The number of processes attached to a segment, which is given as in the lock file.
fn attached(table: &str, segment: &str) -> u64 {
    // The kernel prints the key as a signed number, and PostgreSQL as an unsigned one.
    let identify = |text: &str| {
        let mut numbers = text.split_whitespace().map(|word| word.parse::<i128>().ok());
        Some((numbers.next()?? & 0xffff_ffff, numbers.next()??))
    };
    let row = identify(segment).and_then(|wanted| table.lines().find(|row| identify(row) == Some(wanted)));
    row.and_then(|row| row.split_whitespace().nth(6)?.parse().ok()).unwrap_or(0)
}

/// Removes the lock file of a dead server. Every process of a live one is attached to its shared memory. The next postmaster
/// removes the abandoned segment.
pub(in crate::replica) async fn release(data: &Path) -> Result<(), Error> {
    let path = data.join(LOCK_FILE);
    if !path.exists() {
        return Ok(());
    }
    if line(data, SEGMENT_LINE).is_none_or(|segment| segment.is_empty()) {
        task_clock::sleep(STARTUP_TIME).await;
    }
    let table = fs::read_to_string(SEGMENTS).map_err(Error::io("read", Path::new(SEGMENTS)))?;
    if attached(&table, &line(data, SEGMENT_LINE).unwrap_or_default()) > 0 {
        return Err(Error::Failed(format!(
            "another PostgreSQL server is running on {0}; stop it, for example with 'pg_ctl stop -D {0}'",
            data.display()
        )));
    }
    remove_file(&path)
}

/// Removes the lock file of a socket on which nothing listens.
pub(super) async fn release_socket(socket: &Path) {
    let connected = tokio::net::UnixStream::connect(socket).await;
    if connected
        .is_err_and(|error| [ErrorKind::ConnectionRefused, ErrorKind::NotFound].contains(&error.kind()))
        && let Err(error) = remove_file(Path::new(&format!("{}.lock", socket.display())))
    {
        log_line(error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_matched_by_key_and_id() {
        let table = "key shmid perms size cpid lpid nattch\n 77 5 600 56 1 1 6\n -2 9 600 56 1 1 3\n";
        let segments = ["77 5", "78 5", "18446744073709551614 9", ""];
        assert_eq!(segments.map(|segment| attached(table, segment)), [6, 0, 3, 0]);
    }
}
