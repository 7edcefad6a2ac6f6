//! The process that removes the cgroups of exited tasks (`muster-rmdir`). It has ordinary priority, because `rmdir` can busy-wait
//! for another thread in the same way as reaping ([`crate::reaping`]).

use std::ffi::OsStr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;

use nix::errno::Errno;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::cgroup::Cgroup;
use crate::handle::Handle;
use crate::kernel::{self, Fork};
use crate::{link, memory, priority, title};

const WIRE_FD: i32 = 3;

/// The guard's handle to the process, which exits when this is dropped. The process survives an upgrade.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct CgroupRemover {
    process: Option<Process>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Process {
    pid: i32,
    wire: Handle,
}

impl CgroupRemover {
    /// Starts the process unless it has been started. After a failure, the next removal tries again.
    pub(super) fn prepare(&mut self) {
        if self.process.is_none() {
            self.process = start().ok();
        }
    }

    pub(super) fn pid(&self) -> Option<Pid> {
        self.process.as_ref().map(|process| Pid::from_raw(process.pid))
    }

    /// Requests the removal of a cgroup, without blocking. One that is not removed now is removed when the guard stops.
    pub(super) fn remove(&mut self, cgroup: &Cgroup) {
        if self.send(cgroup).is_err_and(|errno| errno != Errno::EAGAIN) {
            self.process = None;
            self.prepare();
            let _stays = self.send(cgroup);
        }
    }

    fn send(&self, cgroup: &Cgroup) -> nix::Result<()> {
        let process = self.process.as_ref().ok_or(Errno::ENOTCONN)?;
        link::send_bytes(process.wire.as_fd(), cgroup.path.as_os_str().as_bytes())
    }
}

fn start() -> nix::Result<Process> {
    let (ours, theirs) = link::pair()?;
    let guard = Pid::this();
    match kernel::fork(0)? {
        Fork::Parent(pid) => Ok(Process { pid: pid.as_raw(), wire: ours.into() }),
        Fork::Child => kernel::exit_now(i32::from(serve(theirs, guard).is_err())),
    }
}

fn serve(wire: OwnedFd, guard: Pid) -> nix::Result<()> {
    if !kernel::die_with_parent(Some(guard))? {
        return Ok(());
    }
    // The guard's locks and sockets must be closed before this process can be kept from running.
    let wire = kernel::keep_only(wire, WIRE_FD)?;
    nix::sys::prctl::set_name(c"muster-rmdir")?;
    priority::make_ordinary(0);
    title::show("cgroup remover");
    memory::release_program_pages();

    while let Some(path) = link::receive(&wire, true)? {
        let _not_empty = std::fs::remove_dir(OsStr::from_bytes(&path.bytes));
    }
    Ok(())
}
