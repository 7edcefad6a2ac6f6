//! The crash recovery file, which lets the next guard on the same kernel boot take over after a crash (LEASES.md, 'Crash').
//!
//! The file (the *note*) is in the run directory, a tmpfs. It lists the shims and inits, so that the next guard can make sure
//! that they have exited, and holds the session's `Fenced` message, sealed in advance. It does not hold the key, so the next
//! guard can close the session at once but can never continue it.
//!
//! No process is started before the note lists it, and the next guard does nothing until it has read the note and all listed
//! processes have exited.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use muster_core::lease::SessionIdentity;
use muster_core::time::HostInstant;
use serde::{Deserialize, Serialize};

use super::Guard;
use super::clean_up::Unclean;
use super::network::Network;
use crate::atomic_file::{self, Durability, Readers};
use crate::clock;
use crate::datagram;
use crate::launch::Isolation;
use crate::process::Process;
use crate::protocol::{LeasePhase, WatchdogConfig};
use crate::report::report;
use crate::retry::until_known;

const FILE: &str = "guard.succession";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The contents of the crash recovery file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Note {
    /// The kernel's boot ID. The file is ignored after a reboot.
    pub(crate) kernel_boot: String,
    /// Shims and inits.
    pub(crate) processes: Vec<Process>,
    /// The `Fenced` messages of this guard's session, and of any sessions inherited from previous guards.
    pub(crate) fenced: Vec<SealedFenced>,
    /// The tasks that may have left kernel state and need a clean-up.
    #[serde(default)]
    pub(crate) unclean: Vec<Unclean>,
    /// Replaces `fenced` while `unclean` is not empty.
    #[serde(default)]
    pub(crate) fenced_once_clean: Vec<SealedFenced>,
    /// The watchdog whose timer may be running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) watchdog: Option<WatchdogConfig>,
}

/// The part of the file that is parsed first, to decide whether the rest applies.
#[derive(Deserialize)]
struct Boot {
    kernel_boot: String,
}

/// A `Fenced` that can be sent without the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SealedFenced {
    pub(crate) tenure: SessionIdentity,
    pub(crate) heartbeat_ms: u32,
    pub(crate) datagram: Vec<u8>,
    pub(crate) voters: Vec<SocketAddr>,
}

/// Writes the crash recovery file, and sends the `Fenced` messages of previous guards.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CrashRecovery {
    path: PathBuf,
    written: Note,
    /// Sent until a voter answers or a new session is opened.
    inherited: Vec<SealedFenced>,
    next_send_ns: u64,
}

impl CrashRecovery {
    /// Reads the previous guard's file, kills the processes that it lists, and waits until they have exited. Also returns the tasks
    /// that need a clean-up, and the previous guard's watchdog.
    pub(crate) fn enter(run_dir: &Path) -> (Self, Vec<Unclean>, Option<WatchdogConfig>) {
        let path = run_dir.join(FILE);
        // The message includes the path, so that an operator who has verified that nothing is left can remove an unreadable file.
        let subject = format!("the previous guard's processes from {}", path.display());
        let note = until_known(&subject, || read(&path));

        for process in &note.processes {
            if process.kill_and_wait() {
                report!("killed process {} of the previous guard", process.pid());
            }
        }

        // Both kinds are held back until the bound tasks have been cleaned up (`Guard::inherited_end_due_ns`).
        let inherited = [note.fenced, note.fenced_once_clean].concat();
        for fenced in &inherited {
            let session = fenced.tenure.session;
            report!(
                "session {session} of the previous guard is over on this host: its voters are notified once all its \
                 processes have exited"
            );
        }

        let recovery = Self { path, written: Note::default(), inherited, next_send_ns: 0 };
        (recovery, note.unclean, note.watchdog)
    }

    /// Writes the note if it changed.
    ///
    /// # Errors
    /// If the file cannot be written. The previous file lists everything started so far, so it stays valid if nothing else is started.
    pub(crate) fn write(
        &mut self,
        processes: Vec<Process>,
        unclean: Vec<Unclean>,
        session: Option<SealedFenced>,
        watchdog: Option<WatchdogConfig>,
    ) -> io::Result<()> {
        let messages = self.inherited.iter().cloned().chain(session).collect();
        let mut note = Note { kernel_boot: kernel_boot()?, processes, unclean, watchdog, ..Note::default() };
        if note.unclean.is_empty() {
            note.fenced = messages;
        } else {
            note.fenced_once_clean = messages;
        }

        if note != self.written {
            write_whole(&self.path, &note)?;
            self.written = note;
        }
        Ok(())
    }

    /// Stops sending the inherited `Fenced` messages. A new session implies that the previous one is closed (R11).
    pub(crate) fn settle(&mut self) {
        self.inherited.clear();
    }

    /// When the next datagram is due.
    pub(crate) fn due_at_ns(&self) -> Option<u64> {
        (!self.inherited.is_empty()).then_some(self.next_send_ns)
    }

    /// Sends the inherited `Fenced` messages to their voters, once per heartbeat period.
    pub(crate) fn send_due(&mut self, now: HostInstant, network: &Network) {
        let Some(due_at_ns) = self.due_at_ns() else { return };
        if now.boottime_ns < due_at_ns {
            return;
        }

        for fenced in &self.inherited {
            for voter in &fenced.voters {
                network.send(&fenced.datagram, *voter);
            }
        }

        let period_ms = self.inherited.iter().map(|fenced| fenced.heartbeat_ms).min().unwrap_or(50);
        self.next_send_ns = now.boottime_ns + u64::from(period_ms) * 1_000_000;
    }

