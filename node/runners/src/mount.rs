//! Holds a file system for the other tasks of an instance: mounts it in a new mount namespace, from which theirs are
//! derived, and unmounts it after they exit.
//!
//! Once the lease expires or the guard exits, no more writes may reach a device that another host can mount. Killing
//! all processes is not enough, because the kernel keeps writing back their data. This process therefore briefly
//! outlives them, shuts the file system down, and then flushes the block device's cache (decision 35).

mod content;
mod options;

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_core::spec::driver::mount::Obstacle;
use muster_core::spec::mount::Device;
use muster_guard::{disk, priority};
use nix::errno::Errno;
use nix::mount::{MsFlags, mount, umount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, Signal};

use self::options::Options;
use muster_base::clock;
use muster_base::notify;

/// How long to wait for the kernel to release a device that a previous holder used.
const FREE_WITHIN: Duration = Duration::from_secs(5);
/// The polling interval during that wait.
const LOOKED_EVERY: Duration = Duration::from_millis(2);
/// How long a device may be in use before that is logged.
const LOG_BUSY_AFTER: Duration = Duration::from_secs(1);

/// The description of a mount.
#[derive(Clone, Debug, clap::Args)]
pub struct Order {
    /// Device, directory, or other source that the file system type accepts
    pub(crate) device: String,
    /// Mount point
    pub(crate) path: String,
    /// File system type, or bind
    #[arg(long = "type")]
    pub(crate) kind: String,
    /// Comma-separated mount options
    #[arg(long, default_value = "")]
    pub(crate) options: String,
    /// Other hosts can mount the device as well
    #[arg(long)]
    pub(crate) shared: bool,
    /// The storage fences hosts that no longer own the device
    #[arg(long)]
    pub(crate) fenced: bool,
    /// Path at which to create a link to the host's mount namespace, for containers
    #[arg(long)]
    pub(crate) way_to_host: Option<PathBuf>,
}

/// Why a file system cannot be held.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct MountError {
    cause: Obstacle,
    message: String,
}

impl MountError {
    /// The exit status from which the agent determines the cause.
    #[must_use]
    pub fn exit_status(&self) -> u8 {
        u8::try_from(self.cause.status()).unwrap_or(1)
    }
}

/// Holds the file system until this process is signalled to exit. `log` receives messages for operators.
///
/// # Errors
/// [`MountError`].
pub fn run(order: &Order, log: impl Fn(&str)) -> Result<(), MountError> {
    hold(order, log, || Ok(()))
}

/// Like [`run`]. `when_mounted` is called in the new mount namespace, before the holder reports that it is ready.
pub(crate) fn hold(
    order: &Order,
    log: impl Fn(&str),
    when_mounted: impl FnOnce() -> io::Result<()>,
) -> Result<(), MountError> {
    let _way = order.way_to_host.as_deref().map(HostNamespaceLink::open).transpose().map_err(|error| {
        MountError {
            cause: Obstacle::NotAllowed,
            message: format!(
                "cannot make {} available to containers: cannot create a link in /run: {error}",
                order.path
            ),
        }
    })?;
    order.mount().map_err(|(cause, errno)| {
        let reason = errno.map(|errno| format!(": {}", errno.desc())).unwrap_or_default();
        MountError { cause, message: cause.describe(&order.device, &order.path, &order.kind) + &reason }
    })?;

    // Up to here, the exit of this process undoes everything, because nothing has been written.
    let root = File::open(&order.path);
    let no_shutdown = |part: &str, error: &io::Error| MountError {
        cause: Obstacle::Refused,
        message: format!("{} could not be shut down in time: {part} can't be opened: {error}", order.device),
    };
    if order.shared
        && let Err(error) = &root
    {
        return Err(no_shutdown("its root", error));
    }
    let shared_device = order.shared.then(|| File::open(&order.device)).transpose();
    let shared_device = shared_device.map_err(|error| no_shutdown("the device", &error))?;
    let held = Held { root: Arc::new(Mutex::new(root.ok())) };

    // Ignore other signals, which operators may send to all tasks of a service.
    let blocked = SigSet::all().thread_block();
    if blocked.and_then(|()| held.release_on_signal(shared_device)).is_err() {
        log("cannot wait for signals");
        return Ok(());
    }
    when_mounted().map_err(|error| MountError { cause: Obstacle::Refused, message: error.to_string() })?;

    disk::stay_in_memory();
    // Locked pages are resident only after their first use, so run the shutdown code once, on a file where it has no effect.
    let _no_file_system = File::open("/dev/null").and_then(disk::shut_down);

    log(&format!("{} is mounted at {}", order.device, order.path));
    notify::ready();
    let _signal = SigSet::from_iter([Signal::SIGTERM]).wait();

    held.close();
    match umount(order.path.as_str()) {
        Ok(()) => log(&format!("{} is unmounted", order.device)),
        // It is unmounted when the last process of this mount namespace exits.
        Err(errno) => log(&format!("{} is not unmounted yet: {}", order.path, errno.desc())),
    }
    Ok(())
}

