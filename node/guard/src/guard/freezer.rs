//! Freezes a task with the cgroup v2 freezer, and proves that none of its processes can run or send (LEASES.md R29).
//!
//! The task's PID namespace defines its processes, not its cgroup: a container engine moves containers into cgroups of its own.
//! Those are frozen too, provided that they contain nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::unistd::Pid;

use super::blocked_thread;
use super::cgroup::directory_of;
use super::packet_filter::PacketFilter;
use crate::process::is_gone;

/// The processes that the init keeps beside the task. They run only Muster's code, and fork into the task's cgroup.
const HELPERS: [&str; 5] = ["muster-init", "muster-reap", "muster-check", "muster-log", "muster-exec"];
/// The maximum number of cgroups that are frozen for one task.
const CGROUPS_MAX: usize = 16;

/// The frozen cgroups of one task. Dropping the value does not thaw them.
#[derive(Debug)]
pub(crate) struct Freezer {
    init: Pid,
    /// The first is the task's own.
    cgroups: Vec<Frozen>,
    /// Whether the task uses a replicated volume.
    has_volume: bool,
    /// `None` if this host has none.
    filter: Option<PacketFilter>,
}

#[derive(Debug)]
struct Frozen {
    path: PathBuf,
    /// `cgroup.events`, which reports `POLLPRI` when it has changed since it was last read.
    events: File,
    /// The filter that a thaw must detach.
    attached: Option<PacketFilter>,
}

/// Processes, as directories of the task's `/proc`, by the cgroup that they are in.
type Processes = BTreeMap<PathBuf, Vec<PathBuf>>;

impl Freezer {
    /// Starts to freeze the cgroup of the task that has this init.
    pub(crate) fn freeze(
        init: Pid,
        cgroup: &Path,
        has_volume: bool,
        filter: Option<PacketFilter>,
    ) -> io::Result<Self> {
        Ok(Self { init, cgroups: vec![Frozen::freeze(cgroup)?], has_volume, filter })
    }

    /// Returns whether every process of the task has stopped and its packets are dropped. Starts to freeze the other cgroups
    /// that it finds.
    ///
    /// # Errors
    /// If the task's processes cannot be listed, or one is in a cgroup that cannot be frozen or filtered.
    pub(crate) fn prove(&mut self) -> io::Result<bool> {
        // This comes first: a process that still runs could fork after the list below has passed it. Every cgroup is read, because
        // that resets its event.
        let mut have_stopped = true;
        for cgroup in &self.cgroups {
            let has_stopped = cgroup.has_stopped()? || is_asleep(&cgroup.path, self.has_volume)?;
            if !has_stopped {
                have_stopped = false;
            }
        }

        for (path, processes) in self.outside()? {
            have_stopped = false;
            // Freezing a shared cgroup would also stop processes that do not belong to the task.
            if self.cgroups.len() >= CGROUPS_MAX || !contains_only(&path, &namespaces(&processes))? {
                return Err(io::Error::other(format!("one of its processes is in {}", path.display())));
            }
            self.cgroups.push(Frozen::freeze(&path)?);
        }

        // This comes last, because a running process would get errors from its sockets.
        if have_stopped && let Some(filter) = &self.filter {
            for cgroup in self.cgroups.iter_mut().filter(|cgroup| cgroup.attached.is_none()) {
                filter.attach(&cgroup.path)?;
                cgroup.attached = Some(filter.clone());
            }
        }
        Ok(have_stopped)
    }

    /// The processes in the frozen cgroups; `None` if they cannot be listed.
    pub(crate) fn processes(&self) -> Option<Vec<Pid>> {
        let mut pids = Vec::new();
        let mut collect = |pid: &str| {
            if let Ok(pid) = pid.parse() {
                pids.push(Pid::from_raw(pid));
            }
            Ok(true)
        };

        for cgroup in &self.cgroups {
            all_members(&cgroup.path, "cgroup.procs", &mut collect).ok()?;
        }
        Some(pids)
    }

    /// Leaves the filter on the task's own cgroup, which is never reused. Sockets that the task has closed may still have data.
    pub(crate) fn keep_own_filter(&mut self) {
        self.cgroups[0].attached = None;
    }

    /// Checks that no other program has thawed the task or moved one of its processes.
    ///
    /// # Errors
    /// The reason why the task may be running.
    pub(crate) fn verify(&self) -> io::Result<()> {
        for cgroup in &self.cgroups {
            // This only resets the event. The result is briefly false while a killed process exits, such as a late health check.
            cgroup.has_stopped()?;

            let freeze = fs::read_to_string(cgroup.path.join("cgroup.freeze"))?;
            if freeze.trim() != "1" {
                let path = cgroup.path.display();
                return Err(io::Error::other(format!("another program has thawed {path}")));
            }
        }

        if let Some(path) = self.outside()?.keys().next() {
            return Err(io::Error::other(format!("one of its processes has moved to {}", path.display())));
        }
        Ok(())
    }

