//! The files in which the privileged programs describe the resources of this boot, for each other and for the agent.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use muster_core::id::{Revision, ServiceName};
use muster_core::volume::Endpoint;
use muster_core::volume::report::{Disk, Link, Observation, Usage};
use muster_guard::atomic_file::{self, Durability, Readers};
use rustix::fs::{FlockOperation, flock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::kernel::Kernel;
use super::protocol::{CopyName, Resource};
use super::write_probe::WriteProbe;
use super::{VolumeError, presence};

/// The kernel has one set of DRBD devices, so this does not depend on the agent's run directory. No file in it has a secret.
pub(super) const DIRECTORY: &str = "/run/muster-volumes/.drbd";

/// A resource that Muster has created in the kernel. Programs of other versions read it, so new fields need defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The copy that it is configured for.
    pub name: CopyName,
    /// The location of its pool.
    pub pool: String,
    /// Its devices.
    pub minors: Vec<u32>,
    /// The agent's socket.
    pub(super) agent: PathBuf,
    /// The latest configuration of its connection.
    pub(super) connection: Option<Connection>,
    /// See [`Observation::was_abandoned`].
    pub(super) was_abandoned: bool,
    /// See [`Observation::is_rolled_back`].
    #[serde(default)]
    pub(super) is_rolled_back: bool,
    /// V18: whether it only consists of directories, so that the kernel does not have it.
    #[serde(default)]
    pub is_local: bool,
}

/// The configuration of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Connection {
    pub own: Endpoint,
    pub peer: Endpoint,
    pub port: u16,
    pub peer_number: Revision,
}

impl Connection {
    /// The connection that a resource should have.
    pub fn of(resource: &Resource) -> Option<Self> {
        let peer = resource.directive.peer?;
        Some(Self {
            own: resource.endpoint,
            peer: peer.endpoint,
            port: resource.port,
            peer_number: peer.number,
        })
    }

    /// The local and the remote address, as `drbdsetup` takes them.
    pub fn addresses(&self) -> [String; 2] {
        [self.own, self.peer].map(|endpoint| {
            let family = if endpoint.address.is_ipv4() { "ipv4" } else { "ipv6" };
            format!("{family}:{}", SocketAddr::new(endpoint.address, self.port))
        })
    }
}

impl Record {
    pub(super) fn new(resource: &Resource, agent: &Path) -> Self {
        Self {
            name: resource.name.clone(),
            pool: resource.pool.clone(),
            minors: resource.volumes.iter().map(|volume| volume.minor).collect(),
            agent: agent.to_owned(),
            connection: None,
            was_abandoned: false,
            is_rolled_back: false,
            is_local: false,
        }
    }

    /// Whether it is a local copy of an agent with another run directory, as in `muster dev`.
    #[must_use]
    pub fn is_of_other_agent(&self, run_dir: &Path) -> bool {
        self.is_local && self.agent.parent() != Some(run_dir)
    }
    /// Reads all records. Read them before [`Kernel::read`]: a connection is recorded before it is made, so the observation is
    /// then never attributed to a newer peer (V9).
    ///
    /// # Errors
    /// If the directory exists and cannot be read.
    pub fn all() -> io::Result<Vec<Self>> {
        let entries = match std::fs::read_dir(DIRECTORY) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let files: Vec<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;

        let mut records = Vec::new();
        for file in files {
            let is_record = file.extension().is_some_and(|extension| extension == "json");
            // The file may have been removed since it was listed.
            if is_record && let Some(record) = read(&file)? {
                records.push(record);
            }
        }
        Ok(records)
    }

    pub(super) fn read(service: &ServiceName) -> Result<Option<Self>, VolumeError> {
        let file = path(service, "json");
        read(&file).map_err(VolumeError::io(file.display()))
    }

    pub(super) fn write(&self) -> Result<(), VolumeError> {
        write_json(&path(&self.name.service, "json"), self)
    }

    /// Whether it is this copy, with exactly its volumes. An added volume needs a new resource (V17).
    #[must_use]
    pub fn matches(&self, resource: &Resource) -> bool {
        self.name == resource.name
            && self.is_local == resource.is_local
            && self.minors.iter().eq(resource.volumes.iter().map(|volume| &volume.minor))
    }

