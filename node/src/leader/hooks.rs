//! Runs one delivery task for each hook while this node leads.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_api::handles::Handles;
use muster_api::hooks::deliver;
use muster_core::id::Revision;
use muster_core::state::hook::{Hook, HookConfig};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::leadership::while_leading;

/// Runs until `stop`.
pub async fn run(handles: Handles, stop: CancellationToken) {
    stop.run_until_cancelled(while_leading(&handles, || lead(&handles))).await;
}

/// Keeps the tasks equal to the hooks in the state. Returns only when the agent stops.
async fn lead(handles: &Handles) {
    let mut states = handles.published.structural_changes.clone();
    let mut tasks: BTreeMap<String, DeliveryTask> = BTreeMap::new();
    loop {
        let hooks = states.borrow_and_update().hooks.clone();
        tasks.retain(|name, task| hooks.get(name).is_some_and(|hook| task.serves(hook)));
        for (name, hook) in &hooks {
            if !tasks.contains_key(name) {
                tasks.insert(name.clone(), DeliveryTask::start(handles, hook));
            }
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// The deliveries to a hook with particular settings. They end when this is dropped.
struct DeliveryTask {
    config: Arc<HookConfig>,
    created: Revision,
    _task: AbortOnDropHandle<()>,
}

impl DeliveryTask {
    fn start(handles: &Handles, hook: &Hook) -> Self {
        let task = AbortOnDropHandle::new(tokio::spawn(deliver(handles.clone(), hook.clone())));
        Self { config: Arc::clone(&hook.config), created: hook.created, _task: task }
    }

    fn serves(&self, hook: &Hook) -> bool {
        self.created == hook.created && Arc::ptr_eq(&self.config, &hook.config)
    }
}
