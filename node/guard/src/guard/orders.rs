//! Handles requests from clients.

use muster_core::id::{Generation, SessionId, SlotId, TaskName};

use super::client::Incoming;
use super::spec::{bad_spec, check_argv, check_signal, check_spec};
use super::tasks::{Asked, Task};
use super::{Guard, PreparedKey, Session};
use crate::clock;
use crate::key::SessionKey;
use crate::link::ToInit;
use crate::protocol::{
    Binding, ClientRole, Hello, LeasePhase, PROTOCOL_HIGHEST, PROTOCOL_LOWEST, Prepared, Refusal, Reply,
    Request, SessionGrant, StartTask, TaskReport, TaskState, Welcome,
};
use crate::report::report;

/// The result of a request. `Ok(None)` means that the reply is sent later.
type Answer = Result<Option<Reply>, Refusal>;

/// The maximum number of concurrent health checks of one task.
const CHECKS_MAX: usize = 8;

fn bad_grant(reason: &str) -> Refusal {
    Refusal::BadGrant { reason: reason.to_owned() }
}

impl Guard {
    pub(super) fn receive_from_client(&mut self, number: u64) {
        let Some(client) = self.clients.iter_mut().find(|client| client.number == number) else { return };
        // The loop also calls this when the socket has become writable.
        client.flush();

        for Incoming { id, request } in client.read() {
            let asked = Asked { client: number, request: id };
            let answer = request.and_then(|request| self.handle_request(request, asked));
            match answer {
                Ok(Some(reply)) => self.answer(Some(asked), Ok(reply)),
                Ok(None) => {}
                Err(refusal) => self.answer(Some(asked), Err(refusal)),
            }
        }
    }

    fn handle_request(&mut self, request: Request, asked: Asked) -> Answer {
        self.may_ask(&request, asked)?;

        let done = |()| Some(Reply::Ok);
        let pending = |()| None;
        match request {
            Request::Hello(hello) => self.welcome(&hello, asked).map(Some),
            Request::PrepareSession => self.prepare().map(Some),
            Request::OpenSession(grant) => self.open_session(grant).map(done),
            Request::CloseSession { session } => self.close_session(session).map(done),
            Request::StartTask(order) => self.start_task(*order, asked).map(pending),
            Request::Attempt(order) => self.attempt(order).map(Reply::Attempt).map(Some),
            Request::StopTask { slot, task, grace_ms } => {
                let now_ns = clock::now().boottime_ns;
                self.tasks.find(&slot, &task)?.stop(now_ns, grace_ms);
                Ok(Some(Reply::Ok))
            }
            Request::Signal { slot, task, signal } => self.signal_task(&slot, &task, signal).map(done),
            Request::Call(call) => self.call(call).map(done),
            Request::Revoke { slot, generation } => self.revoke(slot, generation, asked).map(pending),
            Request::MendCleanUp { slot, task, clean_up } => {
                self.mend_clean_up(&slot, &task, clean_up).map(done)
            }
            Request::ForgetSlot { slot } => self.forget(&slot).map(done),
            Request::ListTasks => Ok(Some(Reply::Tasks(self.reports()))),
            Request::RunCheck { slot, task, argv, timeout_ms } => {
                self.run_check(&slot, &task, argv, timeout_ms, asked).map(pending)
            }
            Request::IsReady { slot, task } => {
                let task = self.tasks.find(&slot, &task)?;
                Ok(Some(Reply::Ready(task.is_ready)))
            }
            Request::Look { paths, timeout_ms } => self.probe_paths(&paths, timeout_ms, asked).map(pending),
            Request::LeaseStatus => Ok(Some(Reply::Lease(self.lease_status(clock::now())))),
            Request::SetPrimary { slot, session, primary } => {
                self.set_primary(&slot, session, primary, asked).map(pending)
            }
            Request::SetQuorumLossPolicy { slot, stop } => {
                self.set_quorum_loss_policy(&slot, stop);
                Ok(Some(Reply::Ok))
            }
            Request::ArmWatchdog(config) => self.arm_watchdog(config).map(Reply::Watchdog).map(Some),
            Request::StopGuard { grace_ms } => {
                self.begin_to_stop(Some(grace_ms), Some(asked));
                Ok(None)
            }
            Request::Reload { exe } => self.begin_reload(exe.into(), Some(asked)).map(pending),
        }
    }

