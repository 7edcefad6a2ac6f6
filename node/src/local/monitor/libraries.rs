//! Finds the processes that use a replaced library, and reports those that Muster does not replace by itself.
//!
//! An inspection starts a privileged process, so it runs only after a change of the tasks or their files, and once a minute.
//! The supervisors of the proxies and the voter process act on the same result (INGRESS.md I27).

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use muster_base::clock;
use muster_core::id::{NodeName, ServiceName, TaskName};
use muster_core::problem::{Problem, kind};
use muster_core::spec::Mode;
use muster_core::state::State;
use muster_host::agent::replaced_files::{InspectionError, Owner};
use tokio::time::{Instant, sleep};

use super::{Findings, Inspection, Monitor, off_thread, record};

/// The interval at which the tasks and their files are compared with those of the latest inspection.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// An inspection waits until nothing has changed for this long, because an update replaces its files one by one.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// The interval between inspections without a visible change, and the longest wait for the end of changes. The agent sees
/// neither all directories nor a library that a process loads later.
const INTERVAL: Duration = Duration::from_secs(60);
/// After an inspection, the next one waits this many times as long, up to [`INTERVAL`], which limits its share of a core.
const PAUSE_FACTOR: u32 = 10;
/// This many failed inspections in a row are reported.
const FAILURES_REPORTED: u32 = 3;
/// The most services with a problem of their own. One more problem lists the others.
const MAX_SERVICES_NAMED: usize = 16;
/// The most tasks and files in a message, so that its remedy is not cut off.
const MAX_LISTED: usize = 2;

/// Everything that the agent can see of the inputs of an inspection.
#[derive(Clone, Default, PartialEq)]
struct Inputs {
    tasks: Vec<(Owner, i32)>,
    has_ingress: bool,
    inodes: Vec<Option<u64>>,
}

/// Decides when to inspect.
struct Schedule {
    /// When the next inspection is needed at the latest, or has become necessary.
    due: Instant,
    earliest: Instant,
    last_change: Instant,
}

impl Schedule {
    fn note_change(&mut self, now: Instant) {
        self.due = self.due.min(now);
        self.last_change = now;
    }

    fn is_due(&self, now: Instant) -> bool {
        let is_settled = now - self.last_change >= SETTLE_TIME || now >= self.due + INTERVAL;
        now >= self.due.max(self.earliest) && is_settled
    }
}

impl Monitor {
    pub(super) async fn watch_libraries(&self, findings: &Findings) {
        if !self.agent.has_processes() {
            return;
        }
        let now = clock::monotonic();
        let mut schedule = Schedule { due: now, earliest: now, last_change: now };
        let mut watched = Arc::default();
        let mut seen = Inputs::default();
        let mut failures = 0_u32;
        loop {
            sleep(POLL_INTERVAL).await;
            let has_ingress = self.ingress.borrow().revision.is_some();
            let inputs =
                Inputs { tasks: self.host_tasks(), has_ingress, inodes: self.inodes(&watched).await };
            let begun = clock::monotonic();
            if std::mem::replace(&mut seen, inputs) != seen {
                schedule.note_change(begun);
            }
            if schedule.is_due(begun) {
                let result = self.agent.find_replaced_files(&seen.tasks).await;
                let now = clock::monotonic();
                schedule.earliest = now + ((now - begun) * PAUSE_FACTOR).clamp(SETTLE_TIME, INTERVAL);
                match result {
                    Ok(paths) => {
                        watched = Arc::new(paths);
                        failures = 0;
                        schedule.due = now + INTERVAL;
                        seen.inodes = self.inodes(&watched).await;
                        self.report_failure(None);
                    }
                    // That is reported as the loss of the node.
                    Err(InspectionError::NoGuard) => {}
                    Err(error) => {
                        failures = failures.saturating_add(1);
                        self.report_failure((failures >= FAILURES_REPORTED).then(|| error.to_string()));
                    }
                }
            }
            let problems = self.library_problems(findings, &seen.tasks);
            record(findings, Inspection::Libraries, problems);
        }
    }

    /// The next run of a job loads the new files, and those of a container belong to its image.
    fn host_tasks(&self) -> Vec<(Owner, i32)> {
        let state = self.state();
        let mut tasks = Vec::new();
        for instance in self.agent.local_instances().iter() {
            let service = state.services.get(&instance.slot.service).filter(|it| it.job.is_none());
            let is_on_host = |name: &TaskName| {
                let mut declared = service.iter().flat_map(|it| &it.spec.tasks);
                declared.any(|task| task.name == *name && task.driver.as_container().is_none())
            };
            let on_host = instance.pids.iter().filter(|(task, _)| is_on_host(task));
            tasks.extend(on_host.map(|(task, pid)| (Owner::Task(instance.slot.clone(), task.clone()), *pid)));
        }
        tasks
    }

