//! The guard's single-threaded event loop, which renews the lease, reads its sockets and supervises the tasks.
//!
//! ```text
//!   voters ◀─UDP─▶ Network ─▶ Session (HostLease) ──re-arm──▶ shims ──▶ inits ──▶ tasks
//!   agent  ◀─Unix─▶ Client ─▶ orders ──▶ Tasks ──spawn──────────┘        ▲
//!                                        └──────────go, signal, check────┘
//! ```
//! An in-place upgrade serializes the whole [`Guard`] (`handover`), so the names of its fields are a compatibility interface.

mod attempts;
mod blocked_thread;
mod calls;
mod cgroup;
mod cgroup_remover;
mod children;
mod clean_up;
mod client;
mod connections;
mod crash_recovery;
mod demotion;
mod ending;
mod epochs;
mod freezer;
pub(crate) mod handover;
mod leftovers;
mod links;
mod network;
mod orders;
mod packet_filter;
mod probe_paths;
mod resets;
mod session;
mod shims;
mod spec;
pub(crate) mod starting;
mod suspended_task;
mod suspension;
mod tasks;
#[cfg(test)]
mod tests;
mod watch;
mod watchdog;

use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixListener;
use std::time::Duration;

use muster_core::id::BootId;
use muster_core::time::HostInstant;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::{SockFlag, accept4};
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::datagram::Rejection;
use crate::handle::Handle;
use crate::kernel;
use crate::key::SessionKey;
use crate::launch::{Isolation, Ordinary};
use crate::notify::WatchdogPing;
use crate::options::Options;
use crate::protocol::{Enforcement, Event, GuardFrame, LeasePhase, LeaseStatus, Suspensions};
use crate::report::report;
use cgroup::Cgroups;
use cgroup_remover::CgroupRemover;
use client::{CLIENTS_MAX, Client};
use crash_recovery::CrashRecovery;
pub use crash_recovery::has_unclean_resources;
use demotion::Demotions;
use ending::Stopping;
use handover::Reload;
use network::Network;
use packet_filter::PacketFilter;
use resets::Resets;
use session::Session;
use shims::Shims;
use suspension::Suspension;
use tasks::{Task, Tasks};
use watch::Watch;
use watchdog::Watchdog;

/// The polling interval while tasks are being killed or the guard is stopping.
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The complete state of the guard.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Guard {
    options: Options,
    /// The version of the binary that runs, or that saved this state.
    #[serde(default)]
    program: String,
    boot: BootId,
    pub(crate) isolation: Isolation,
    pub(crate) ordinary: Ordinary,
    pub(crate) realtime: bool,
    #[serde(skip)]
    demotions: Demotions,
    /// Hold the flocks on the data directory and on the run directory.
    locks: [Handle; 2],
    listener: Handle,
    clients: Vec<Client>,
    clients_made: u64,
    network: Network,
    /// The key for the next session.
    prepared: Option<PreparedKey>,
    session: Option<Session>,
    shims: Shims,
    tasks: Tasks,
    /// All processes that were bound to the lease have exited, but a clean-up command has not succeeded yet.
    #[serde(skip)]
    awaits_clean_up: bool,
    /// An upgrade is refused while this is set.
    #[serde(skip)]
    suspension: Option<Suspension>,
    #[serde(default)]
    suspensions: Suspensions,
    /// `None` only until the event loop starts, and during an upgrade.
    #[serde(skip)]
    packet_filter: Option<std::io::Result<PacketFilter>>,
    #[serde(skip)]
    resets: Resets,
    cgroups: Cgroups,
    #[serde(default)]
    cgroup_remover: CgroupRemover,
    #[serde(rename = "succession")]
    crash_recovery: CrashRecovery,
    #[serde(default)]
    watchdog: Watchdog,
    stopping: Option<Stopping>,
    reload: Option<Reload>,
    #[serde(skip)]
    signals: Option<SignalFd>,
    #[serde(skip)]
    watch: Watch<Source>,
    #[serde(skip)]
    watchdog_ping: WatchdogPing,
}

