//! Handles requests from clients.

use muster_core::id::{SessionId, SlotId, TaskName};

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

impl Guard {
    pub(super) fn receive_from_client(&mut self, number: u64) {
        let Some(client) = self.clients.iter_mut().find(|client| client.number == number) else { return };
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
        match request {
            Request::Hello(hello) => self.welcome(&hello, asked).map(Some),
            Request::PrepareSession => self.prepare().map(Some),
            Request::OpenSession(grant) => self.open_session(grant).map(done),
            Request::CloseSession { session } => self.close_session(session).map(done),
            Request::StartTask(order) => self.start_task(*order, asked).map(|()| None),
            Request::Attempt(order) => self.attempt(order).map(Reply::Attempt).map(Some),
            Request::StopTask { slot, task, grace_ms } => {
                let now_ns = clock::now().boottime_ns;
                self.tasks.find(&slot, &task)?.stop(now_ns, grace_ms);
                Ok(Some(Reply::Ok))
            }
            Request::Signal { slot, task, signal } => {
                check_signal("signal", Some(signal))?;
                let task = self.tasks.find(&slot, &task)?;
                let has_begun = !matches!(task.state, TaskState::Starting);
                let is_sent = has_begun && task.send(&ToInit::Signal { signal }).is_ok();
                if is_sent { Ok(Some(Reply::Ok)) } else { Err(Refusal::NoSuchTask) }
            }
            Request::Call(call) => self.call(call).map(done),
            Request::Revoke { slot, generation } => {
                self.tasks.revoke(clock::now().boottime_ns, &slot, generation)?;
                // A repeated request replaces the earlier one, for which the agent no longer waits.
                self.tasks.revoking.retain(|(other, before)| *other != slot || before.client != asked.client);
                self.tasks.revoking.push((slot, asked));
                self.answer_revokes();
                Ok(None)
            }
            Request::MendCleanUp { slot, task, clean_up } => {
                self.mend_clean_up(&slot, &task, clean_up).map(done)
            }
            Request::ForgetSlot { slot } => self.forget(&slot).map(done),
            Request::ListTasks => Ok(Some(Reply::Tasks(self.reports()))),
            Request::RunCheck { slot, task, argv, timeout_ms } => {
                self.run_check(&slot, &task, argv, timeout_ms, asked).map(|()| None)
            }
            Request::IsReady { slot, task } => {
                Ok(Some(Reply::Ready(self.tasks.find(&slot, &task)?.is_ready)))
            }
            Request::Look { paths, timeout_ms } => self.probe_paths(&paths, timeout_ms, asked).map(|()| None),
            Request::LeaseStatus => Ok(Some(Reply::Lease(self.lease_status(clock::now())))),
            Request::SetPrimary { slot, session, primary } => {
                self.set_primary(&slot, session, primary, asked).map(|()| None)
            }
            Request::SetQuorumLossPolicy { slot, stop } => {
                let tasks = self.tasks.all.iter_mut().filter(|task| task.order.slot == slot);
                for task in tasks {
                    task.order.stop_on_quorum_loss = stop;
                    if !task.has_reaper {
                        task.set_priority_of_init();
                    }
                }
                Ok(Some(Reply::Ok))
            }
            Request::ArmWatchdog(config) => self.arm_watchdog(config).map(Reply::Watchdog).map(Some),
            Request::StopGuard { grace_ms } => {
                self.begin_to_stop(Some(grace_ms), Some(asked));
                Ok(None)
            }
            Request::Reload { exe } => self.begin_reload(exe.into(), Some(asked)).map(|()| None),
        }
    }

