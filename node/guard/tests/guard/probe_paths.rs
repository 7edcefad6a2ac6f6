//! The guard probes the host paths that tasks need, in its own mount namespace and without blocking.

use std::path::{Path, PathBuf};

use libtest_mimic::{Failed, Trial};
use muster_core::spec::HostPath;
use muster_guard::protocol::{Binding, ExitHow, Reply, Request, TaskSpec};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::harness::{Host, TestResult, descendants, eventually, shell, trial};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("missing_paths_are_reported_as_a_bitmask", false, missing_paths_are_reported_as_a_bitmask),
        trial("file_systems_of_a_task_stay_mounted", true, file_systems_of_a_task_stay_mounted),
    ]
}

fn missing_paths_are_reported_as_a_bitmask() -> TestResult {
    let mut host = Host::start()?;
    let here = host.path("here").display().to_string();
    std::fs::create_dir(&here)?;
    let look = |paths: &[HostPath]| Request::Look { paths: paths.to_vec(), timeout_ms: 10_000 };
    let exists = |path: &str| HostPath::Exists(path.to_owned());
    let mounted = |path: &str| HostPath::Mounted(path.to_owned());
    let paths = [exists(&here), exists("/no/such"), mounted("/proc"), mounted(&here)];
    assert_eq!(
        host.call(look(&paths))?,
        Reply::Checked { how: Some(ExitHow::Code(0b1010)), output: String::new() }
    );
    let refused = host.call(look(&[]));
    assert!(format!("{refused:?}").contains("BadSpec"), "{refused:?}");
    // A probe is not a task, and is not listed.
    assert_eq!(host.call(Request::ListTasks)?, Reply::Tasks(Vec::new()));
    Ok(())
}

/// Unmounted at the end of its test, regardless of the result.
struct Mounted(PathBuf);

impl Mounted {
    fn at(path: &Path) -> Result<Self, Failed> {
        std::fs::create_dir(path)?;
        mount(Some("test"), path, Some("tmpfs"), MsFlags::empty(), None::<&str>)?;
        Ok(Self(path.to_owned()))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // The test may have unmounted it already.
        let _gone = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

/// Simulates a shutdown, which unmounts unused file systems before the guard has stopped its tasks.
fn file_systems_of_a_task_stay_mounted() -> TestResult {
    let mut host = Host::start()?;
    // As under systemd, an unmount on the host propagates to the namespaces of tasks.
    let outer = Mounted::at(&host.path("outer"))?;
    mount(None::<&str>, &outer.0, None::<&str>, MsFlags::MS_SHARED, None::<&str>)?;
    let inner = Mounted::at(&outer.0.join("inner"))?;
    let unmount = || umount2(&inner.0, MntFlags::empty());
    let spec = TaskSpec { mounts: vec![inner.0.display().to_string()], ..shell("exec sleep 1000") };
    let pid = host.start_task(host.order("db", 3, Binding::Free, spec))?;
    let check = descendants(host.pid(), "muster-check")[0];
    let held = eventually("it is held", || {
        let mut fds = std::fs::read_dir(format!("/proc/{check}/fd")).ok()?.flatten();
        fds.find(|fd| std::fs::read_link(fd.path()).is_ok_and(|path| path == inner.0))
    })?;
    let access = std::os::unix::fs::MetadataExt::mode(&held.metadata()?) & 0o700;
    assert_eq!(access, 0, "nothing of the file system is opened");
    assert_eq!(unmount(), Err(Errno::EBUSY));
    crate::harness::signal(pid, nix::sys::signal::Signal::SIGKILL);
    eventually("it can be unmounted", || unmount().ok())
}