#[derive(Debug, Serialize, Deserialize)]
struct PreparedKey(#[serde(with = "crate::key::as_hex")] SessionKey);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Network,
    Signals,
    Listener,
    Client(u64),
    Shim(u64),
    Wire(u64),
    TaskEnd(u64),
    Freezer(u64),
}

/// The settings and resources that start-up prepares for the event loop.
pub(crate) struct Startup {
    pub(crate) options: Options,
    pub(crate) boot: BootId,
    pub(crate) isolation: Isolation,
    pub(crate) ordinary: Ordinary,
    pub(crate) locks: [std::fs::File; 2],
    pub(crate) listener: UnixListener,
}

impl Guard {
    /// Creates a guard. Blocks until the processes of the previous guard have exited. The caller must not have real-time priority
    /// yet, because this inspects exiting processes and removes their cgroups ([`crate::reaping`]).
    pub(crate) fn new(startup: Startup) -> Self {
        let Startup { options, boot, isolation, ordinary, locks, listener } = startup;

        // The crash recovery file lists only shims and inits. Processes without a PID namespace can have survived those.
        let (crash_recovery, unclean, watchdog) = CrashRecovery::enter(&options.run_dir);
        let cgroups = Cgroups::find(&options.data_dir, crate::notify::is_wanted());
        leftovers::end(&options.data_dir, &cgroups);
        cgroups.remove();

        Self {
            cgroups,
            cgroup_remover: CgroupRemover::default(),
            options,
            boot,
            isolation,
            ordinary,
            realtime: false,
            demotions: Demotions::default(),
            locks: locks.map(Into::into),
            listener: listener.into(),
            program: crate::version::get().to_owned(),
            clients: Vec::new(),
            clients_made: 0,
            network: Network::open(),
            prepared: None,
            session: None,
            shims: Shims::default(),
            tasks: Tasks::inherited(unclean),
            awaits_clean_up: false,
            suspension: None,
            suspensions: Suspensions::default(),
            packet_filter: None,
            resets: Resets::default(),
            crash_recovery,
            watchdog: Watchdog::inherited(watchdog),
            stopping: None,
            reload: None,
            signals: None,
            watch: Watch::default(),
            watchdog_ping: WatchdogPing::default(),
        }
    }

    /// Runs the event loop until a requested shutdown has completed.
    pub(crate) fn run(&mut self) -> std::io::Result<()> {
        self.listen_to_signals()?;
        self.packet_filter = Some(PacketFilter::load());
        self.check_children();
        if self.cgroups.are_available() {
            // A fork during a kill could delay the guard.
            self.cgroup_remover.prepare();
        }

        loop {
            let now = clock::now();
            self.keep_lease(now);
            self.advance_demotions(now);
            self.advance_tasks(now);
            self.feed_watchdog_if_due();
            self.resets.repeat(now.boottime_ns, self.suspension.is_some());
            if self.inherited_end_due_ns().is_some() {
                self.crash_recovery.send_due(now, &self.network);
            }

            if self.advance_shutdown(now) {
                return Ok(());
            }
            self.ping_systemd(now);
            self.forget_gone_clients();

            // Listing many descriptors takes time, so the timeout is computed afterwards.
            self.list_sources();
            let timeout = self.next_timeout(clock::now());
            self.watch.wait(timeout)?;

            // Check the lease before reading any input: a message that arrives after the expiry must have no effect.
            self.keep_lease(clock::now());
            let mut index = 0;
            while let Some(source) = self.watch.ready(index) {
                self.handle_source(source);
                index += 1;
            }
        }
    }

    /// Pings systemd's watchdog if that is due. A stopping guard asks for more time instead, while a task is within its grace period.
    fn ping_systemd(&mut self, now: HostInstant) {
        let has_time_to_stop = if self.stopping.is_some() {
            Some(self.tasks.with_cleaners().any(Task::has_time_to_stop))
        } else {
            None
        };
        let remaining_lease = self.session.as_mut().map(|session| session.lease.remaining(now));

        self.watchdog_ping.outlast(remaining_lease.unwrap_or_default());
        self.watchdog_ping.beat(now.boottime_ns, has_time_to_stop);
    }