    async fn inodes(&self, paths: &Arc<BTreeSet<String>>) -> Vec<Option<u64>> {
        let paths = Arc::clone(paths);
        let read = move || paths.iter().map(|path| std::fs::metadata(path).ok().map(|it| it.ino())).collect();
        let mut has_hung = false;
        let on_hang = || {
            has_hung = true;
            self.report_failure(Some("a file system does not respond".to_owned()));
        };
        let inodes = off_thread(read, on_hang).await.unwrap_or_default();
        if has_hung {
            self.report_failure(None);
        }
        inodes
    }

    fn report_failure(&self, cause: Option<String>) {
        let problem = cause.map(|cause| {
            let message = format!("the libraries in use on {} were not inspected: {cause}", self.name);
            Problem::new(kind::NOT_INSPECTED, message)
        });
        self.components.set("libraries", problem.into_iter().collect());
    }

    fn library_problems(&self, findings: &Findings, running: &[(Owner, i32)]) -> Vec<Problem> {
        let state = self.state();
        let outdated = self.agent.outdated();
        let node = &self.name;

        let mut problems = Vec::new();
        let mut services = BTreeMap::<&ServiceName, Users<'_>>::new();
        for it in outdated.iter() {
            let (process, command) = match &it.owner {
                Owner::Task(slot, task) if running.contains(&(it.owner.clone(), it.pid)) => {
                    let users = services.entry(&slot.service).or_default();
                    users.tasks.insert(task.as_str());
                    users.files.extend(it.replaced.files.iter().map(String::as_str));
                    continue;
                }
                Owner::Task(..) | Owner::Daemon(_) => continue,
                Owner::Guard => ("guard", "reload muster-guard"),
                Owner::Agent => ("agent", "restart muster"),
            };
            let message = format!(
                "the {process} on {node} still uses the replaced {}; run 'systemctl {command}' there, which interrupts no service",
                listed(&it.replaced.files.iter().map(String::as_str).collect())
            );
            problems.push(Problem::new(kind::LIBRARY_REPLACED, message));
        }

        // `program_replaced` has the same remedy.
        for other in findings.borrow().get(&Inspection::Services).into_iter().flatten() {
            if other.kind == kind::PROGRAM_REPLACED
                && let Some(service) = &other.service
            {
                services.remove(service);
            }
        }

        let mut services = services.into_iter();
        let named = services.by_ref().take(MAX_SERVICES_NAMED);
        problems.extend(named.map(|(service, users)| users.problem(&state, node, service)));
        let others: Vec<&str> = services.map(|(service, _)| service.as_str()).collect();
        if !others.is_empty() {
            let message = format!(
                "more services on {node} still use replaced libraries; run 'musterctl service restart' for {}",
                others.join(", ")
            );
            problems.push(Problem::new(kind::LIBRARY_REPLACED, message));
        }
        problems
    }
}

/// The outdated tasks of one service, and their replaced files.
#[derive(Default)]
struct Users<'a> {
    tasks: BTreeSet<&'a str>,
    files: BTreeSet<&'a str>,
}

impl Users<'_> {
    fn problem(&self, state: &State, node: &NodeName, service: &ServiceName) -> Problem {
        let effect = match state.services.get(service).map(|it| &it.spec.mode) {
            Some(Mode::Promotable(_)) => ", which restarts the standbys and then switches over",
            Some(Mode::Exclusive) => ", which interrupts it briefly",
            Some(Mode::Replicated { .. } | Mode::Everywhere | Mode::Job) | None => "",
        };
        let message = format!(
            "service {service} (task {}) on {node} still uses the replaced {}; once its hosts are updated, run 'musterctl \
             service restart {service}'{effect}",
            listed(&self.tasks),
            listed(&self.files)
        );
        Problem::new(kind::LIBRARY_REPLACED, message).of(service)
    }
}

fn listed(names: &BTreeSet<&str>) -> String {
    let first = names.iter().take(MAX_LISTED).copied().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_LISTED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second of the first inspection, if something changes in each of the first `changing` seconds.
    fn first_inspection(changing: u64) -> Option<u64> {
        let start = clock::monotonic();
        let mut schedule = Schedule { due: start + INTERVAL, earliest: start, last_change: start };
        (0..1000).find(|second| {
            let now = start + Duration::from_secs(*second);
            if *second < changing {
                schedule.note_change(now);
            }
            schedule.is_due(now)
        })
    }

    #[test]
    fn an_inspection_waits_for_the_end_of_an_update_but_not_forever() {
        assert_eq!([0, 1, 21, 1000].map(first_inspection), [60, 5, 25, 60].map(Some));
    }
}