    fn may_ask(&self, request: &Request, asked: Asked) -> Result<(), Refusal> {
        let client = self.clients.iter().find(|client| client.number == asked.client);
        match (request, client.and_then(|client| client.role)) {
            (Request::Hello(_), _) => Ok(()),
            (_, None) => Err(Refusal::NoHello),
            // `Reload` grants an observer nothing new: a user who can open the socket can also execute the binary.
            (Request::LeaseStatus | Request::ListTasks | Request::Reload { .. }, Some(_))
            | (_, Some(ClientRole::Agent)) => Ok(()),
            (_, Some(ClientRole::Observer)) => Err(Refusal::NotAgent),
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
        if self.prepared.is_none() {
            let key = SessionKey::random().map_err(|_| Refusal::StartFailed {
                step: "generate a session key".to_owned(),
                errno: nix::errno::Errno::EAGAIN as i32,
            })?;
            self.prepared = Some(PreparedKey(key));
        }
        let key = self.prepared.as_ref().map(|prepared| prepared.0.to_hex()).unwrap_or_default();
        Ok(Reply::Prepared(Prepared {
            guard_boot: self.boot,
            key,
            enforcement: self.enforcement(),
            inventory: self.tasks.inventory(),
        }))
    }

    fn open_session(&mut self, grant: SessionGrant) -> Result<(), Refusal> {
        let bad = |reason: &str| Err(Refusal::BadGrant { reason: reason.to_owned() });
        let wanted = grant.grant.tenure.session;
        if self.stopping.is_some() {
            return Err(Refusal::Stopping);
        }
        if grant.guard_boot != self.boot {
            return Err(Refusal::WrongBoot { boot: self.boot });
        }
        if !grant.grant.list.is_well_formed() {
            return bad("the voter list is not well-formed");
        }
        let ttl_ms = grant.grant.ttl_ms;
        let kill_ms = grant.grant.kill_budget_ms;
        if grant.grant.heartbeat_ms == 0 || ttl_ms <= kill_ms.saturating_add(grant.grant.heartbeat_ms) {
            return bad("the timing values are inconsistent");
        }
        let now = clock::now();
        if let Some(held) = &mut self.session {
            let id = held.id();
            let phase = held.phase(now);
            if id == wanted {
                return Ok(());
            }
            if wanted < id {
                return bad("it is older than the guard's session");
            }
            // The cluster has closed the previous session. Its processes must have exited first, but a pending clean-up blocks only
            // its own slot and not the new session.
            if phase < LeasePhase::Lapsed && !self.awaits_clean_up {
                self.end_session();
                return Err(Refusal::SessionEnding { session: id });
            }
        }
        let Some(PreparedKey(key)) = self.prepared.take() else { return bad("no key was prepared for it") };
        report!("session {wanted} opened, TTL {ttl_ms} ms");
        self.session = Some(Session::new(now, grant, key));
        self.shims.forget_epochs();
        self.awaits_clean_up = false;
        self.crash_recovery.settle();
        self.keep_lease(now);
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
        if order.binding == Binding::Promotable && self.is_primary_suspended(&order.slot) {
            return Err(Refusal::NoValidLease);
        }
        if order.spec.watchdog {
            self.watchdog.working()?;
        }
        self.launch(order, asked)
    }

    /// Checks that the lease is valid and that `session` is the guard's own (R10).
    fn check_lease(&mut self, session: SessionId) -> Result<(), Refusal> {
        let held = self.session.as_ref().map(Session::id);
        if !self.may_start_bound(clock::now()) {
            return Err(Refusal::NoValidLease);
        }
        if held == Some(session) { Ok(()) } else { Err(Refusal::WrongSession { held }) }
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
        let is_of_slot = |task: &Task| task.order.slot == *slot && task.is_alive() && !task.is_unclean();
        let tasks = self.tasks.all.iter().filter(|task| is_of_slot(task));
        if tasks.clone().any(|task| task.order.binding != Binding::Promotable) {
            return Err(Refusal::NotPromotable);
        }
        if tasks.count() == 0 {
            return Err(Refusal::NoSuchTask);
        }
        let now = clock::now();
        let killing = self.session.as_mut().is_some_and(|session| session.phase(now) == LeasePhase::Killing);
        if killing && self.shims.of_slot(slot).is_some_and(|shim| shim.is_bound()) {
            // Killing has begun and is irrevocable (R4).
            return Err(Refusal::NoValidLease);
        }
        let timer_ns = self.session.as_mut().and_then(|session| session.timer_boottime_ns(now));
        let timer_ns = if primary { timer_ns.ok_or(Refusal::NoValidLease)? } else { 0 };
        let shim = self.shims.of_slot(slot).ok_or(Refusal::NoSuchTask)?;
        if shim.confirm_to.is_some() {
            return Err(Refusal::TooMany {
                what: "concurrent role changes of one slot".to_owned(),
                limit: 1,
            });
        }
        let nearer = shim.arm(timer_ns, true).map_err(|_| Refusal::NoSuchTask)?;
        shim.set_primary(primary);
        shim.confirm_to = Some((asked.client, asked.request));
        let number = shim.number;
        if nearer {
            self.tasks.wake_inits(number);
        }
        let tasks = self.tasks.all.iter_mut().filter(|task| is_of_slot(task));
        tasks.for_each(|task| task.primary = primary);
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
