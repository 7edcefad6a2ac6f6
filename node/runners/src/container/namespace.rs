//! Exposes the task's PID namespace, or a new one inside it, under a path that an engine can open.
//!
//! ```text
//!   /proc/NUMBER/root/tmp/TOKEN   the namespace, mounted on a file that only this process sees
//! ```
//!
//! The path resolves to the namespace while this process lives and to nothing afterwards, even if its process ID is
//! reused. An engine that was suspended in the middle of a start therefore cannot start the container later, in a
//! namespace where nothing would kill it.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use muster_guard::pidfd::Process;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::getpid;
use serde_json::{Value, json};

use super::runtime;
use crate::engine::Kind;

const PROC: &str = "/proc";
const OWN: &str = "/proc/self/ns/pid";
/// Exists on every host, and this process does not use its contents.
const PLACE: &str = "/tmp";

/// Provides paths to PID namespaces that end with this task.
pub struct Namespace {
    /// The ID of this process on the host.
    number: i32,
}

impl Namespace {
    /// Prepares the paths. Afterwards `/proc` shows the host's processes as the engine sees them, and not only the task's.
    pub fn find() -> io::Result<Self> {
        let number = reveal_host()?;
        mount(Some("tmpfs"), PLACE, Some("tmpfs"), MsFlags::empty(), Some("mode=0700"))?;
        Ok(Self { number })
    }

    /// Returns a path to the task's namespace.
    pub fn of_task(&self) -> io::Result<String> {
        self.expose(OWN)
    }

    /// Returns a path to a new namespace inside the task's. It has no process, so the first one to enter becomes its PID 1, and
    /// it can be used for only one start. `None`: the kernel cannot open such a namespace. Must be called on the main thread.
    pub fn nested(&self) -> io::Result<Option<String>> {
        let own = File::open(OWN)?;
        let process = Process::open(getpid().as_raw())?;
        unshare(CloneFlags::CLONE_NEWPID)?;
        let nested = process.children_namespace();
        // Until this is undone, this process cannot start a thread.
        setns(own, CloneFlags::CLONE_NEWPID)?;
        match nested {
            Ok(nested) => self.expose(&format!("/proc/self/fd/{}", nested.as_raw_fd())).map(Some),
            Err(error) if error.raw_os_error() == Some(Errno::ENOTTY as i32) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn expose(&self, namespace: &str) -> io::Result<String> {
        let token = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let file = format!("{PLACE}/{token:016x}");
        File::create_new(&file)?;
        mount(Some(namespace), file.as_str(), None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        Ok(format!("{PROC}/{}/root{file}", self.number))
    }
}

/// Configures the container to start in the namespace at this path.
pub(super) fn put_into(path: &str, container: &mut Value, engine: Kind) {
    match engine {
        Kind::Podman => container["HostConfig"]["PidMode"] = json!(format!("ns:{path}")),
        Kind::Docker => {
            container["HostConfig"]["Runtime"] = json!(runtime::NAME);
            if let Some(env) = container["Env"].as_array_mut() {
                env.push(json!(format!("{}={path}", runtime::VARIABLE)));
            }
        }
    }
}

/// Unmounts the task's `/proc` for this process alone, which reveals the host's. Returns this process's ID on the host.
pub(super) fn reveal_host() -> io::Result<i32> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    if numbers()?.len() == 1 {
        umount2(PROC, MntFlags::MNT_DETACH)?;
    }
    match numbers()?.as_slice() {
        [number, _, ..] => Ok(*number),
        _ => {
            Err(io::Error::other("the task has no PID namespace of its own: the guard needs to run as root"))
        }
    }
}

/// The IDs of this process in each PID namespace, from the one that `/proc` shows to its own.
fn numbers() -> io::Result<Vec<i32>> {
    let status = std::fs::read_to_string(Path::new(PROC).join("self/status"))?;
    let all = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
    Ok(all.split_whitespace().filter_map(|number| number.parse().ok()).collect())
}