    fn may_ask(&self, request: &Request, asked: Asked) -> Result<(), Refusal> {
        if matches!(request, Request::Hello(_)) {
            return Ok(());
        }

        // `Reload` grants an observer nothing new: a user who can open the socket can also execute the binary.
        let is_open_to_observers =
            matches!(request, Request::LeaseStatus | Request::ListTasks | Request::Reload { .. });
        let client = self.clients.iter().find(|client| client.number == asked.client);
        match client.and_then(|client| client.role) {
            None => Err(Refusal::NoHello),
            Some(ClientRole::Agent) => Ok(()),
            Some(ClientRole::Observer) if is_open_to_observers => Ok(()),
            Some(ClientRole::Observer) => Err(Refusal::NotAgent),
        }
    }

    fn welcome(&mut self, hello: &Hello, asked: Asked) -> Result<Reply, Refusal> {
        let version = hello.highest.min(PROTOCOL_HIGHEST);
        if version < hello.lowest.max(PROTOCOL_LOWEST) {
            return Err(Refusal::Version { lowest: PROTOCOL_LOWEST, highest: PROTOCOL_HIGHEST });
        }

        for client in &mut self.clients {
            if client.number == asked.client {
                client.role = Some(hello.role);
                client.wants_events = hello.events;
            } else if hello.role == ClientRole::Agent && client.is_agent() {
                // The newest agent wins: two of them would undo each other's work.
                client.role = Some(ClientRole::Observer);
            }
        }
        report!("{:?} connected: {}", hello.role, hello.name);

        Ok(Reply::Welcome(Welcome {
            version,
            program: crate::version::get().to_owned(),
            guard_boot: self.boot,
            enforcement: self.enforcement(),
            lease: self.lease_status(clock::now()),
            tasks: self.reports(),
        }))
    }

    fn prepare(&mut self) -> Result<Reply, Refusal> {
        // The cluster would open a session that this guard will not hold.
        if self.stopping.is_some() {
            return Err(Refusal::Stopping);
        }

        // A repeated request gets the same key, because the cluster may already have opened a session with it.
        if self.prepared.is_none() {
            let key = SessionKey::random().map_err(|_| Refusal::StartFailed {
                step: "generate a session key".to_owned(),
                errno: nix::errno::Errno::EAGAIN as i32,
            })?;
            self.prepared = Some(PreparedKey(key));
        }

        let key = self.prepared.as_ref().map(|PreparedKey(key)| key.to_hex()).unwrap_or_default();
        Ok(Reply::Prepared(Prepared {
            guard_boot: self.boot,
            key,
            enforcement: self.enforcement(),
            inventory: self.tasks.inventory(),
        }))
    }

    fn open_session(&mut self, grant: SessionGrant) -> Result<(), Refusal> {
        if self.stopping.is_some() {
            return Err(Refusal::Stopping);
        }
        self.check_grant(&grant)?;

        let wanted = grant.grant.tenure.session;
        let now = clock::now();
        if let Some(held) = &mut self.session {
            let held_id = held.id();
            let phase = held.phase(now);
            if held_id == wanted {
                // The reply to an earlier request may have been lost.
                return Ok(());
            }
            if wanted < held_id {
                return Err(bad_grant("it is older than the guard's session"));
            }

            // The cluster has closed the previous session. Its processes must have exited first, but a pending clean-up blocks only
            // its own slot and not the new session.
            if phase < LeasePhase::Lapsed && !self.awaits_clean_up {
                self.end_session();
                return Err(Refusal::SessionEnding { session: held_id });
            }
        }

        let Some(PreparedKey(key)) = self.prepared.take() else {
            return Err(bad_grant("no key was prepared for it"));
        };
        report!("session {wanted} opened, TTL {} ms", grant.grant.ttl_ms);
        self.session = Some(Session::new(now, grant, key));

        self.shims.forget_epochs();
        self.awaits_clean_up = false;
        self.crash_recovery.settle();
        self.keep_lease(now);
        Ok(())
    }