    /// Detaches all filters, then thaws all cgroups, and returns the first error.
    pub(crate) fn thaw(self) -> io::Result<()> {
        let mut outcome = Ok(());

        // The filters go first, because a running process would get errors from its sockets.
        for cgroup in &self.cgroups {
            if let Some(filter) = &cgroup.attached {
                let detached = filter.detach(&cgroup.path);
                outcome = outcome.and(detached);
            }
        }

        for cgroup in &self.cgroups {
            let thawed = set_freeze(&cgroup.path, b"0");
            outcome = outcome.and(thawed);
        }
        outcome
    }

    /// The descriptors that report `POLLPRI` when a cgroup stops or runs. [`Self::prove`] and [`Self::verify`] reset them.
    pub(crate) fn event_fds(&self) -> impl Iterator<Item = RawFd> {
        self.cgroups.iter().map(|cgroup| cgroup.events.as_raw_fd())
    }

    /// The processes of the PID namespace that are neither in a frozen cgroup nor the init's helpers.
    fn outside(&self) -> io::Result<Processes> {
        // The task's own `/proc` lists exactly its PID namespace. It is recognized by having the init as PID 1.
        let init = PathBuf::from(format!("/proc/{}", self.init));
        let task_proc = init.join("root/proc");
        if fs::read_link(task_proc.join("1/ns/pid"))? != fs::read_link(init.join("ns/pid"))? {
            return Err(io::Error::other("it has no private /proc"));
        }

        let helpers_cgroup = cgroup_of(&init)?;
        let mut found = Processes::new();
        for entry in fs::read_dir(&task_proc)? {
            let entry = entry?;
            let is_process = entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit);
            if !is_process {
                continue;
            }

            match self.unfrozen_cgroup(&entry.path(), &helpers_cgroup) {
                Ok(Some(cgroup)) => found.entry(cgroup).or_default().push(entry.path()),
                Ok(None) => {}
                Err(error) if is_gone(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// The cgroup of a process, unless that is frozen or the process is one of the init's helpers.
    fn unfrozen_cgroup(&self, process: &Path, helpers_cgroup: &Path) -> io::Result<Option<PathBuf>> {
        // A freeze includes the descendants of a cgroup.
        let cgroup = cgroup_of(process)?;
        if self.cgroups.iter().any(|frozen| cgroup.starts_with(&frozen.path)) {
            return Ok(None);
        }

        if cgroup == helpers_cgroup {
            let name = fs::read_to_string(process.join("comm"))?;
            if HELPERS.contains(&name.trim()) {
                return Ok(None);
            }
        }
        Ok(Some(cgroup))
    }
}

impl Frozen {
    fn freeze(path: &Path) -> io::Result<Self> {
        let events = File::open(path.join("cgroup.events"))?;
        set_freeze(path, b"1")?;
        Ok(Self { path: path.to_owned(), events, attached: None })
    }

    /// A process stops only when it leaves the kernel, so a write in progress completes first.
    fn has_stopped(&self) -> io::Result<bool> {
        let mut bytes = [0; 256];
        let length = self.events.read_at(&mut bytes, 0)?;
        Ok(bytes[..length].split(|byte| *byte == b'\n').any(|line| line == b"frozen 1"))
    }
}

fn set_freeze(cgroup: &Path, value: &[u8]) -> io::Result<()> {
    OpenOptions::new().write(true).open(cgroup.join("cgroup.freeze"))?.write_all(value)
}

fn cgroup_of(process: &Path) -> io::Result<PathBuf> {
    let membership = fs::read_to_string(process.join("cgroup"))?;
    directory_of(&membership).ok_or_else(|| io::Error::other("one of its processes is in no cgroup"))
}

/// The PID namespaces of these processes. A container may have nested its own in that of the task.
fn namespaces(processes: &[PathBuf]) -> BTreeSet<PathBuf> {
    processes.iter().filter_map(|process| fs::read_link(process.join("ns/pid")).ok()).collect()
}

/// Whether every process in the cgroup and its descendants is in one of these PID namespaces.
fn contains_only(cgroup: &Path, namespaces: &BTreeSet<PathBuf>) -> io::Result<bool> {
    all_members(cgroup, "cgroup.procs", &mut |pid| {
        Ok(namespaces.contains(&fs::read_link(format!("/proc/{pid}/ns/pid"))?))
    })
}

/// Whether each thread in the cgroup and its descendants is frozen, or blocked in a system call that may complete later.
fn is_asleep(cgroup: &Path, has_volume: bool) -> io::Result<bool> {
    all_members(cgroup, "cgroup.threads", &mut |thread| {
        blocked_thread::has_stopped(&Path::new("/proc").join(thread), has_volume)
    })
}

/// Whether `holds` is true for each ID in the file `list` of the cgroup and its descendants, except for those that have exited.
fn all_members(
    cgroup: &Path,
    list: &str,
    holds: &mut dyn FnMut(&str) -> io::Result<bool>,
) -> io::Result<bool> {
    for pid in fs::read_to_string(cgroup.join(list))?.lines() {
        match holds(pid) {
            Ok(true) => {}
            // A process that this guard cannot see is listed as 0.
            Err(error) if is_gone(&error) && pid != "0" => {}
            Ok(false) | Err(_) => return Ok(false),
        }
    }

    for entry in fs::read_dir(cgroup)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && !all_members(&entry.path(), list, holds)? {
            return Ok(false);
        }
    }
    Ok(true)
}
