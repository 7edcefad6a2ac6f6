//! Sends signals to tasks.

use muster_core::id::TaskName;
use muster_proto::v1;

use super::TaskSelector;
use crate::ops::{CallContext, OpResult, Operations};
use muster_auth::api_error::ApiError;
use muster_host::driver::calls::Delivered;
use muster_runners::signal::signal_number;

/// The main process of a database task is Muster's runner. It forwards HUP; any signal not listed would kill it unexpectedly.
const DATABASE_SIGNALS: [&str; 7] = ["HUP", "INT", "QUIT", "TERM", "KILL", "STOP", "CONT"];

impl Operations {
    /// Sends a signal to the selected tasks.
    pub(crate) async fn signal(
        &self,
        context: &CallContext,
        request: v1::SignalRequest,
    ) -> OpResult<v1::CallReply> {
        context.summarize(&request);
        let mut selector = TaskSelector::read(&request.service, request.index, &request.task)?;
        let unknown = || ApiError::Invalid(format!("there is no signal '{}'", request.signal));
        let number = signal_number(&request.signal).ok_or_else(unknown)?;
        let to_all = request.all_processes;
        let state = if request.local_only { self.state() } else { self.find(context, &selector).await? };
        let is_supported = DATABASE_SIGNALS.into_iter().any(|name| signal_number(name) == Some(number));
        if let Some(task) =
            selector.targets(&state).into_iter().find(|task| task.is_replicated() && !is_supported)
        {
            return Err(ApiError::Invalid(format!(
                "task {} of service {} is a replicated database, which accepts only the signals {}; use 'musterctl service \
                 exec' to signal one of its processes",
                task.name,
                selector.service,
                DATABASE_SIGNALS.join(", ")
            ))
            .into());
        }
        let tasks: Vec<_> = selector.targets(&state).into_iter().map(|task| task.name.clone()).collect();
        if tasks.is_empty() && !request.local_only {
            let service = &selector.service;
            let why =
                format!("service {service} has only virtual IP tasks: specify one with --task to signal it");
            return Err(ApiError::Invalid(why).into());
        }
        selector.tasks = Some(tasks.clone());
        let agent = &self.handles.agent;
        let here = || {
            let signal = |id| async move {
                let sent = agent.signal(id, number, to_all).await;
                sent.map(|()| Delivered::Done).map_err(|error| error.to_string())
            };
            self.call_local(&selector, signal)
        };
        if request.local_only {
            return Ok(here().await);
        }
        // Each task is named, so that all nodes signal the same ones.
        let named = |task: &TaskName| v1::SignalRequest {
            local_only: true,
            task: task.to_string(),
            ..request.clone()
        };
        let requests: Vec<_> = tasks.iter().map(named).collect();
        self.call_all_nodes(context, &state, &selector, here, &requests).await
    }
}