    /// Checks that the grant is meant for this guard, and that a lease can be held under its terms.
    fn check_grant(&self, SessionGrant { guard_boot, grant }: &SessionGrant) -> Result<(), Refusal> {
        if *guard_boot != self.boot {
            return Err(Refusal::WrongBoot { boot: self.boot });
        }
        if !grant.list.is_well_formed() {
            return Err(bad_grant("the voter list is not well-formed"));
        }

        // Killing starts K before the deadline, and the next heartbeat must be sent before that.
        let has_time_to_renew = grant.ttl_ms > grant.kill_budget_ms.saturating_add(grant.heartbeat_ms);
        if grant.heartbeat_ms == 0 || !has_time_to_renew {
            return Err(bad_grant("the timing values are inconsistent"));
        }
        Ok(())
    }

    fn close_session(&mut self, session: SessionId) -> Result<(), Refusal> {
        let held = self.session.as_ref().map(Session::id);
        if held != Some(session) {
            return Err(Refusal::WrongSession { held });
        }
        self.end_session();
        Ok(())
    }

    fn start_task(&mut self, order: StartTask, asked: Asked) -> Result<(), Refusal> {
        if self.stopping.is_some() {
            return Err(Refusal::Stopping);
        }
        check_spec(&order)?;
        self.tasks.may_start(&order)?;
        self.tasks.check_is_unspent(&order, clock::now().boottime_ns)?;

        if order.binding == Binding::Exclusive || order.stop_on_quorum_loss {
            self.check_lease(order.session)?;
        }
        // The task would run under a timer that may have been postponed (R29).
        if order.binding == Binding::Promotable && self.is_primary_suspended(&order.slot) {
            return Err(Refusal::NoValidLease);
        }
        // The cluster relies on the watchdog to end a covered task that cannot be killed (R22).
        if order.spec.watchdog {
            self.watchdog.working()?;
        }

        self.launch(order, asked)
    }

    /// Checks that the lease is valid and that `session` is the guard's own (R10).
    fn check_lease(&mut self, session: SessionId) -> Result<(), Refusal> {
        if !self.may_start_bound(clock::now()) {
            return Err(Refusal::NoValidLease);
        }

        let held = self.session.as_ref().map(Session::id);
        if held != Some(session) {
            return Err(Refusal::WrongSession { held });
        }
        Ok(())
    }

    fn signal_task(&mut self, slot: &SlotId, name: &TaskName, signal: i32) -> Result<(), Refusal> {
        check_signal("signal", Some(signal))?;
        let task = self.tasks.find(slot, name)?;

        // The init would ignore the signal before the exec.
        if matches!(task.state, TaskState::Starting) {
            return Err(Refusal::NoSuchTask);
        }
        task.send(&ToInit::Signal { signal }).map_err(|_| Refusal::NoSuchTask)
    }

    /// Revokes a generation (R10). The request is answered once all tasks of the slot have exited and been cleaned up.
    fn revoke(&mut self, slot: SlotId, generation: Generation, asked: Asked) -> Result<(), Refusal> {
        self.tasks.revoke(clock::now().boottime_ns, &slot, generation)?;

        // A repeated request replaces the earlier one, for which the agent no longer waits.
        self.tasks
            .revoking
            .retain(|(other_slot, earlier)| *other_slot != slot || earlier.client != asked.client);
        self.tasks.revoking.push((slot, asked));
        self.answer_revokes();
        Ok(())
    }

    fn set_quorum_loss_policy(&mut self, slot: &SlotId, stop: bool) {
        for task in self.tasks.all.iter_mut().filter(|task| task.order.slot == *slot) {
            task.order.stop_on_quorum_loss = stop;
        }
    }

    fn forget(&mut self, slot: &SlotId) -> Result<(), Refusal> {
        let alive = self.tasks.all.iter().find(|task| task.order.slot == *slot && task.is_alive());
        if let Some(task) = alive {
            return Err(Refusal::SlotBusy { running: task.order.generation });
        }

        self.tasks.all.retain(|task| task.order.slot != *slot);
        self.tasks.forget_attempt(slot);
        self.shims.retire(slot);
        Ok(())
    }