/// Returns once the device is unused on this host, so that the kernel will write nothing more to it.
pub fn await_device(device: &Path, log: impl Fn(&str)) {
    if !is_free_within(device, Duration::ZERO) {
        // On a slow disk the holder may have been killed between the shutdown and its own flush.
        let _failed = File::open(device).and_then(|device| device.sync_all());
    }
    if !is_free_within(device, LOG_BUSY_AFTER) {
        log(&format!("{} is still in use", device.display()));
        while !is_free_within(device, LOG_BUSY_AFTER) {}
    }
}

/// A device that no longer exists is not in use.
fn is_free_within(device: &Path, limit: Duration) -> bool {
    let begin = clock::monotonic();
    while disk::open_unused(device).is_err_and(|error| is_busy(&error)) {
        if begin.elapsed() >= limit {
            return false;
        }
        std::thread::sleep(LOOKED_EVERY);
    }
    true
}

fn is_busy(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::EBUSY as i32)
}

/// A link to the host's mount namespace that is valid while this process runs. Tasks may not inspect the host's own processes.
struct HostNamespaceLink<'a> {
    link: &'a Path,
    _namespace: File,
}

impl<'a> HostNamespaceLink<'a> {
    fn open(link: &'a Path) -> io::Result<Self> {
        let namespace = File::open("/proc/self/ns/mnt")?;
        // Remove the link of a killed holder.
        let _absent = std::fs::remove_file(link);
        std::os::unix::fs::symlink(
            format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd()),
            link,
        )?;
        Ok(Self { link, _namespace: namespace })
    }
}

impl Drop for HostNamespaceLink<'_> {
    fn drop(&mut self) {
        let _absent = std::fs::remove_file(self.link);
    }
}

/// A mounted file system.
struct Held {
    /// Its root, through which it is shut down; `None` once it is about to be unmounted.
    root: Arc<Mutex<Option<File>>>,
}

impl Held {
    /// Starts a thread that waits for the release signal, because the main thread may be blocked on the disk when it arrives.
    fn release_on_signal(&self, shared_device: Option<File>) -> nix::Result<()> {
        let root = Arc::clone(&self.root);
        let waiting = move || {
            priority::raise_this_thread();
            let _signal = SigSet::from_iter([disk::RELEASE_SIGNAL]).wait();
            let root = root.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some((root, device)) = root.as_ref().zip(shared_device) {
                // File system types without shutdown support are written back as usual; the device counts as in use until that
                // completes.
                let _unknown = disk::shut_down(root);
                // ext4 leaves committed metadata dirty in the cache of the device and releases `mmp`. If something keeps the
                // mount alive, the kernel would write those blocks later, over the next host's. They cannot be discarded.
                let _failed = device.sync_all();
            }
            std::process::exit(0);
        };
        let thread = std::thread::Builder::new().name("let-go".to_owned()).spawn(waiting);
        thread.map(drop).map_err(|_| Errno::EAGAIN)
    }