    /// The listening Unix socket.
    pub(crate) fn listener_fd(&self) -> &impl AsFd {
        &self.listener
    }

    fn listen_to_signals(&mut self) -> nix::Result<()> {
        let mut mask = SigSet::empty();
        for signal in [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
            mask.add(signal);
        }

        SigSet::all().thread_set_mask()?;
        self.signals = Some(SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?);
        Ok(())
    }

    fn handle_source(&mut self, source: Source) {
        match source {
            Source::Network => self.receive_from_voters(),
            Source::Signals => self.handle_signals(),
            Source::Listener => self.accept(),
            Source::Client(number) => self.receive_from_client(number),
            Source::Shim(number) => self.receive_from_shim(number),
            Source::Wire(number) => self.receive_from_init(number),
            Source::TaskEnd(number) => self.task_ended(number),
            Source::Freezer(number) => self.handle_freezer_event(number),
        }
    }

    /// Handles pending signals: SIGTERM and SIGINT stop the guard, SIGHUP upgrades it, and SIGCHLD reports an exit.
    pub(super) fn handle_signals(&mut self) {
        while let Some(signals) = &self.signals
            && let Ok(Some(info)) = signals.read_signal()
        {
            match i32::try_from(info.ssi_signo).map(Signal::try_from) {
                Ok(Ok(Signal::SIGTERM | Signal::SIGINT)) => self.begin_to_stop(None, None),
                Ok(Ok(Signal::SIGHUP)) => {
                    let exe = self.options.exe.clone();
                    if let Err(refusal) = self.begin_reload(exe, None) {
                        report!("upgrade refused: {refusal}");
                    }
                }
                _ => self.check_children(),
            }
        }
    }

    /// Sends the datagram that is due, and suspends or kills the bound tasks as the lease expires (R4, R29). Runs in every iteration
    /// of the loop, so it does not allocate while the phase stays valid.
    fn keep_lease(&mut self, now: HostInstant) {
        self.confirm_epoch(now);

        let agent_present = self.clients.iter().any(Client::is_agent);
        let Some(session) = &mut self.session else { return };
        let timers_are_old = session.send_due(now, agent_present, &self.network);
        if timers_are_old {
            self.arm_bound_shims(now);
        }

        // The suspension can end the session, so the phase is read after it.
        self.advance_suspension(now);
        if self.phase(now) == LeasePhase::Killing {
            self.abandon_suspension(now);
            self.kill_bound(now);
        }

        self.report_phase(now);
    }

    /// The phase that clients see. A suspension lasts from the freeze to the thaw, and the lease is valid at both of its ends.
    fn phase(&mut self, now: HostInstant) -> LeasePhase {
        let Some(session) = &mut self.session else { return LeasePhase::None };
        match session.phase(now) {
            LeasePhase::Valid if self.suspension.is_some() => LeasePhase::Suspended,
            phase => phase,
        }
    }

    /// Announces a change of the phase in the log and to the clients.
    fn report_phase(&mut self, now: HostInstant) {
        let phase = self.phase(now);
        let Some(session) = &mut self.session else { return };
        if session.told == phase {
            return;
        }
        session.told = phase;

        let id = session.id();
        if matches!(phase, LeasePhase::Suspended | LeasePhase::Killing) {
            report!("session {id}: {phase:?}, last acks: {}", session.last_acks(now));
        } else {
            report!("session {id}: {phase:?}");
        }
        self.push(&Event::LeasePhase { session: id, phase });

        // The crash recovery file holds the session's `Fenced` until the session has ended.
        self.renew_note();
    }