    /// The state of the resource.
    ///
    /// # Errors
    /// If it is unknown whether a mount holder is alive.
    pub fn observe(&self, kernel: &Kernel) -> io::Result<Observation> {
        let holder = presence::holder(&self.name.service)?;
        if self.is_local {
            let is_primary = holder.is_some();
            return Ok(Observation {
                link: Link::StandAlone,
                disk: Disk::UpToDate,
                is_primary,
                holder,
                ..Observation::default()
            });
        }

        Ok(Observation {
            peer_number: self.connection.map(|connection| connection.peer_number),
            holder,
            was_abandoned: self.was_abandoned,
            is_rolled_back: self.is_rolled_back,
            ..kernel.observe(&self.minors)
        })
    }

    /// Like [`Self::observe`], but a connection with an outdated address or key counts as one to another peer.
    ///
    /// # Errors
    /// See [`Self::observe`].
    pub fn observe_for(&self, resource: &Resource, kernel: &Kernel) -> io::Result<Observation> {
        let mut seen = self.observe(kernel)?;
        if self.connection != Connection::of(resource) {
            seen.peer_number = None;
        }
        Ok(seen)
    }

    pub(super) fn observe_now(&self) -> Result<Observation, VolumeError> {
        self.observe(&kernel()?).map_err(VolumeError::io(DIRECTORY))
    }
}

pub(super) fn kernel() -> Result<Kernel, VolumeError> {
    Kernel::read().map_err(VolumeError::io("/proc/drbd"))
}

/// The use of a mounted volume, as its holder has last measured it.
#[must_use]
pub fn usage(minor: u32) -> Option<Usage> {
    read(&path(&minor, "usage")).ok()?
}

/// The probe of a mounted volume, as its holder has last published it.
#[must_use]
pub fn write_probe(minor: u32) -> Option<WriteProbe> {
    read(&path(&minor, "probe")).ok()?
}

/// Removes the probe of a previous holder.
pub(super) fn forget_write_probe(minor: u32) {
    let _absent = std::fs::remove_file(path(&minor, "probe"));
}

pub(super) fn path(subject: &impl std::fmt::Display, extension: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{subject}.{extension}"))
}

/// Waits until no other program changes the resource. The lock lasts until the file is closed.
pub(super) fn lock(service: &ServiceName) -> Result<File, VolumeError> {
    let file = path(service, "lock");
    let failed = || VolumeError::io(file.display());
    let lock = open(&file, 0o600).map_err(failed())?;
    flock(&lock, FlockOperation::LockExclusive).map_err(io::Error::from).map_err(failed())?;
    Ok(lock)
}

/// Like [`lock`], but does not wait.
pub(super) fn try_lock(service: &ServiceName) -> Option<File> {
    let lock = File::open(path(service, "lock")).ok()?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive).ok()?;
    Some(lock)
}

fn create_directory() -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o755).create(DIRECTORY)
}

/// Opens a file for reading and writing, and creates it and its directory if necessary.
pub(super) fn open(file: &Path, mode: u32) -> io::Result<File> {
    create_directory()?;
    let opened =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(mode).open(file)?;
    opened.set_permissions(Permissions::from_mode(mode))?;
    Ok(opened)
}

fn read<T: DeserializeOwned>(file: &Path) -> io::Result<Option<T>> {
    match std::fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

pub(super) fn write_json(file: &Path, value: &impl Serialize) -> Result<(), VolumeError> {
    let bytes = serde_json::to_vec(value).map_err(|error| VolumeError::io(file.display())(error.into()))?;
    write(file, &bytes)
}

/// Replaces a file atomically.
pub(super) fn write(file: &Path, bytes: &[u8]) -> Result<(), VolumeError> {
    create_directory().map_err(VolumeError::io(file.display()))?;
    let temporary = atomic_file::with_suffix(file, ".new");
    atomic_file::replace(file, &temporary, bytes, Readers::All, Durability::None)
        .map_err(|error| VolumeError::io(file.display())(error.source))
}

/// Removes a file, and returns whether it existed.
pub(super) fn remove(file: &Path) -> Result<bool, VolumeError> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true).map_err(VolumeError::io(file.display())),
    }
}
