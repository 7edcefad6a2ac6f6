//! The agent's connections to the load balancer's processes. Usually there is one; after an upgrade of Muster or of a
//! library, its predecessors run until their connections have ended.
//!
//! Each step follows from the processes' reports and can be repeated, so a restarted agent completes an interrupted hand-over.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use muster_balancer::control::Client;
use muster_balancer::report::Report;
use muster_balancer::table::{Table, Version};
use muster_base::clock;
use muster_core::id::TaskName;
use tokio::time::Instant;

/// The interval at which reports are read.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two confirmations of the table.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A process counts as hung after this long without a response, and this many attempts. The count protects a process whose
/// whole host was paused.
const HUNG_AFTER: (Duration, u32) = (Duration::from_secs(15), 5);
/// A retiring process resets the connections that remain after this time.
const RETIRE_LIMIT: Duration = Duration::from_secs(3600);

/// The state that the processes should have.
#[derive(Clone)]
pub(super) struct Goal {
    pub version: Version,
    pub table: Arc<Table>,
    /// Whether a process should listen.
    pub is_needed: bool,
    /// Until when the state of this table counts as current.
    pub current_until: Option<Instant>,
}

pub(super) struct Process {
    socket: String,
    pid: i32,
    client: Option<Client>,
    /// The latest report; `None` while it does not respond.
    pub report: Option<Report>,
    report_due: Instant,
    confirmation_due: Instant,
    /// The table that it has acknowledged to this agent.
    table: Option<Arc<Table>>,
    /// The start of its silence, and the attempts since then.
    silence: Option<(Instant, u32)>,
    /// The error of the latest round.
    pub error: Option<String>,
}

impl Process {
    pub fn new(socket: String, pid: i32, now: Instant) -> Self {
        Self {
            socket,
            pid,
            client: None,
            report: None,
            report_due: now,
            confirmation_due: now,
            table: None,
            silence: None,
            error: None,
        }
    }

    /// Takes the socket and the process ID that the guard now reports for this task.
    pub fn relocate(&mut self, found: Self) {
        self.socket = found.socket;
        self.pid = found.pid;
    }

    pub fn is_hung(&self, now: Instant) -> bool {
        self.silence.is_some_and(|(since, attempts)| now - since >= HUNG_AFTER.0 && attempts >= HUNG_AFTER.1)
    }

    fn is_disconnected(&self) -> bool {
        self.client.as_ref().is_some_and(Client::is_closed)
    }

    fn is_active(&self) -> bool {
        self.report.as_ref().is_some_and(|report| !report.is_retiring)
    }

    fn is_active_with(&self, label: &str) -> bool {
        self.is_active() && self.report.as_ref().is_some_and(|report| report.label == label)
    }

    fn has(&self, table: &Arc<Table>) -> bool {
        self.table.as_ref().is_some_and(|own| Arc::ptr_eq(own, table))
    }

    fn refresh(&mut self, now: Instant) {
        self.error = None;
        if self.client.is_some() && now < self.report_due && !self.is_disconnected() {
            return;
        }
        if self.client.is_none() {
            match Client::connect(&self.socket, self.pid, CALL_TIMEOUT) {
                Ok(client) => self.client = Some(client),
                Err(error) => self.error = Some(error.to_string()),
            }
        }
        self.report = self.call(Client::report);
        self.report_due = now + REPORT_INTERVAL;
        let (since, attempts) = self.silence.unwrap_or((now, 0));
        self.silence = self.report.is_none().then_some((since, attempts.saturating_add(1)));
    }

    /// Makes a call if there is a connection. An error closes it.
    fn call<T>(&mut self, call: impl FnOnce(&Client) -> io::Result<T>) -> Option<T> {
        call(self.client.as_ref()?).map_err(|error| self.fail(&error)).ok()
    }

    fn fail(&mut self, error: &io::Error) {
        self.client = None;
        self.table = None;
        self.error = Some(error.to_string());
    }

    fn send(&mut self, goal: &Goal) {
        if !self.has(&goal.table)
            && self.call(|client| client.set_table(goal.version, Arc::clone(&goal.table))).is_some()
        {
            self.table = Some(Arc::clone(&goal.table));
            self.report.iter_mut().for_each(|report| report.version = Some(goal.version));
        }
    }

