//! The data directory: its lock and permissions, the node it belongs to, and its format version.
//!
//! ```text
//! agent.lock      held by the running agent
//! FORMAT          the version of this layout
//! identity.json   this node's identity, cluster and host
//! raft/log/       the Raft log
//! raft/snapshots/ snapshots
//! history/        derived data
//! tls/, keys/     credentials and keys
//! superseded.json present if a recovered cluster has replaced this node's
//! retired/        memberships that `muster recover` has replaced
//! ```

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use super::FileError;
use super::{durable, switch};

/// The version of the layout that this agent reads and writes.
pub const FORMAT: u32 = 1;
/// With less free space than this, the agent warns and writes no snapshots, to leave space for the log.
pub const HEADROOM_BYTES: u64 = 256 << 20;

const LOCK_FILE: &str = "agent.lock";
const FORMAT_FILE: &str = "FORMAT";
pub(crate) const IDENTITY_FILE: &str = "identity.json";
const RETIRED_FILE: &str = "identity.left.json";
const MACHINE_ID_FILES: [&str; 2] = ["/etc/machine-id", "/var/lib/dbus/machine-id"];

/// Which node of which cluster a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The cluster's identity, 32 hexadecimal digits.
    pub cluster_id: String,
    /// The cluster's name, for display.
    pub cluster_name: String,
    /// The node's identity.
    pub node_id: u64,
    /// The node's name.
    pub node_name: String,
    /// The cluster's incarnation: a restore or recovery increases it.
    pub incarnation: u64,
    /// The host's machine-id when the directory was created; empty when the host has none.
    pub machine_id: String,
}

/// Why a data directory can't be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// Another agent is using it.
    #[error(
        "another agent is using {}, so this host is already a node (see 'musterctl status'): stop that agent first, \
         or give a second agent its own data_dir",
        path.display()
    )]
    InUse { path: PathBuf },
    /// A later version wrote it.
    #[error(
        "{} has format {found}, but this version of Muster reads formats up to {FORMAT}: start the version that \
         wrote it, or a later one",
        path.display()
    )]
    NewerFormat {
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// A file cannot be parsed.
    #[error("{} is damaged ({detail}): restore this file, or move the directory away and join again as a new node", path.display())]
    Damaged { path: PathBuf, detail: String },
    /// The directory was created on another host.
    #[error(
        "{} belongs to node '{node}' on the host with machine-id {recorded}, but this host has {actual}: \
         it looks like a copy of a disk image. Two hosts with the same identity could both run an \
         exclusive service. If this is a copy, move the directory away and join as a new node; if it is \
         the same host with a new machine-id, set machine_id in its identity.json",
        path.display()
    )]
    ForeignHost {
        path: PathBuf,
        /// The node that it belongs to.
        node: String,
        /// The machine-id on record.
        recorded: String,
        /// The machine-id of this host.
        actual: String,
    },
    /// It holds an identity already.
    #[error(
        "{} already belongs to node '{node}' of cluster '{cluster}': to start over, move it away first",
        path.display()
    )]
    Taken {
        path: PathBuf,
        /// Its node.
        node: String,
        /// Its cluster.
        cluster: String,
    },
}

/// An open data directory, locked for this process.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    identity: Option<Identity>,
    machine_id: String,
    _lock: Flock<File>,
}

impl DataDirectory {
    /// Opens or creates the directory, takes its lock, and checks format and identity against this host.
    ///
    /// # Errors
    /// [`DirectoryError`]. Nothing has been changed in that case, except that the directory and its lock file may have been
    /// created.
    pub fn open(path: &Path) -> Result<Self, DirectoryError> {
        Self::open_on(path, &machine_id())
    }

