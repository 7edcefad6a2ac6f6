//! Polls the guard for failed cleanups after tasks. The guard reports them on request, not as events.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_core::id::SlotId;
use muster_core::state::State;
use muster_guard::protocol::{Reply, Request, TaskReport};
use tokio::sync::{mpsc, watch};

use crate::driver::under_guard;
use crate::guard_link::GuardLink;

/// The polling interval, which bounds the age of the status that an operator sees.
const LOOK_EVERY: Duration = Duration::from_secs(2);
const ANSWER_TIME: Duration = Duration::from_secs(5);

/// The slots whose clean-up fails, with the guard's error message.
pub(super) type Unclean = BTreeMap<SlotId, String>;

/// Polls for as long as any service has a clean-up command, and sends the changes.
pub(super) async fn watch(
    state: watch::Receiver<Arc<State>>,
    guard: GuardLink,
    changes: mpsc::Sender<Unclean>,
) {
    let mut published = Unclean::new();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if published.is_empty() && !names_clean_up(&state.borrow()) {
            continue;
        }

        // Without a response, the last result stands.
        let Ok(Reply::Tasks(reports)) = guard.call(Request::ListTasks, ANSWER_TIME).await else { continue };

        let declared = state.borrow().clone();
        for request in reports.iter().filter_map(|report| declared_since(&declared, report)) {
            // It is sent again for as long as the clean-up fails.
            let _answered = guard.call(request, ANSWER_TIME).await;
        }

        let unclean = unclean_slots(reports);
        if unclean != published {
            published.clone_from(&unclean);
            if changes.send(unclean).await.is_err() {
                return;
            }
        }
    }
}

/// The currently declared clean-up for a task whose own clean-up fails. An operator may just have fixed the command.
fn declared_since(state: &State, report: &TaskReport) -> Option<Request> {
    report.clean_up_failure.as_ref()?;
    let service = state.services.get(&report.slot.service)?;

    // A newly started agent may have an older spec than the one under which the task was started.
    if service.declared.0 <= report.generation.0 {
        return None;
    }

    let task = service.spec.tasks.iter().find(|task| task.name == report.task)?;
    let clean_up = under_guard::clean_up(&task.driver)?;
    Some(Request::MendCleanUp { slot: report.slot.clone(), task: report.task.clone(), clean_up })
}

/// Whether any service has a clean-up. All services count, because an earlier placement on this node may still need one.
fn names_clean_up(state: &State) -> bool {
    let mut tasks = state.services.values().flat_map(|service| &service.spec.tasks);
    tasks.any(|task| task.driver.clean_up().is_some() || !task.mounts.is_empty())
}

fn unclean_slots(reports: Vec<TaskReport>) -> Unclean {
    let mut unclean = Unclean::new();
    for report in reports {
        if let Some(failure) = report.clean_up_failure {
            unclean.insert(report.slot, format!("task {}: {failure}", report.task));
        }
    }
    unclean
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use muster_core::command::{Command, NodeDescription};
    use muster_core::id::{ServiceName, TaskName};
    use muster_core::spec::{CleanUp, Driver, ExecSpec, Mode, ServiceSpec, TaskSpec};
    use muster_core::time::Timestamp;

    use super::*;

    #[test]
    fn the_guard_is_asked_only_where_something_has_to_be_cleaned_up() {
        let undo = CleanUp { command: vec!["/bin/undo".to_owned()], timeout: Duration::from_secs(1) };
        for clean_up in [None, Some(undo)] {
            let names_it = clean_up.is_some();
            let exec = ExecSpec { command: vec!["/bin/serve".to_owned()], clean_up, ..ExecSpec::default() };
            let task = TaskSpec::new(TaskName::new("server").unwrap(), Driver::Exec(exec));
            let name = ServiceName::new("db").unwrap();
            let services = vec![ServiceSpec::with_defaults(name, Mode::Exclusive, vec![task])];
            let node = NodeDescription { features: (0, u32::MAX), ..NodeDescription::default() };
            let mut state = muster_fixtures::founded(Timestamp(0), node);
            muster_fixtures::write(
                &mut state,
                Timestamp(0),
                Command::PutServices { services, if_revision: None },
            );
            assert_eq!(names_clean_up(&state), names_it);
        }
    }
}
