//! Reloads the configuration of tasks, in the way that their service spec declares.

use std::collections::BTreeMap;

use muster_core::id::{ServiceName, TaskName};
use muster_core::spec::Driver;
use muster_core::state::State;
use muster_proto::v1;
use muster_unit_ocf::unit::{RunPlan, load, values};

use super::TaskSelector;
use crate::ops::{CallContext, OpResult, Operations};
use muster_auth::api_error::ApiError;
use muster_host::driver::calls::Delivered;

const NO_RELOAD: &str = "its unit has no ExecReload: restart the service, or add ExecReload in a drop-in";

impl Operations {
    /// Reloads the selected tasks that declare a reload action.
    pub(crate) async fn reload(
        &self,
        context: &CallContext,
        request: v1::ReloadRequest,
    ) -> OpResult<v1::CallReply> {
        context.summarize(&request);
        let mut selector = TaskSelector::read(&request.service, request.index, &request.task)?;
        let state = if request.local_only { self.state() } else { self.find(context, &selector).await? };
        let declared = declared(&state, &selector.service);
        let tasks: Vec<TaskName> =
            declared.keys().filter(|task| selector.matches_task(task)).cloned().collect();
        if tasks.is_empty() {
            let service = &selector.service;
            let why = if selector.targets(&state).iter().any(|task| task.driver.as_postgres().is_some()) {
                format!(
                    "service {service} is reloaded whenever its parameters or hba lines are applied; to reload other files, \
                     run 'musterctl service signal {service} HUP'"
                )
            } else {
                format!(
                    "service {service} does not declare how to reload it: add reload = \"HUP\" to its task"
                )
            };
            return Err(ApiError::NotCalled(why).into());
        }
        selector.tasks = Some(tasks);
        let agent = &self.handles.agent;
        // A task that is slow to reload is reported before the caller gives up.
        let limit = context.timeout / 10 * 9;
        let here = || {
            let reload = |id: muster_host::driver::TaskId| {
                let driver = declared.get(&id.task).cloned();
                async move {
                    let Some(driver) = driver else { return Ok(Delivered::Done) };
                    let Some(how) = driver.reload().cloned() else { return Ok(Delivered::Done) };
                    let has_runner = matches!(driver, Driver::Unit(_) | Driver::Ocf(_));
                    let lacks_reload =
                        tokio::task::spawn_blocking(move || lacks_reload_command(&driver)).await;
                    if lacks_reload.unwrap_or_default() {
                        return Err(NO_RELOAD.to_owned());
                    }
                    let result = if has_runner {
                        agent.reload_by_runner(&self.handles.name, id, limit).await
                    } else {
                        agent.reload(id, how).await.map(|()| Delivered::Done)
                    };
                    result.map_err(|error| error.to_string())
                }
            };
            self.call_local(&selector, reload)
        };
        if request.local_only {
            return Ok(here().await);
        }
        let requests = [v1::ReloadRequest { local_only: true, ..request }];
        self.call_all_nodes(context, &state, &selector, here, &requests).await
    }
}

/// The tasks of a service that declare a reload action.
fn declared(state: &State, service: &ServiceName) -> BTreeMap<TaskName, Driver> {
    let tasks = state.services.get(service).into_iter().flat_map(|service| &service.spec.tasks);
    let tasks = tasks.filter(|task| task.driver.reload().is_some());
    tasks.map(|task| (task.name.clone(), task.driver.clone())).collect()
}

/// Whether this host's unit has no reload command.
fn lacks_reload_command(driver: &Driver) -> bool {
    let Driver::Unit(unit) = driver else { return false };
    let work = load::find(unit.name()).map(|found| RunPlan::read(&found, values::of_this_host()));
    matches!(work, Ok(Ok(work)) if !work.reloads())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_is_reloaded_only_if_it_has_a_reload_command() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("db.service");
        let unit = Driver::Unit(muster_core::spec::UnitSpec::new(path.display().to_string()));
        for (line, lacks_reload) in [("", true), ("ExecReload=/bin/true", false)] {
            std::fs::write(&path, format!("[Service]\nExecStart=/bin/serve\n{line}\n")).unwrap();
            assert_eq!(lacks_reload_command(&unit), lacks_reload);
        }
    }
}
