//! Applies changes to the files of one running task.

use std::sync::Arc;
use std::time::Duration;

use muster_base::clock;
use muster_core::command::Command;
use muster_core::id::{Generation, Revision};
use muster_core::spec::{Driver, Reload};
use muster_core::state::State;
use muster_core::state::slot::InstanceState;
use muster_runners::files::{Action, Failure};
use tokio::sync::watch;
use tokio::time::Instant;

use super::round::{Round, Wanted};
use super::secrets::Secrets;
use super::{FileState, Files, Report};
use crate::agent::{AgentHandle, running_order};
use crate::driver::files::{FileError, Renderer, TaskFiles, current_task};
use crate::driver::{DriverError, TaskId};

/// Changes within this time are applied together.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The interval at which a task that uses endpoints looks for changes of their health.
const OBSERVATION_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum time between two replacements. It is short because connection draining relies on them.
const REPLACE_INTERVAL: Duration = Duration::from_millis(400);
/// A reload signal would kill a program that has not installed its handler yet, so a new process is left alone for this time.
const NEW_PROCESS_TIME: Duration = Duration::from_secs(1);
/// The same while the instance is starting. Its health check may depend on the change, so the wait is limited.
const STARTING_TIME: Duration = Duration::from_secs(3);
/// The same for a container, whose runner discards signals until the engine has started it.
const CONTAINER_STARTING_TIME: Duration = Duration::from_secs(60);
/// A file must be unchanged for this time before the service is restarted for it.
const STABLE_TIME: Duration = Duration::from_secs(5);
/// A file that keeps changing delays the restart for at most this time.
const MAX_RESTART_DELAY: Duration = Duration::from_secs(60);
/// The pause before a rejected or failed change is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The same for rendering, which may have used up its CPU time.
const RENDER_RETRY_AFTER: Duration = Duration::from_secs(60);
/// The interval at which a condition that is expected to pass is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time limit for the reload of a unit or a resource agent.
const RELOAD_TIME: Duration = Duration::from_secs(30);

/// How a change of files takes effect.
#[derive(Clone, Copy)]
enum Kind {
    Replace,
    Restart,
}

/// A change that failed.
struct Rejection {
    digests: Vec<String>,
    error: FileError,
    retry_at: Instant,
}

/// The last failure of each kind of change.
#[derive(Default)]
struct Rejections {
    replace: Option<Rejection>,
    /// Of the validation before a restart.
    restart: Option<Rejection>,
}

impl Rejections {
    fn of(&mut self, kind: Kind) -> &mut Option<Rejection> {
        match kind {
            Kind::Replace => &mut self.replace,
            Kind::Restart => &mut self.restart,
        }
    }
}

/// A difference that needs a restart.
struct Difference {
    digests: Vec<String>,
    since: Instant,
    restart_at: Instant,
}

pub(super) struct Keeper {
    files: Files,
    store: Arc<TaskFiles>,
    agent: AgentHandle,
    id: TaskId,
    generation: Generation,
    secrets: Secrets,
    renderer: Renderer,
    /// The task's process, and when it was first seen.
    process: Option<(i32, Instant)>,
    /// The earliest time of the next replacement.
    replace_at: Instant,
    rejections: Rejections,
    difference: Option<Difference>,
    due: Option<Instant>,
}

/// Waits for a state after `revision`. Reports about the health of instances change endpoints, but do not wake this receiver.
async fn next_revision(states: watch::Receiver<Arc<State>>, revision: Revision) {
    while states.borrow().revision <= revision {
        tokio::time::sleep(OBSERVATION_INTERVAL).await;
    }
}

impl Keeper {
    pub fn new(
        files: Files,
        store: Arc<TaskFiles>,
        agent: AgentHandle,
        id: TaskId,
        generation: Generation,
    ) -> Self {
        Self {
            files,
            store,
            agent,
            id,
            generation,
            secrets: Secrets::default(),
            renderer: Renderer::default(),
            process: None,
            replace_at: clock::monotonic(),
            rejections: Rejections::default(),
            difference: None,
            due: None,
        }
    }

