//! The shim: the process that a kernel timer kills, along with all its tasks, if the lease is not renewed (LEASES.md R4).
//!
//! The guard forks the shim, and the shim forks the init of each task. The shim owns a POSIX timer that sends it SIGKILL no later
//! than `deadline − K`. Its inits then die by `PR_SET_PDEATHSIG`, and the kernel kills the PID namespace of each. The init cannot
//! own this timer, because PID 1 ignores SIGKILL from inside its namespace.
//!
//! The shim only forks inits and re-arms the timer at the guard's request. If either process stalls, the timer is not re-armed and
//! fires. The shim for tasks that do not depend on the lease has no timer.
//!
//! A shim also demotes a guard that occupies a CPU without sending any message, as the guard does for its helpers
//! (`guard/demotion.rs`).

use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{SigEvent, SigevNotify, Signal};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socketpair, sockopt};
use nix::sys::time::TimeVal;
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;
use nix::unistd::Pid;

use crate::clock;
use crate::cpu_meter::CpuMeter;
use crate::init;
use crate::kernel::{self, Fork};
use crate::launch::Isolation;
use crate::link::{self, FromInit, ToShim};
use crate::memory;
use crate::priority;
use crate::title;

/// The descriptor number of the shim's socket to the guard.
const CONTROL_FD: i32 = 3;
/// After this time without a message, the shim samples the guard's CPU time.
const SILENCE: TimeVal = TimeVal::new(0, 200_000);
/// The CPU time that the guard may use without sending a message.
const GUARD_BUSY_MAX: Duration = Duration::from_millis(150);
/// The shortest duration of the guard's demotion, unless its loop continues.
const GUARD_DEMOTION_NS: u64 = 100_000_000;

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
    // The guard may have been demoted when it forked.
    priority::raise_helper(Pid::this());
    let wire = kernel::keep_only(wire, CONTROL_FD)?;
    setsockopt(&wire, sockopt::ReceiveTimeout, &SILENCE)?;
    kernel::ignore_children();
    // Each init holds one end. A hang-up on it reveals that the shim died before the init had set `PR_SET_PDEATHSIG`.
    let (life, life_of_inits) =
        socketpair(AddressFamily::Unix, SockType::Stream, None, SockFlag::SOCK_CLOEXEC)?;
    let timer = if with_timer { Some(kill_timer()?) } else { None };
    let mut shim = Shim { timer, armed: false, _life: life, life_of_inits };
    memory::release_program_pages();
    kernel::lock_memory();

    let mut guard = GuardWatch::new(guard);
    loop {
        let message = match link::receive(&wire, true) {
            Ok(Some(message)) => message,
            Ok(None) => return Ok(()),
            Err(Errno::EAGAIN) => {
                guard.note_silence();
                continue;
            }
            // A call with a timeout is not restarted after the process was stopped or frozen.
            Err(Errno::EINTR) => continue,
            Err(errno) => return Err(errno),
        };
        guard.note_message();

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
            Some(ToShim::Ping) | None => {}
        }
    }
}

/// Demotes a guard that busy-waits in the kernel.
struct GuardWatch {
    pid: Pid,
    meter: CpuMeter,
    /// When the demotion in progress ends.
    restore_at_ns: Option<u64>,
}

impl GuardWatch {
    fn new(pid: Pid) -> Self {
        Self { pid, meter: CpuMeter::default(), restore_at_ns: None }
    }

    fn note_silence(&mut self) {
        let busy_for = self.meter.sample(self.pid);
        if busy_for >= GUARD_BUSY_MAX && priority::is_realtime(self.pid) {
            priority::lower(self.pid);
            self.restore_at_ns = Some(clock::now().boottime_ns + GUARD_DEMOTION_NS);
        }
        self.restore_if_due();
    }

    fn note_message(&mut self) {
        self.meter = CpuMeter::default();
        self.restore_if_due();
    }

    /// The guard does this itself as soon as its loop continues.
    fn restore_if_due(&mut self) {
        if self.restore_at_ns.take_if(|at_ns| *at_ns <= clock::now().boottime_ns).is_some() {
            priority::raise_helper(self.pid);
        }
    }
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
        // The init inherits the priority, and the guard may have demoted this process.
        priority::raise_helper(Pid::this());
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