    /// Reads the waiting datagrams, and then acts once on their combined effect.
    fn receive_from_voters(&mut self) {
        let Self { network, session, crash_recovery, .. } = self;
        let mut is_renewed = false;
        let mut must_kill = false;
        let mut voters_changed = false;
        let mut is_release_requested = false;
        network.receive(|bytes, from| {
            crash_recovery.receive(bytes);
            if let Some(session) = session {
                let effect = session.receive(bytes, from);
                is_renewed |= effect.renewed;
                must_kill |= effect.kill;
                voters_changed |= effect.list_adopted || effect.targets_changed;
                is_release_requested |= effect.release;
            }
        });

        if is_renewed {
            self.arm_bound_shims(clock::now());
        }
        if must_kill {
            self.keep_lease(clock::now());
        }
        if voters_changed {
            // After a crash, the next guard sends `Fenced` to the addresses in the crash recovery file.
            self.renew_note();
        }

        if is_release_requested
            && let Some(session) = &mut self.session
            && !session.release
        {
            session.release = true;
            let id = session.id();
            report!("session {id}: the controller requested its release");
            self.push(&Event::ReleaseRequested { session: id });
        }
    }

    /// Sets the kill timers for the current lease (R4). Only a resume re-arms a postponed timer (R29).
    fn arm_bound_shims(&mut self, now: HostInstant) {
        let Some(session) = &mut self.session else { return };
        let Some(timer_ns) = session.timer_boottime_ns(now) else { return };

        for shim in self.shims.bound().filter(|shim| !shim.dead && !shim.is_postponed()) {
            // If the shim has stopped reading its socket, its timer fires at the previous value.
            let is_earlier = shim.arm(timer_ns, false).unwrap_or(false);
            if is_earlier {
                self.tasks.wake_inits(shim.number);
            }
        }
    }

    fn list_sources(&mut self) {
        let watch = &mut self.watch;
        watch.begin();

        // Acks arrive with every heartbeat, by default 20 times a second, so these sockets stay out of the epoll set.
        for socket in [&self.network.v4, &self.network.v6].into_iter().flatten() {
            watch.add_busy(socket.as_raw_fd(), Source::Network);
        }
        let signals = self.signals.as_ref().map_or(-1, |signals| signals.as_fd().as_raw_fd());
        watch.add(signals, false, Source::Signals);

        for task in self.tasks.with_cleaners() {
            watch.add(task.wire_fd(), false, Source::Wire(task.number));
            watch.add(task.pidfd_fd(), false, Source::TaskEnd(task.number));
            for fd in task.freezer_fds() {
                watch.add_urgent(fd, Source::Freezer(task.number));
            }
        }
        for shim in self.shims.all.iter().filter(|shim| !shim.dead) {
            watch.add(shim.wire.as_raw_fd(), false, Source::Shim(shim.number));
        }

        for client in &self.clients {
            watch.add(client.stream.as_raw_fd(), client.has_unsent(), Source::Client(client.number));
        }
        if self.clients.len() < CLIENTS_MAX {
            watch.add(self.listener.as_raw_fd(), false, Source::Listener);
        }

        watch.end();
    }

    /// Returns the time until the next scheduled action, or `None` if there is none.
    fn next_timeout(&mut self, now: HostInstant) -> Option<Duration> {
        let suspension_due_in = self.suspension_due_in(now);
        let send_due_in = self.session.as_mut().and_then(|session| session.lease.send_due_in(now));
        let kill_due_in = self.kill_due_in(now);

        // No event reports the exit of a lost task.
        let must_poll = self.stopping.is_some() || self.tasks.with_cleaners().any(Task::is_lost);
        let poll_due_in = must_poll.then_some(KILL_POLL_INTERVAL);

        let scheduled_in = self.next_scheduled_ns().map(|at_ns| clock::until(now, at_ns));
        [suspension_due_in, send_due_in, kill_due_in, poll_due_in, scheduled_in].into_iter().flatten().min()
    }

    /// The time until killing must start (R4), or until its progress must be checked.
    fn kill_due_in(&mut self, now: HostInstant) -> Option<Duration> {
        let session = self.session.as_mut()?;
        match session.phase(now) {
            LeasePhase::Valid => session.lease.kill_at().map(|kill_at| kill_at.shortest_since(now)),
            // A clean-up needs no polling: it has its own events and retry times.
            LeasePhase::Killing if !self.awaits_clean_up => Some(KILL_POLL_INTERVAL),
            _ => None,
        }
    }