    /// Runs until it is aborted or the agent stops.
    pub async fn run(mut self) {
        let mut states = self.files.state.clone();
        let mut local = self.agent.local.clone();
        let mut requests = self.files.reports.requests.subscribe();
        let mut last: Option<(Wanted, Vec<FileState>)> = None;
        loop {
            let written_at = self.written_at();
            let state = Arc::clone(&states.borrow_and_update());
            local.mark_unchanged();
            requests.mark_unchanged();
            let is_due = self.due.take_if(|due| *due <= clock::monotonic()).is_some();

            // A restarted agent can begin with an old state, from which it would restore old contents and endpoints.
            let is_behind = state.revision < written_at;
            let wanted = if is_behind { None } else { self.wanted(&state) };
            last = match (wanted, last) {
                (Some(wanted), Some(last)) if !is_due && wanted == last.0 => Some(last),
                (Some(wanted), _) => self.examine(&state, &wanted).await.map(|states| (wanted, states)),
                (None, _) => None,
            };

            let report = last.as_ref().map(|(wanted, states)| Report {
                revision: state.revision,
                files: wanted
                    .files
                    .iter()
                    .map(|file| file.path.clone())
                    .zip(states.iter().cloned())
                    .collect(),
            });
            self.files.publish((self.id.clone(), self.generation), report);

            let follows_endpoints =
                last.as_ref().is_some_and(|(wanted, _)| !wanted.inputs.endpoints.is_empty());
            let observed = next_revision(self.files.state.clone(), state.revision);
            drop(state);
            let changed = tokio::select! {
                changed = states.changed() => changed,
                changed = local.changed() => changed,
                changed = requests.changed() => changed,
                () = observed, if follows_endpoints || is_behind => Ok(()),
                () = tokio::time::sleep_until(self.due.unwrap_or(self.replace_at)), if self.due.is_some() => Ok(()),
            };
            if changed.is_err() {
                return;
            }
            tokio::time::sleep(DEBOUNCE).await;
        }
    }

    /// The revision at which the task's files were last written.
    fn written_at(&self) -> Revision {
        let record = self.store.record(&self.id).filter(|record| record.generation == self.generation);
        record.map(|record| record.revision).unwrap_or_default()
    }

    fn wake_at(&mut self, time: Instant) {
        self.due = Some(self.due.map_or(time, |due| due.min(time)));
    }

    /// The task's process ID, and whether its instance is starting.
    fn running(&self) -> Option<(i32, bool)> {
        let instances = self.agent.local_instances();
        let instance =
            instances.iter().find(|i| i.slot == self.id.slot && i.generation == self.generation)?;
        let (_, pid) = instance.pids.iter().find(|(task, _)| *task == self.id.task)?;
        Some((*pid, matches!(instance.state, InstanceState::Placed | InstanceState::Starting)))
    }

    /// Whether the task may be frozen, and so cannot reload.
    fn is_suspended(&self) -> bool {
        self.agent.local_instances().iter().any(|it| it.slot == self.id.slot && it.is_suspended)
    }

    fn wanted(&self, state: &State) -> Option<Wanted> {
        let (pid, is_starting) = self.running()?;
        let service = state.services.get(&self.id.slot.service)?;
        let placement = state.slots.get(&self.id.slot)?.placement(self.generation)?;
        let task = current_task(state, &self.id, self.generation)?;
        // Validation commands get the task's own secrets too.
        let files = &task.files;
        let names = task.secrets().into_iter();
        Some(Wanted {
            files: files.clone(),
            inputs: self.store.inputs(state, &self.id, task.driver.as_container().is_some(), files),
            secrets: names.map(|name| (name.clone(), state.secrets.get(name).map(|s| s.revision))).collect(),
            pid,
            is_starting,
            is_ending: placement.is_revoking() || service.is_outdated(placement),
            may_restart: state.may_restart_for_files(service),
        })
    }

