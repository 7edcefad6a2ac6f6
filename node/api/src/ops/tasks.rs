//! Operations on running tasks. The contacted agent forwards them to the nodes that run the instances.
//!
//! ```text
//!   caller ──▶ any agent ──(forwarded, local_only)──▶ the agent of each node with an instance ──▶ its guard
//! ```

mod exec;
mod processes;
mod reload;
mod signal;

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;

use futures::future::join_all;
use muster_core::id::{NodeId, ServiceName, SlotId, TaskName};
use muster_core::refusal::Refusal;
use muster_core::spec::{Driver, TaskSpec};
use muster_core::state::State;
use muster_proto::v1;

use super::forward::Forwardable;
use super::{CallContext, OpResult, Operations, convert};
use muster_auth::api_error::ApiError;
use muster_host::driver::TaskId;
use muster_host::driver::calls::Delivered;

/// Selects the tasks that a call addresses.
#[derive(Clone, Debug)]
struct TaskSelector {
    service: ServiceName,
    /// `None`: all instances.
    index: Option<u64>,
    /// `None`: all tasks.
    tasks: Option<Vec<TaskName>>,
}

impl TaskSelector {
    fn read(service: &str, index: Option<u64>, task: &str) -> Result<Self, ApiError> {
        let named = |name| TaskName::new(name).map_err(|error| ApiError::Invalid(error.to_string()));
        let task = Some(task).filter(|task| !task.is_empty()).map(named).transpose()?;
        let tasks = task.map(|task| vec![task]);
        Ok(Self { service: convert::service_name(service)?, index, tasks })
    }

    fn matches_slot(&self, slot: &SlotId) -> bool {
        slot.service == self.service && self.index.is_none_or(|index| slot.index == index)
    }

    fn matches_task(&self, task: &TaskName) -> bool {
        self.tasks.as_ref().is_none_or(|tasks| tasks.contains(task))
    }

    /// Whether the service itself declares the task, as opposed to a task that holds a file system for it.
    fn declares(&self, state: &State, task: &TaskName) -> bool {
        let service = state.services.get(&self.service);
        service.is_some_and(|service| service.spec.tasks.iter().any(|known| known.name == *task))
    }

    /// The declared tasks that the call addresses: the named one, or else all that run the user's programs. A virtual IP or
    /// a claim is held by a process of Muster's own, which a signal meant for the user's program would kill.
    fn targets<'a>(&self, state: &'a State) -> Vec<&'a TaskSpec> {
        let tasks = state.services.get(&self.service).into_iter().flat_map(|service| &service.spec.tasks);
        let is_target = |task: &&TaskSpec| match &self.tasks {
            Some(named) => named.contains(&task.name),
            None => !matches!(task.driver, Driver::Vip(_) | Driver::Claim(_) | Driver::Mount(_)),
        };
        tasks.filter(is_target).collect()
    }

    /// Refuses a service, task or instance that does not exist.
    fn check(&self, state: &State) -> Result<(), ApiError> {
        if !state.services.contains_key(&self.service) {
            return Err(Refusal::NoSuchService(self.service.clone()).into());
        }
        if let Some(task) = self.tasks.iter().flatten().find(|task| !self.declares(state, task)) {
            return Err(ApiError::Invalid(format!("service {} has no task {task}", self.service)));
        }
        match self.index {
            Some(index) if state.slots_of(&self.service).all(|(slot, _)| slot.index != index) => {
                Err(Refusal::NoSuchInstance(SlotId { service: self.service.clone(), index }).into())
            }
            _ => Ok(()),
        }
    }

    /// The hosts that run the selected instances.
    fn hosts(&self, state: &State) -> BTreeSet<NodeId> {
        let slots = state.slots_of(&self.service).filter(|(slot, _)| self.matches_slot(slot));
        slots.flat_map(|(_, slot)| &slot.placements).map(|placement| placement.node).collect()
    }
}

impl Operations {
    /// Catches up with the leader, and checks that the selected objects exist.
    async fn find(&self, context: &CallContext, selector: &TaskSelector) -> OpResult<Arc<State>> {
        self.catch_up_for(context, &selector.service).await?;
        let state = self.state().reported();
        selector.check(&state)?;
        Ok(state)
    }

    /// Calls every node that runs a selected instance: this one through `local`, the others by forwarding `requests`.
    async fn call_all_nodes<Fut: Future<Output = v1::CallReply>>(
        &self,
        context: &CallContext,
        state: &State,
        selector: &TaskSelector,
        local: impl Fn() -> Fut,
        requests: &[impl Forwardable<Response = v1::CallReply>],
    ) -> OpResult<v1::CallReply> {
        let local = &local;
        let asked = selector.hosts(state).into_iter().map(|node| async move {
            if node == self.handles.me {
                return local().await.tasks;
            }
            match self.on_node(context, state, node, requests).await {
                Ok(replies) => replies.into_iter().flat_map(|reply| reply.tasks).collect(),
                Err(error) => unanswered(state, node, selector, &error.message()),
            }
        });
        let tasks: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        if tasks.is_empty() {
            return Err(
                ApiError::NotCalled(format!("service {} has no running tasks", selector.service)).into()
            );
        }
        Ok(v1::CallReply { tasks })
    }

