//! File locks that coordinate the runners of an instance. The kernel releases them when a runner is killed.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use crate::container::release::{RUN_DIRECTORY, run_directory};
use crate::engine::Kind;
use crate::task_clock;

/// How long a runner waits while another one creates or removes the networks.
const WAIT_TIME: Duration = Duration::from_secs(120);
const WAIT_PAUSE: Duration = Duration::from_millis(20);
/// How long a start waits for the agent's removals, which may free a port or a subnet that it needs.
const REMOVAL_WAIT_TIME: Duration = Duration::from_secs(5);
/// The agent has a shared lock on this file while it removes networks.
const REMOVAL_FILE: &str = "removal";

/// The exclusive right to create and remove the networks of an instance.
pub(super) struct Setup {
    path: PathBuf,
    /// The file that running containers lock. It is opened only under this lock.
    users: PathBuf,
    _held: Flock<File>,
}

/// Keeps the networks of an instance from being removed.
pub(super) struct User {
    _held: Flock<File>,
}

fn users_suffix(engine: Kind) -> String {
    format!("+{}.users", engine.name())
}

fn users_file(engine: Kind, instance: &str) -> PathBuf {
    // No name has a '+'.
    Path::new(RUN_DIRECTORY).join(instance.replace('/', "+") + &users_suffix(engine))
}

/// Whether an instance is among the [`known`] ones.
pub(super) fn is_known(engine: Kind, instance: &str) -> bool {
    users_file(engine, instance).exists()
}

/// The instances whose networks have been used since the boot, and not removed.
pub(super) fn known(engine: Kind) -> BTreeSet<String> {
    let suffix = users_suffix(engine);
    let entries = fs::read_dir(RUN_DIRECTORY).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(&suffix)?.replace('+', "/")))
        .collect()
}

fn try_lock(path: &Path, kind: FlockArg) -> io::Result<Option<Flock<File>>> {
    match Flock::lock(OpenOptions::new().append(true).create(true).open(path)?, kind) {
        Ok(held) => Ok(Some(held)),
        Err((_, Errno::EWOULDBLOCK)) => Ok(None),
        Err((_, errno)) => Err(errno.into()),
    }
}

/// Makes starts wait while the result exists. Returns `None` in the moment in which one of them tests the lock.
pub(super) fn announce_removal() -> Option<Flock<File>> {
    try_lock(&Path::new(RUN_DIRECTORY).join(REMOVAL_FILE), FlockArg::LockSharedNonblock).ok()?
}

/// Waits, for a limited time, until the agent is removing no networks.
pub(super) async fn wait_for_removals() {
    let path = Path::new(RUN_DIRECTORY).join(REMOVAL_FILE);
    let begin = task_clock::now();
    while matches!(try_lock(&path, FlockArg::LockExclusiveNonblock), Ok(None))
        && begin.elapsed() < REMOVAL_WAIT_TIME
    {
        task_clock::sleep(WAIT_PAUSE).await;
    }
}

impl Setup {
    pub async fn acquire(engine: Kind, instance: &str) -> io::Result<Self> {
        let waiting = async {
            loop {
                match Self::try_acquire(engine, instance)? {
                    Some(setup) => return Ok(setup),
                    None => task_clock::sleep(WAIT_PAUSE).await,
                }
            }
        };
        let late =
            |_| io::Error::other("another of its tasks has been waiting for the engine for two minutes");
        task_clock::timeout(WAIT_TIME, waiting).await.map_err(late)?
    }

    pub fn try_acquire(engine: Kind, instance: &str) -> io::Result<Option<Self>> {
        run_directory()?;
        let users = users_file(engine, instance);
        let path = users.with_extension("setup");
        let Some(held) = try_lock(&path, FlockArg::LockExclusiveNonblock)? else { return Ok(None) };
        // Its previous owner may have deleted the file since it was opened.
        Ok((held.metadata()?.nlink() > 0).then(|| Self { path, users, _held: held }))
    }

    /// Whether no [`User`] exists.
    pub fn is_unused(&self) -> io::Result<bool> {
        Ok(try_lock(&self.users, FlockArg::LockExclusiveNonblock)?.is_some())
    }

    pub fn enter(&self) -> io::Result<User> {
        let held = try_lock(&self.users, FlockArg::LockSharedNonblock)?.ok_or(io::ErrorKind::WouldBlock)?;
        Ok(User { _held: held })
    }

    /// Removes an unused instance from [`known`].
    pub fn forget(&self) -> io::Result<()> {
        fs::remove_file(&self.users)
    }
}

impl Drop for Setup {
    fn drop(&mut self) {
        // A file that stays is used again.
        let _kept = fs::remove_file(&self.path);
    }
}