    /// Renders the files, acts on the differences, and returns the state of each file.
    async fn examine(&mut self, state: &State, wanted: &Wanted) -> Option<Vec<FileState>> {
        let order = running_order::of(state, &self.id, self.generation, &self.files.node_name)?;
        if self.process.is_none_or(|(pid, _)| pid != wanted.pid) {
            self.process = Some((wanted.pid, clock::monotonic()));
        }
        self.secrets.refresh(&self.files.driver, &order, &wanted.secrets).await;
        self.due = self.secrets.due;
        let host = (&*self.store, &self.files.driver);
        let inputs = wanted.inputs.clone();
        let rendered =
            match self.renderer.render(host, &self.id, &wanted.files, inputs, &self.secrets.values).await {
                Ok(rendered) => rendered,
                Err(error) => {
                    self.wake_at(clock::monotonic() + POLL_INTERVAL);
                    return Some(vec![FileState::Pending(error.to_string()); wanted.files.len()]);
                }
            };
        if rendered.iter().any(Result::is_err) {
            self.wake_at(clock::monotonic() + RENDER_RETRY_AFTER);
        }
        let record = self.store.record(&self.id).filter(|record| record.generation == self.generation);
        let mut round = Round { wanted, order: &order, changed: Vec::new(), states: Vec::new() };
        let mut replaced = Vec::new();
        let mut restarted = Vec::new();
        let mut is_complete = true;
        for (index, (file, rendered)) in wanted.files.iter().zip(rendered).enumerate() {
            let used = record.as_ref().and_then(|record| record.files.get(&file.path)?.digest.as_ref());
            let blocked_state =
                self.secrets.blocked_state(file.secrets.iter(), &wanted.secrets, wanted.is_ending);
            let failure = rendered.as_ref().err().cloned().map(FileState::Failed);
            is_complete &= failure.is_none() || !file.is_live();
            round.states.push(blocked_state.or(failure).unwrap_or(FileState::Current));
            let changed = rendered.ok().filter(|rendered| used != Some(&rendered.digest));
            match &changed {
                // Without a record, nothing is known that would justify a restart.
                Some(_) if file.is_live() || used.is_none() => replaced.push(index),
                Some(_) => restarted.push(index),
                None => {}
            }
            round.changed.push(changed);
        }
        if is_complete {
            self.replace(&mut round, &replaced).await;
        } else {
            round.set_pending(&replaced, "another file of the task cannot be rendered");
        }
        self.restart(&mut round, &restarted).await;
        Some(round.states)
    }

    /// Replaces these files together, and reloads the task.
    async fn replace(&mut self, round: &mut Round<'_>, indexes: &[usize]) {
        if indexes.is_empty() {
            self.rejections.replace = None;
            return;
        }
        if self.is_rejected(Kind::Replace, round, indexes) {
            return;
        }
        let reloads = round.reloads(indexes);
        let settled_after = match (reloads.is_empty(), round.wanted.is_starting, &round.order.spec.driver) {
            (true, _, _) => Duration::ZERO,
            (_, false, _) => NEW_PROCESS_TIME,
            (_, true, Driver::Container(_)) => CONTAINER_STARTING_TIME,
            (_, true, _) => STARTING_TIME,
        };
        let start_at =
            self.process.map_or(self.replace_at, |(_, since)| self.replace_at.max(since + settled_after));
        if clock::monotonic() < start_at {
            round.set_pending(indexes, "the task has just been started or reloaded");
            return self.wake_at(start_at);
        }
        let result = self.write_and_reload(round, indexes, reloads).await;
        self.replace_at = clock::monotonic() + REPLACE_INTERVAL;
        self.take_result(Kind::Replace, round, indexes, result);
    }

    async fn write_and_reload(
        &self,
        round: &Round<'_>,
        indexes: &[usize],
        reloads: Vec<Option<String>>,
    ) -> Result<(), FileError> {
        let lock = self.store.lock(&self.id.slot.service).await;
        // A restart writes the files itself.
        let check_process = || match self.running() {
            Some(_) if self.is_suspended() => Err(FileError::Guard(DriverError::NoLease)),
            Some((pid, _)) if pid == round.wanted.pid => Ok(()),
            _ => Err(FileError::Guard(DriverError::NotRunning)),
        };
        check_process()?;
        let change = round.change(&self.secrets, |index| indexes.contains(&index));
        lock.write(&self.files.driver, &change, Action::Update).await?;
        for signal in reloads {
            check_process()?;
            let id = self.id.clone();
            let driver = &round.order.spec.driver;
            let reloaded = match (signal, driver.reload()) {
                (Some(signal), _) => self.agent.reload(id, Reload::Signal(signal)).await,
                (None, _) if matches!(driver, Driver::Unit(_) | Driver::Ocf(_)) => self
                    .agent
                    .reload_by_runner(self.files.node_name.as_str(), id, RELOAD_TIME)
                    .await
                    .map(drop),
                (None, Some(reload)) => self.agent.reload(id, reload.clone()).await,
                (None, None) => Ok(()),
            };
            check_process()?;
            reloaded.map_err(|error| {
                let failure = Failure::new(None, "it was written, but the task was not reloaded".to_owned());
                let layout = self.store.layout(&self.id, driver.as_container().is_some());
                FileError::from(Failure { output: error.to_string(), ..failure })
                    .with_safe_output(&layout, &self.secrets.values)
            })?;
        }
        let paths: Vec<_> = indexes.iter().map(|index| round.wanted.files[*index].path.as_str()).collect();
        tracing::info!(instance = %self.id.slot, task = %self.id.task, "updated {}", paths.join(", "));
        lock.commit(&change).await
    }