    /// Calls each selected task that is running on this host.
    async fn call_local<F, Fut>(&self, selector: &TaskSelector, call: F) -> v1::CallReply
    where
        F: Fn(TaskId) -> Fut,
        Fut: Future<Output = Result<Delivered, String>>,
    {
        let calls = self.local_tasks(selector).into_iter().map(|id| {
            let instance = id.slot.to_string();
            let task = id.task.to_string();
            let called = call(id);
            async move {
                let result = called.await;
                let unconfirmed = result == Ok(Delivered::Unconfirmed);
                let node = self.handles.name.to_string();
                let problem = result.err().unwrap_or_default();
                v1::CalledTask { node, instance, task, problem, unconfirmed }
            }
        });
        v1::CallReply { tasks: join_all(calls).await }
    }

    /// The selected tasks that are running on this host.
    fn local_tasks(&self, selector: &TaskSelector) -> Vec<TaskId> {
        let state = self.state();
        let instances = self.handles.agent.local_instances();
        let own = instances.iter().filter(|instance| selector.matches_slot(&instance.slot));
        let tasks = own.flat_map(|instance| {
            let id = |(task, _): &(TaskName, i32)| TaskId { slot: instance.slot.clone(), task: task.clone() };
            instance.pids.iter().map(id)
        });
        tasks.filter(|id| selector.matches_task(&id.task) && selector.declares(&state, &id.task)).collect()
    }
}

/// The results for the selected tasks on a host that did not respond.
fn unanswered(state: &State, node: NodeId, selector: &TaskSelector, why: &str) -> Vec<v1::CalledTask> {
    let is_there = |slot: &SlotId| {
        state
            .slots
            .get(slot)
            .is_some_and(|slot| slot.placements.iter().any(|placement| placement.node == node))
    };
    let slots =
        state.slots_of(&selector.service).map(|(slot, _)| slot).filter(|slot| selector.matches_slot(slot));
    let problem = |slot: &SlotId| v1::CalledTask {
        node: state.name_of(node),
        instance: slot.to_string(),
        task: String::new(),
        problem: why.to_owned(),
        unconfirmed: false,
    };
    slots.filter(|slot| is_there(slot)).map(problem).collect()
}

#[cfg(test)]
mod tests {
    use muster_core::command::{Command, NodeDescription};
    use muster_core::id::Revision;
    use muster_core::plan::{Action, ActionKind, Plan, Target};
    use muster_core::time::Timestamp;

    use super::*;

    const NODE: NodeId = NodeId(1);

    fn slot(service: &str, index: u64) -> SlotId {
        SlotId { service: ServiceName::new(service).unwrap(), index }
    }

    /// Two services with a task `server` each, of which `web` runs on n1.
    fn state() -> State {
        let mut state = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
        let services = ["web", "db"].map(muster_fixtures::service).into();
        muster_fixtures::write(
            &mut state,
            Timestamp(0),
            Command::PutServices { services, if_revision: None },
        );
        let session = muster_fixtures::open_session(&mut state);
        let kind = ActionKind::Assign(Target { node: NODE, session: Some(session) });
        let actions = vec![Action { slot: slot("web", 0), kind, reason: String::new() }];
        let plan = Plan { base: Revision(session.0), actions };
        muster_fixtures::write(&mut state, Timestamp(0), Command::ApplyPlan(plan));
        state
    }

    #[test]
    fn task_selector_matches_only_the_named_instances_and_tasks() {
        let all = TaskSelector::read("web", None, "").unwrap();
        let one = TaskSelector::read("web", Some(1), "server").unwrap();
        let slots = [slot("web", 0), slot("web", 1), slot("db", 1)];
        assert_eq!(slots.each_ref().map(|slot| all.matches_slot(slot)), [true, true, false]);
        assert_eq!(slots.each_ref().map(|slot| one.matches_slot(slot)), [false, true, false]);
        let tasks = ["server", "proxy"].map(|task| TaskName::new(task).unwrap());
        assert_eq!(tasks.each_ref().map(|task| all.matches_task(task)), [true, true]);
        assert_eq!(tasks.each_ref().map(|task| one.matches_task(task)), [true, false]);
    }

    #[test]
    fn the_hosts_of_a_service_are_called_and_those_that_do_not_answer_are_named() {
        let state = state();
        let [web, db] = ["web", "db"].map(|service| TaskSelector::read(service, None, "").unwrap());
        assert_eq!((web.hosts(&state), db.hosts(&state)), ([NODE].into(), BTreeSet::new()));
        let failed = unanswered(&state, NODE, &web, "no response");
        let instances: Vec<_> =
            failed.iter().map(|task| (task.node.as_str(), task.instance.as_str())).collect();
        assert_eq!(instances, [("n1", "web/0")]);
        assert_eq!(unanswered(&state, NodeId(2), &web, "no response"), []);
        assert_eq!(web.check(&state), Ok(()));
        assert_eq!(TaskSelector::read("web", Some(0), "server").unwrap().check(&state), Ok(()));
        let holds = ["server", "mount-1"].map(|task| !web.declares(&state, &TaskName::new(task).unwrap()));
        assert_eq!(holds, [false, true]);
        let unknown = TaskSelector::read("web", Some(7), "").unwrap().check(&state).unwrap_err();
        assert_eq!(unknown.code(), "MU1005");
    }
}
