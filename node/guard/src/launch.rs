//! The parameters that the guard passes to the init of a new task.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::fd::OwnedFd;

use nix::sys::memfd::{MFdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use crate::protocol::TaskSpec;

/// How a task is isolated from the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Isolation {
    /// PID and mount namespaces. Requires privileges.
    Namespaces,
    /// PID and mount namespaces inside a user namespace. Requires no privileges.
    UserNamespace,
    /// No namespaces. Processes must be found and killed individually (`stray.rs`).
    Nothing,
}

impl Isolation {
    /// The encoding in messages to a shim.
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Namespaces => 1,
            Self::UserNamespace => 2,
            Self::Nothing => 3,
        }
    }

    pub(crate) const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Namespaces),
            2 => Some(Self::UserNamespace),
            3 => Some(Self::Nothing),
            _ => None,
        }
    }

    /// The flags for `clone`.
    pub(crate) const fn clone_flags(self) -> libc::c_int {
        match self {
            Self::Namespaces => libc::CLONE_NEWPID | libc::CLONE_NEWNS,
            Self::UserNamespace => libc::CLONE_NEWUSER | libc::CLONE_NEWPID | libc::CLONE_NEWNS,
            Self::Nothing => 0,
        }
    }
}

/// The guard's original process settings, from before it raised its priority. They are restored for tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ordinary {
    pub(crate) nice: i32,
    pub(crate) oom_score_adj: i32,
    /// The core dump size limit. `None` if it could not be read.
    #[serde(default)]
    pub(crate) core_bytes: Option<u64>,
}

/// A task to start. The guard passes it through the shim to the init in a memfd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Launch {
    pub(crate) isolation: Isolation,
    pub(crate) spec: TaskSpec,
    pub(crate) ordinary: Ordinary,
    /// The directory of the task's cgroup.
    pub(crate) cgroup: Option<String>,
    /// The process whose mount namespace the task starts from, as a PID in the guard's namespace.
    #[serde(default)]
    pub(crate) mounts_of: Option<i32>,
    /// The task's name in the process list, such as `orders-db/0 main`.
    #[serde(default)]
    pub(crate) name: String,
}

impl Launch {
    /// Serializes the parameters into a memfd.
    pub(crate) fn to_file(&self) -> std::io::Result<OwnedFd> {
        let mut file = File::from(memfd_create(c"launch", MFdFlags::MFD_CLOEXEC)?);
        file.write_all(&serde_json::to_vec(self)?)?;
        file.rewind()?;
        Ok(file.into())
    }

    /// Parses a file written by [`Self::to_file`].
    pub(crate) fn from_file(file: OwnedFd) -> std::io::Result<Self> {
        let mut bytes = Vec::new();
        File::from(file).read_to_end(&mut bytes)?;
        Ok(serde_json::from_slice(&bytes)?)
    }
}