    /// [`Self::open`] with the host's machine-id as an argument.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_on(path: &Path, machine_id: &str) -> Result<Self, DirectoryError> {
        durable::create_directory(path)?;
        restrict_to_owner(path)?;
        let lock = lock(path)?;
        let is_new = check_format(path)?;
        switch::complete(path)?;
        let identity = read_identity(path)?;
        if is_new {
            durable::replace_file(&path.join(FORMAT_FILE), format!("{FORMAT}\n").as_bytes())?;
        }
        if let Some(identity) = &identity {
            check_host(path, identity, machine_id)?;
        }
        Ok(Self { path: path.to_owned(), identity, machine_id: machine_id.to_owned(), _lock: lock })
    }

    /// The node that the directory belongs to; none before `init` or `join`.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// The directory itself.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// This host's machine-id, for a new identity.
    #[must_use]
    pub fn machine_id(&self) -> &str {
        &self.machine_id
    }

    /// The directory of the Raft log and the snapshots.
    #[must_use]
    pub fn raft(&self) -> PathBuf {
        self.path.join("raft")
    }

    /// The directory of the history.
    #[must_use]
    pub fn history(&self) -> PathBuf {
        self.path.join("history")
    }

    /// Gives the directory its permanent identity.
    ///
    /// # Errors
    /// [`DirectoryError::Taken`] when it has one, or [`DirectoryError::File`].
    pub fn claim(&mut self, identity: Identity) -> Result<(), DirectoryError> {
        if let Some(owner) = &self.identity {
            return Err(DirectoryError::Taken {
                path: self.path.clone(),
                node: owner.node_name.clone(),
                cluster: owner.cluster_name.clone(),
            });
        }
        // A log without an identity belongs to a node that has left, and must not be mistaken for the new node's.
        let old = self.raft();
        if old.exists() {
            let aside = self.path.join(format!("raft.left-{}", identity.node_id));
            fs::rename(&old, &aside).map_err(FileError::of("rename", &old))?;
        }
        self.write_identity(identity)
    }

    fn write_identity(&mut self, identity: Identity) -> Result<(), DirectoryError> {
        identity.write(&self.path)?;
        self.identity = Some(identity);
        Ok(())
    }

    /// Creates an empty directory for the files of a new membership, and discards an unfinished one.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn stage(&self) -> Result<PathBuf, FileError> {
        switch::stage(&self.path)
    }

    /// Retires the current membership and installs the staged one. Returns the directory with the retired files, if there
    /// were any. After a crash, [`Self::open`] finds either the old membership or the new one.
    ///
    /// # Errors
    /// [`DirectoryError`].
    pub fn switch_to_staged(&mut self) -> Result<Option<PathBuf>, DirectoryError> {
        switch::commit(&self.path)?;
        let retired = switch::complete(&self.path)?;
        self.identity = read_identity(&self.path)?;
        Ok(retired)
    }

    /// Checks that [`Self::switch_to_staged`] can retire the membership's files.
    ///
    /// # Errors
    /// [`DirectoryError`] if one of them is a separate file system.
    pub fn check_switch(&self) -> Result<(), DirectoryError> {
        Ok(switch::check(&self.path)?)
    }
}

impl Identity {
    /// Writes the identity file of a directory durably.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn write(&self, directory: &Path) -> Result<(), FileError> {
        let mut text = serde_json::to_vec_pretty(self).expect("an identity has only strings and numbers");
        text.push(b'\n');
        durable::replace_file(&directory.join(IDENTITY_FILE), &text)
    }
}

/// The free space of the file system that is available to unprivileged users.
///
/// # Errors
/// [`FileError`] if the file system cannot be queried.
pub fn free_bytes(path: &Path) -> Result<u64, FileError> {
    let stat = nix::sys::statvfs::statvfs(path)
        .map_err(|errno| FileError::of("measure the free space of", path)(errno.into()))?;
    Ok(stat.blocks_available().saturating_mul(stat.fragment_size()))
}

/// Moves aside the identity of a node that has left, so that the directory can be claimed for a new one.
///
/// # Errors
/// When the file can't be renamed.
pub fn retire(directory: &Path) -> io::Result<PathBuf> {
    let retired = directory.join(RETIRED_FILE);
    fs::rename(directory.join(IDENTITY_FILE), &retired)?;
    Ok(retired)
}