    /// Stops sending an inherited `Fenced` if the datagram is a voter's `Closed` response for that session.
    pub(crate) fn receive(&mut self, bytes: &[u8]) {
        if let Some(closed) = datagram::read_closed_unverified(bytes) {
            self.inherited.retain(|fenced| fenced.tenure != closed);
        }
    }
}

impl Guard {
    /// Updates the crash recovery file from the current state.
    ///
    /// # Errors
    /// If the file cannot be written. The previous file remains, and nothing that it does not list may be started.
    pub(super) fn note_for_successor(&mut self) -> io::Result<()> {
        let now = clock::now();
        let shims = self.shims.all.iter().filter_map(|shim| shim.process);
        let inits = self.tasks.with_cleaners().filter(|task| task.is_alive()).filter_map(|task| task.init);
        let processes = shims.chain(inits).collect();

        let unclean = self.tasks.all.iter().filter_map(Unclean::of).collect();
        let fenced = self.fenced_for_successor(now);
        self.crash_recovery.write(processes, unclean, fenced, self.watchdog.config().cloned())
    }

    /// The `Fenced` with which the next guard may close this guard's session.
    fn fenced_for_successor(&mut self, now: HostInstant) -> Option<SealedFenced> {
        // Without namespaces, the next guard cannot prove that all processes have exited, so it must not send `Fenced`.
        if self.isolation == Isolation::Nothing {
            return None;
        }
        let session = self.session.as_mut()?;
        if session.phase(now) == LeasePhase::Ended {
            return None;
        }

        Some(SealedFenced {
            tenure: session.lease.tenure(),
            heartbeat_ms: session.heartbeat_ms,
            datagram: session.fenced_in_advance(),
            voters: session.lease.targets().iter().map(|target| target.address).collect(),
        })
    }

    /// Like [`Self::note_for_successor`], but only logs a failure. For callers that start nothing, so the previous file stays valid.
    pub(super) fn renew_note(&mut self) {
        if let Err(error) = self.note_for_successor() {
            report!("cannot write the crash recovery file; no task can start until it is written: {error}");
        }
    }
}

/// Whether the last guard of this kernel boot recorded resources, such as a virtual IP or a mount, that it has not cleaned up.
/// The result is meaningful only while no guard is running.
///
/// # Errors
/// If the crash recovery file cannot be read.
pub fn has_unclean_resources(run_dir: &Path) -> io::Result<bool> {
    read(&run_dir.join(FILE)).map(|note| !note.unclean.is_empty())
}

fn kernel_boot() -> io::Result<String> {
    fs::read_to_string(BOOT_ID).map(|id| id.trim().to_owned())
}

/// Reads the file. Returns an empty note if the file is missing or dates from an earlier kernel boot.
fn read(path: &Path) -> io::Result<Note> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Note::default()),
        Err(error) => return Err(error),
    };

    // If the run directory is on a disk, a power cut can leave a new file empty or filled with zeros.
    if bytes.iter().all(|byte| *byte == 0) {
        return Ok(Note::default());
    }

    let written_in: Boot = serde_json::from_slice(&bytes)?;
    if written_in.kernel_boot != kernel_boot()? {
        return Ok(Note::default());
    }
    Ok(serde_json::from_slice(&bytes)?)
}

fn write_whole(path: &Path, note: &Note) -> io::Result<()> {
    let json = serde_json::to_vec(note)?;
    atomic_file::replace(path, &path.with_extension("new"), &json, Readers::Owner, Durability::None)
        .map_err(|error| error.source)
}

#[cfg(test)]
mod tests {
    use muster_core::id::{ClusterId, Incarnation, NodeId, SessionId};

    use super::*;

    const MS: u64 = 1_000_000;

    fn end_of_a_session() -> SealedFenced {
        let tenure = SessionIdentity {
            cluster: ClusterId(1),
            incarnation: Incarnation(1),
            node: NodeId(7),
            session: SessionId(10),
        };
        SealedFenced { tenure, heartbeat_ms: 50, datagram: vec![1], voters: Vec::new() }
    }

    #[test]
    fn recovery_file_is_valid_until_reboot() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        assert_eq!(read(&path).unwrap(), Note::default(), "there is none");
        let kernel_boot = fs::read_to_string(BOOT_ID).unwrap().trim().to_owned();
        let mut note = Note { kernel_boot, fenced: vec![end_of_a_session()], ..Note::default() };
        write_whole(&path, &note).unwrap();
        assert_eq!(read(&path).unwrap(), note);
        note.kernel_boot.push('0');
        write_whole(&path, &note).unwrap();
        assert_eq!(read(&path).unwrap(), Note::default(), "of another boot");
        fs::write(&path, [0; 100]).unwrap();
        assert_eq!(read(&path).unwrap(), Note::default(), "as a power cut leaves it");
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert!(read(&path).is_err(), "nobody knows what it says");
    }

    #[test]
    fn inherited_fenced_message_is_sent_once_per_heartbeat() {
        let no_network = Network { v4: None, v6: None, overflowed: 0 };
        let mut crash_recovery = CrashRecovery {
            path: PathBuf::new(),
            written: Note::default(),
            inherited: vec![end_of_a_session()],
            next_send_ns: 0,
        };
        for (now_ms, next_ms) in [(100, 150), (149, 150), (150, 200), (201, 251)] {
            crash_recovery.send_due(HostInstant::both(now_ms * MS), &no_network);
            assert_eq!(crash_recovery.due_at_ns(), Some(next_ms * MS), "at {now_ms} ms");
        }
        crash_recovery.settle();
        assert_eq!(crash_recovery.due_at_ns(), None, "a new session is open");
    }
}