    fn run_check(
        &mut self,
        slot: &SlotId,
        name: &TaskName,
        argv: Vec<String>,
        timeout_ms: u64,
        asked: Asked,
    ) -> Result<(), Refusal> {
        check_argv("check command", &argv)?;
        self.tasks.made += 1;
        let id = self.tasks.made;

        let task = self.tasks.find(slot, name)?;
        if !task.is_running() {
            return Err(Refusal::NoSuchTask);
        }
        if task.suspended.is_some() {
            return Err(Refusal::NoValidLease);
        }
        if task.checks.len() >= CHECKS_MAX {
            return Err(Refusal::TooMany { what: "checks of one task".to_owned(), limit: CHECKS_MAX as u64 });
        }

        task.send(&ToInit::Check { id, argv, timeout_ms }).map_err(|errno| match errno {
            nix::errno::Errno::EMSGSIZE => bad_spec("check command", "it is too long"),
            _ => Refusal::NoSuchTask,
        })?;
        task.checks.push((id, asked));
        Ok(())
    }

    /// Binds a promotable slot to the lease, or unbinds it (R13). The request is answered when the shim confirms its timer.
    fn set_primary(
        &mut self,
        slot: &SlotId,
        session: SessionId,
        primary: bool,
        asked: Asked,
    ) -> Result<(), Refusal> {
        if primary {
            self.check_lease(session)?;
        }
        if self.is_primary_suspended(slot) {
            return Err(Refusal::NoValidLease);
        }

        // A task that awaits its clean-up keeps the role that it had when it exited.
        let changes_role = |task: &Task| task.order.slot == *slot && task.has_processes();
        let is_promotable = |task: &Task| task.order.binding == Binding::Promotable;
        if self.tasks.all.iter().any(|task| changes_role(task) && !is_promotable(task)) {
            return Err(Refusal::NotPromotable);
        }
        if !self.tasks.all.iter().any(changes_role) {
            return Err(Refusal::NoSuchTask);
        }

        let now = clock::now();
        let is_killing =
            self.session.as_mut().is_some_and(|session| session.phase(now) == LeasePhase::Killing);
        if is_killing && self.shims.of_slot(slot).is_some_and(|shim| shim.is_bound()) {
            // Killing has begun and is irrevocable (R4).
            return Err(Refusal::NoValidLease);
        }

        // A value of 0 disarms the timer.
        let lease_timer_ns = self.session.as_mut().and_then(|session| session.timer_boottime_ns(now));
        let timer_ns = if primary { lease_timer_ns.ok_or(Refusal::NoValidLease)? } else { 0 };

        // Confirmations carry no ID, so a second one could not be matched to its request.
        let shim = self.shims.of_slot(slot).ok_or(Refusal::NoSuchTask)?;
        if shim.confirm_to.is_some() {
            return Err(Refusal::TooMany {
                what: "concurrent role changes of one slot".to_owned(),
                limit: 1,
            });
        }

        let is_earlier = shim.arm(timer_ns, true).map_err(|_| Refusal::NoSuchTask)?;
        shim.set_primary(primary);
        shim.confirm_to = Some((asked.client, asked.request));
        if is_earlier {
            self.tasks.wake_inits(shim.number);
        }

        for task in self.tasks.all.iter_mut().filter(|task| changes_role(task)) {
            task.primary = primary;
        }
        Ok(())
    }

    fn reports(&self) -> Vec<TaskReport> {
        let enforcement = self.enforcement();
        let report = |task: &Task| TaskReport {
            slot: task.order.slot.clone(),
            task: task.order.task.clone(),
            generation: task.order.generation,
            binding: task.order.binding,
            primary: task.primary,
            enforcement,
            state: task.state,
            log_dropped_bytes: task.log_dropped_bytes,
            clean_up_failure: task.clean_up_failure().cloned(),
            killed: task.killed.clone(),
            lapsed: task.lapsed,
        };
        self.tasks.all.iter().map(report).collect()
    }
}

#[cfg(test)]
pub(super) mod tests;