    /// Tells the process that its table is current, if it is.
    fn confirm(&mut self, goal: &Goal) {
        let now = clock::monotonic();
        if self.has(&goal.table) && now >= self.confirmation_due && goal.current_until > Some(now) {
            self.call(Client::confirm_table);
            self.confirmation_due = now + CONFIRM_INTERVAL;
        }
    }

    fn retire(&mut self) {
        if self.is_active() && self.call(|client| client.retire(RETIRE_LIMIT)).is_some() {
            tracing::info!(pid = self.pid, "a load balancer process retires after its open connections");
            self.report.iter_mut().for_each(|report| report.is_retiring = true);
        }
    }

    /// Takes over the listening sockets of a predecessor, which then retires.
    fn succeed(&mut self, predecessor: &mut Self, goal: &Goal) {
        let Some(from) = &predecessor.client else { return };
        let Some(to) = &self.client else { return };
        if let Err(error) = from.share_listeners(to) {
            predecessor.fail(&error);
            return self.fail(&error);
        }
        // The sockets are used from the next table on.
        self.table = None;
        self.send(goal);
        if self.has(&goal.table) {
            predecessor.retire();
        }
    }
}

/// All processes, by task.
#[derive(Default)]
pub(super) struct Processes {
    /// The label of the processes that this agent starts.
    pub label: String,
    /// The IDs of the processes that use a replaced library.
    pub outdated: BTreeSet<i32>,
    pub all: BTreeMap<TaskName, Process>,
}

impl Processes {
    /// Reads the reports that are due, and brings the processes to `goal`. Blocks.
    pub fn converge(&mut self, goal: Option<&Goal>, now: Instant) {
        self.all.values_mut().for_each(|process| process.refresh(now));
        let Some(goal) = goal.filter(|goal| !self.is_ahead_of(goal)) else { return };
        if !goal.is_needed {
            self.all.values_mut().for_each(Process::retire);
        } else if let Some((task, mut own)) =
            self.own().cloned().and_then(|task| self.all.remove_entry(&task))
        {
            for predecessor in self.all.values_mut().filter(|process| process.is_active()) {
                own.succeed(predecessor, goal);
            }
            self.all.insert(task, own);
        }
        self.all.values_mut().for_each(|process| process.send(goal));
        // Another program may not know the request. An outdated process serves until its successor has started.
        let current = self.all.values_mut().filter(|process| process.is_active_with(&self.label));
        current.for_each(|process| process.confirm(goal));
    }

    /// Whether a process has a table that is newer than this agent's state.
    fn is_ahead_of(&self, goal: &Goal) -> bool {
        self.reports().any(|report| report.version > Some(goal.version))
    }

    /// The active process that runs this agent's program with the installed libraries.
    fn own(&self) -> Option<&TaskName> {
        let is_own = |it: &Process| it.is_active_with(&self.label) && !self.outdated.contains(&it.pid);
        self.all.iter().find(|(_, process)| is_own(process)).map(|(task, _)| task)
    }

    /// Whether a process must be started. That is known only if all respond.
    pub fn lacks_own(&self, goal: &Goal) -> bool {
        goal.is_needed && self.own().is_none() && self.all_respond() && !self.is_ahead_of(goal)
    }

    pub fn all_respond(&self) -> bool {
        self.all.values().all(|process| process.client.is_some())
    }

    pub fn has_disconnected(&self) -> bool {
        self.all.values().any(Process::is_disconnected)
    }

    pub fn all_have(&self, table: &Arc<Table>) -> bool {
        self.all.values().all(|process| process.has(table))
    }

    pub fn reports(&self) -> impl Iterator<Item = &Report> {
        self.all.values().filter_map(|process| process.report.as_ref())
    }

    /// The report of the process that accepts connections.
    pub fn serving(&self) -> Option<&Report> {
        let serving = self.reports().filter(|report| !report.is_retiring && report.version.is_some());
        serving.max_by_key(|report| report.label == self.label)
    }
}