    /// The earliest of the actions that are scheduled on `CLOCK_BOOTTIME`.
    fn next_scheduled_ns(&self) -> Option<u64> {
        let live_tasks = self.tasks.with_cleaners().filter(|task| task.is_alive());
        let task_limits_ns = live_tasks.flat_map(|task| [task.grace_ends_ns(), task.kill_init_at_ns]);
        let others_ns = [
            self.tasks.next_timeout_ns(),
            self.next_removal().map(|removal| removal.due_ns),
            self.inherited_end_due_ns(),
            self.reload.as_ref().map(|reload| reload.give_up_at_ns),
            self.resets.due_at_ns(),
            self.demotions_due_ns(),
            self.watchdog.due_at_ns(),
            self.watchdog_ping.due_at_ns(),
        ];

        task_limits_ns.chain(others_ns).flatten().min()
    }

    /// When to send the previous guard's `Fenced` next. `None` until all bound tasks have been cleaned up.
    fn inherited_end_due_ns(&self) -> Option<u64> {
        let due_at_ns = self.crash_recovery.due_at_ns()?;
        if self.tasks.hold_a_lease() {
            return None;
        }
        Some(due_at_ns)
    }

    fn accept(&mut self) {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let Ok(fd) = accept4(self.listener.as_raw_fd(), flags) else { return };

        self.clients_made += 1;
        self.clients.push(Client::new(self.clients_made, kernel::inherited(fd).into()));
    }

    fn forget_gone_clients(&mut self) {
        let agent_is_gone = self.clients.iter().any(|client| client.gone && client.came_as_agent());
        self.clients.retain(|client| !client.gone);

        if agent_is_gone {
            report!("the agent disconnected; tasks keep running and the lease is still renewed");
            // A release that was requested while the agent was connected may be stale. Stop the tasks only if the controller
            // requests it again during this absence.
            if let Some(session) = &mut self.session {
                session.release = false;
            }
        }
    }

    /// Sends an event to all subscribed clients.
    fn push(&mut self, event: &Event) {
        for client in self.clients.iter_mut().filter(|client| client.wants_events) {
            client.send(&GuardFrame::Event(event.clone()));
        }
    }

    fn enforcement(&self) -> Enforcement {
        if self.isolation == Isolation::Nothing { Enforcement::User } else { Enforcement::Kernel }
    }

    fn lease_status(&mut self, now: HostInstant) -> LeaseStatus {
        let packet_filter = self.packet_filter.as_ref().map(|loaded| match loaded {
            Ok(_) => Ok(()),
            Err(error) => Err(format!("cannot load a BPF program: {error}")),
        });
        let mut status = LeaseStatus {
            phase: self.phase(now),
            suspensions: self.suspension_status(now),
            without_suspension: self.slots_without_suspension(),
            packet_filter,
            realtime: self.realtime,
            demotion: self.demotions.latest(now),
            overflowed: self.network.overflowed,
            watchdog: self.watchdog.config().map(|config| config.device.display().to_string()),
            ..LeaseStatus::default()
        };

        if let Some(session) = &mut self.session {
            status.session = Some(session.id());
            status.remaining_ms = u64::try_from(session.lease.remaining(now).as_millis()).unwrap_or(u64::MAX);
            // `u64::MAX` means that no renewal has been measured in this epoch.
            status.headroom_ms = if session.headroom_ms == u64::MAX { 0 } else { session.headroom_ms };
            status.membership = session.lease.list().membership.id;
            status.sent = session.sent;
            status.acked = session.acked;
            status.links = session.links.status(now.boottime_ns);
            status.rejections = session.rejections;
            status.rejected = Rejection::ALL.iter().map(|kind| session.rejections.of(*kind)).sum();
        }
        status
    }
}