/// Whether [`retire`] has ever archived an identity in this directory.
#[must_use]
pub fn has_left(directory: &Path) -> bool {
    directory.join(RETIRED_FILE).exists()
}

/// Whether less than [`HEADROOM_BYTES`] are free. Returns false if the file system cannot be queried, because the result only
/// causes warnings and deferrals.
#[must_use]
pub fn is_short_of_space(path: &Path) -> bool {
    free_bytes(path).is_ok_and(|free| free < HEADROOM_BYTES)
}

/// This host's machine-id; empty when it has none.
#[must_use]
pub fn machine_id() -> String {
    let read = |path| fs::read_to_string(path).ok();
    MACHINE_ID_FILES.into_iter().find_map(read).map(|id| id.trim().to_owned()).unwrap_or_default()
}

/// The directory holds keys, so any group and world permissions, as a package or a careless copy may set them, are removed. Other
/// users then cannot reach its contents, whatever permissions those have.
fn restrict_to_owner(path: &Path) -> Result<(), FileError> {
    let metadata = fs::metadata(path).map_err(FileError::of("read the metadata of", path))?;
    let mode = metadata.permissions().mode() & 0o7777;
    if mode & 0o077 == 0 {
        return Ok(());
    }
    fs::set_permissions(path, fs::Permissions::from_mode(0o700))
        .map_err(FileError::of("restrict the permissions of", path))?;
    tracing::warn!(
        path = %path.display(),
        mode = format!("{mode:o}"),
        "the data directory contains keys and was accessible to other users; changed its mode to 700"
    );
    Ok(())
}

fn lock(path: &Path) -> Result<Flock<File>, DirectoryError> {
    let lock_path = path.join(LOCK_FILE);
    let file = fs::OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&lock_path)
        .map_err(FileError::of("open", &lock_path))?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(lock),
        Err((_, nix::Error::EWOULDBLOCK)) => Err(DirectoryError::InUse { path: path.to_owned() }),
        Err((_, errno)) => Err(FileError::of("lock", lock_path)(errno.into()).into()),
    }
}

/// Checks the format; true when the directory is new and has none yet.
fn check_format(path: &Path) -> Result<bool, DirectoryError> {
    let file = path.join(FORMAT_FILE);
    let text = match fs::read_to_string(&file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // The format file is written first, so without it the directory must hold no other data.
            if path.join(IDENTITY_FILE).exists() || path.join("raft").exists() {
                return Err(DirectoryError::Damaged { path: file, detail: "it is missing".into() });
            }
            return Ok(true);
        }
        Err(error) => return Err(FileError::of("read", file)(error).into()),
    };
    match text.trim().parse::<u32>() {
        Ok(found) if found > FORMAT => Err(DirectoryError::NewerFormat { path: path.to_owned(), found }),
        Ok(_) => Ok(false),
        Err(error) => Err(DirectoryError::Damaged { path: file, detail: error.to_string() }),
    }
}

/// Reads the identity in a data directory, even if another process is using it; `None` if there is none.
///
/// # Errors
/// When it can't be read, or is damaged.
pub fn identity_in(path: &Path) -> Result<Option<Identity>, DirectoryError> {
    read_identity(path)
}

fn read_identity(path: &Path) -> Result<Option<Identity>, DirectoryError> {
    let file = path.join(IDENTITY_FILE);
    let text = match fs::read(&file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(FileError::of("read", file)(error).into()),
    };
    let identity = serde_json::from_slice(&text);
    identity.map(Some).map_err(|error| DirectoryError::Damaged { path: file, detail: error.to_string() })
}

fn check_host(path: &Path, identity: &Identity, machine_id: &str) -> Result<(), DirectoryError> {
    // A host without a machine-id (some containers) can't be distinguished from another one.
    if identity.machine_id.is_empty() || machine_id.is_empty() || identity.machine_id == machine_id {
        return Ok(());
    }
    Err(DirectoryError::ForeignHost {
        path: path.to_owned(),
        node: identity.node_name.clone(),
        recorded: identity.machine_id.clone(),
        actual: machine_id.to_owned(),
    })
}