    /// Flushes the remaining data, and closes the root. The file system can still be shut down meanwhile.
    fn close(&self) {
        let lock = || self.root.lock().unwrap_or_else(PoisonError::into_inner);
        let root = lock().as_ref().and_then(|root| root.try_clone().ok());
        if let Some(root) = root {
            // A write error appears in the kernel's log, and the unmount retries the write.
            let _failed = disk::write_out(root);
        }
        drop(lock().take());
    }
}

/// The cause of a failure, and the system's error number.
type Failed = (Obstacle, Option<Errno>);

impl Order {
    fn mount(&self) -> Result<(), Failed> {
        enter_new_namespace().map_err(|errno| (Obstacle::NotAllowed, Some(errno)))?;
        if !Path::new(&self.path).is_dir() {
            return Err((Obstacle::NoPath, None));
        }
        match self.kind.as_str() {
            "bind" => self.bind(),
            "tmpfs" => self.mount_by_kernel(),
            _ if matches!(Device::new(self.device.clone()), Device::OfHost(_)) => {
                self.look_at_device()?;
                self.mount_by_kernel()
            }
            _ => self.mount_by_program(),
        }
    }

    fn look_at_device(&self) -> Result<(), Failed> {
        let device = PathBuf::from(&self.device);
        if !is_free_within(&device, FREE_WITHIN) {
            return Err((Obstacle::InUseHere, None));
        }
        let file = disk::open_unused(&device).map_err(|error| {
            let is_used = is_busy(&error);
            (if is_used { Obstacle::InUseHere } else { Obstacle::NoDevice }, errno_of(&error))
        })?;
        let mut start = Vec::new();
        file.take(content::LOOKED_AT_BYTES)
            .read_to_end(&mut start)
            .map_err(|error| (Obstacle::Refused, errno_of(&error)))?;
        content::validate(&start, &self.kind, self.shared && !self.fenced).map_err(|cause| (cause, None))
    }

    fn bind(&self) -> Result<(), Failed> {
        let Options { flags, .. } = Options::read(&self.options);
        let mounted = mount(
            Some(self.device.as_str()),
            self.path.as_str(),
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        );
        // The kernel applies other flags to a bind mount only on a remount.
        let again = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | flags;
        let changed = mounted.and_then(|()| match flags.is_empty() {
            true => Ok(()),
            false => mount(None::<&str>, self.path.as_str(), None::<&str>, again, None::<&str>),
        });
        changed.map_err(failure_of)
    }

    fn mount_by_kernel(&self) -> Result<(), Failed> {
        let Options { flags, data } = Options::read(&self.options);
        let device = self.device.as_str();
        let path = self.path.as_str();
        let kind = self.kind.as_str();
        mount(Some(device), path, Some(kind), flags, Some(data.as_str())).map_err(failure_of)
    }

    /// Network file systems need the mount helper of their type.
    fn mount_by_program(&self) -> Result<(), Failed> {
        let options: &[&str] = if self.options.is_empty() { &[] } else { &["-o", &self.options] };
        #[expect(clippy::disallowed_methods, reason = "this process has nothing else to do")]
        let mut command = std::process::Command::new("mount");
        let status =
            command.args(["-t", &self.kind]).args(options).args(["--", &self.device, &self.path]).status();
        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(_) => Err((Obstacle::Refused, None)),
            Err(error) => Err((Obstacle::Refused, errno_of(&error))),
        }
    }
}

/// Moves this thread into a mount namespace whose mounts do not propagate to the host.
pub(crate) fn enter_new_namespace() -> nix::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>)
}

fn errno_of(error: &io::Error) -> Option<Errno> {
    error.raw_os_error().map(Errno::from_raw)
}

/// The caller has already checked that the device is unused on this host.
fn failure_of(errno: Errno) -> Failed {
    let cause = match errno {
        Errno::EBUSY => Obstacle::InUseElsewhere,
        Errno::EUCLEAN | Errno::EBADMSG => Obstacle::Damaged,
        Errno::ENOENT | Errno::ENXIO | Errno::ENOMEDIUM => Obstacle::NoDevice,
        Errno::EPERM => Obstacle::NotAllowed,
        _ => Obstacle::Refused,
    };
    (cause, Some(errno))
}
