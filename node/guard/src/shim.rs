//! The shim: the process that a kernel timer kills, along with all its tasks, if the lease is not renewed (LEASES.md R4).
//!
//! The guard forks the shim, and the shim forks the init of each task. The shim owns a POSIX timer that sends it SIGKILL no later
//! than `deadline − K`. Its inits then die by `PR_SET_PDEATHSIG`, and the kernel kills the PID namespace of each. The init cannot
//! own this timer, because PID 1 ignores SIGKILL from inside its namespace.
//!
//! The shim only forks inits and re-arms the timer at the guard's request. If either process stalls, the timer is not re-armed and
//! fires. The shim for tasks that do not depend on the lease has no timer.

use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{SigEvent, SigevNotify, Signal};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;
use nix::unistd::Pid;

use crate::init;
use crate::kernel::{self, Fork};
use crate::launch::Isolation;
use crate::link::{self, FromInit, ToShim};
use crate::memory;
use crate::title;

/// The descriptor number of the shim's socket to the guard.
const CONTROL_FD: i32 = 3;

/// The PID of a new shim, and the guard's end of its socket.
pub(crate) struct Forked {
    pub(crate) pid: Pid,
    pub(crate) wire: OwnedFd,
}

/// Forks a shim from the guard's only thread.
pub(crate) fn fork(with_timer: bool) -> nix::Result<Forked> {
    let (ours, theirs) = link::pair()?;
    let guard = nix::unistd::getpid();
    match kernel::fork(0)? {
        Fork::Child => {
            drop(ours);
            kernel::exit_now(if run(theirs, guard, with_timer).is_ok() { 0 } else { 1 });
        }
        Fork::Parent(pid) => {
            // Parent and child both call `setpgid`, so that the process group exists whichever runs first.
            let _unchanged = nix::unistd::setpgid(pid, pid);
            Ok(Forked { pid, wire: ours })
        }
    }
}

fn run(wire: OwnedFd, guard: Pid, with_timer: bool) -> nix::Result<()> {
    if !kernel::die_with_parent(Some(guard))? {
        return Ok(());
    }
    nix::unistd::setpgid(Pid::from_raw(0), Pid::from_raw(0))?;
    nix::sys::prctl::set_name(c"muster-shim")?;
    title::show("shim");
    kernel::place_fd(wire.as_fd(), CONTROL_FD)?;
    // The descriptor is either `CONTROL_FD` or closed by the next call, so `drop` must not close it.
    std::mem::forget(wire);
    kernel::close_from(CONTROL_FD + 1, false);
    kernel::ignore_children();
    let wire = kernel::inherited(CONTROL_FD);
    // Each init holds one end. A hang-up on it reveals that the shim died before the init had set `PR_SET_PDEATHSIG`.
    let (life, life_of_inits) =
        socketpair(AddressFamily::Unix, SockType::Stream, None, SockFlag::SOCK_CLOEXEC)?;
    let timer = if with_timer { Some(kill_timer()?) } else { None };
    let mut shim = Shim { timer, armed: false, _life: life, life_of_inits };
    memory::release_program_pages();
    kernel::lock_memory();
    while let Some(message) = link::receive(&wire, true)? {
        match ToShim::decode(&message.bytes) {
            Some(ToShim::Arm { boottime_ns, confirm }) => {
                shim.arm(boottime_ns)?;
                if confirm {
                    link::send_bytes(wire.as_fd(), &[1])?;
                }
            }
            Some(ToShim::Spawn { isolation, leased }) => {
                if let Ok([file, end]) = <[OwnedFd; 2]>::try_from(message.fds) {
                    shim.spawn(isolation, leased, &file, &end);
                }
            }
            None => {}
        }
    }
    Ok(())
}

/// Creates a timer that sends SIGKILL to this process. It takes effect even if the process is stopped.
fn kill_timer() -> nix::Result<Timer> {
    let kill = SigevNotify::SigevSignal { signal: Signal::SIGKILL, si_value: 0 };
    Timer::new(ClockId::CLOCK_BOOTTIME, SigEvent::new(kill))
}

struct Shim {
    timer: Option<Timer>,
    armed: bool,
    /// Never read or written. Its peer, `life_of_inits`, reports a hang-up when this process exits.
    _life: OwnedFd,
    life_of_inits: OwnedFd,
}

impl Shim {
    fn arm(&mut self, boottime_ns: u64) -> nix::Result<()> {
        let Some(timer) = &mut self.timer else { return Ok(()) };
        let at = Duration::from_nanos(boottime_ns).into();
        // The time is absolute: a relative timer would extend the lease by any delay in handling the message.
        timer.set(Expiration::OneShot(at), TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
        self.armed = boottime_ns != 0;
        Ok(())
    }

    /// Forks an init. A failure is reported to the guard on `end`, the init's socket. On success, only the init keeps that socket.
    fn spawn(&self, isolation: Isolation, leased: bool, file: &OwnedFd, end: &OwnedFd) {
        // Read the IDs before the fork: they are unmapped in a new user namespace.
        let ids = (nix::unistd::geteuid(), nix::unistd::getegid());
        let forked = if leased && !self.armed {
            Err(("check that the kernel timer is armed", Errno::ETIME))
        } else {
            kernel::fork(isolation.clone_flags()).map_err(|errno| ("create namespaces", errno))
        };
        match forked {
            Ok(Fork::Parent(_)) => {}
            Ok(Fork::Child) => init::run(file.as_fd(), end.as_fd(), ids, self.life_of_inits.as_fd()),
            Err((step, errno)) => {
                let failed = FromInit::Failed { step: step.to_owned(), errno: errno as i32 };
                // If the send fails, the guard still sees the socket close.
                let _unread = link::send_json(end.as_fd(), &failed);
            }
        }
    }
}