    /// Asks for a rolling update once the new content of these files is stable and valid.
    async fn restart(&mut self, round: &mut Round<'_>, indexes: &[usize]) {
        if indexes.is_empty() || round.wanted.is_ending {
            self.difference = None;
            self.rejections.restart = None;
            return round.set_pending(indexes, "the instance is waiting to be replaced");
        }
        let now = clock::monotonic();
        let digests = round.digests(indexes);
        let since = self.difference.as_ref().map_or(now, |difference| difference.since);
        let known = self.difference.take().filter(|difference| difference.digests == digests);
        let restart_at =
            known.map_or((now + STABLE_TIME).min(since + MAX_RESTART_DELAY), |known| known.restart_at);
        self.difference = Some(Difference { digests, since, restart_at });
        if self.is_rejected(Kind::Restart, round, indexes) {
            return;
        }
        if !round.wanted.may_restart {
            return round
                .set_pending(indexes, "the restart waits for the end of a rolling update or a pause");
        }
        if now < restart_at {
            round.set_pending(indexes, "the service will be restarted");
            return self.wake_at(restart_at);
        }
        let change = round.change(&self.secrets, |_| true);
        let result = self.store.lock(&self.id.slot.service).await.validate(&self.files.driver, &change).await;
        if !self.take_result(Kind::Restart, round, indexes, result) {
            return;
        }
        let command = Command::FilesChanged {
            node: self.files.node,
            slot: self.id.slot.clone(),
            generation: self.generation,
        };
        // Without a quorum a proposal may take long, and other files must follow their inputs meanwhile.
        let proposed = tokio::time::timeout(POLL_INTERVAL, self.files.submit.submit(command)).await;
        match proposed {
            Ok(Err(error)) => {
                round.set_pending(indexes, &format!("the restart cannot be requested: {error}"))
            }
            Ok(Ok(_)) | Err(_) => round.set_pending(indexes, "the service will be restarted"),
        }
        let again_at = clock::monotonic() + STABLE_TIME;
        self.difference.iter_mut().for_each(|difference| difference.restart_at = again_at);
        self.wake_at(again_at);
    }

    /// Whether the same change has failed too recently to be tried again.
    fn is_rejected(&mut self, kind: Kind, round: &mut Round<'_>, indexes: &[usize]) -> bool {
        let key = round.key(indexes);
        let rejection = self.rejections.of(kind).as_ref().filter(|rejection| rejection.digests == key);
        let Some(rejection) = rejection.filter(|rejection| clock::monotonic() < rejection.retry_at) else {
            return false;
        };
        round.set_failed(indexes, &rejection.error);
        let retry_at = rejection.retry_at;
        self.wake_at(retry_at);
        true
    }

    /// Returns whether the attempt succeeded.
    fn take_result(
        &mut self,
        kind: Kind,
        round: &mut Round<'_>,
        indexes: &[usize],
        result: Result<(), FileError>,
    ) -> bool {
        let now = clock::monotonic();
        let digests = round.key(indexes);
        let previous = self.rejections.of(kind).take().filter(|rejection| rejection.digests == digests);
        match result {
            Ok(()) => return true,
            Err(FileError::Guard(error)) => {
                round.set_pending(indexes, &error.to_string());
                self.wake_at(now + POLL_INTERVAL);
            }
            Err(error) => {
                if previous.is_none() {
                    tracing::warn!(instance = %self.id.slot, task = %self.id.task, "files were not updated: {error}");
                }
                // The output of a command may differ each time, and each new message would be a log entry.
                let error = previous.map_or(error, |previous| previous.error);
                round.set_failed(indexes, &error);
                *self.rejections.of(kind) = Some(Rejection { digests, error, retry_at: now + RETRY_AFTER });
                self.wake_at(now + RETRY_AFTER);
            }
        }
        false
    }
}
