//! Lists the processes of a service, the measured usage of a service or a node, the history of a service's usage, and the probes of a node.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use muster_auth::api_error::ApiError;
use muster_core::id::NodeId;
use muster_proto::v1;

use super::TaskSelector;
use crate::ops::{CallContext, OpResult, Operations};

/// The time limit for another host, so that a client does not wait for a host that has failed.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for measuring. It is shorter, so that a hung container engine does not hide the host's processes.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(500);

impl Operations {
    /// The main processes of a service's tasks on all hosts, or the usage and the probes of one node.
    pub(crate) async fn list_processes(
        &self,
        context: &CallContext,
        request: v1::ListProcessesRequest,
    ) -> OpResult<v1::ListProcessesReply> {
        let selector =
            request.node.is_empty().then(|| TaskSelector::read(&request.service, None, "")).transpose()?;
        let selector = selector.as_ref();
        let measure = request.measure;
        if request.local_only {
            return Ok(self.local_reply(selector, measure).await);
        }
        // An agent that lags responds from its own state.
        self.has_applied(request.revision).await;
        let state = self.state();
        let hosts = if let Some(selector) = selector {
            selector.check(&state)?;
            if request.history {
                return Ok(self.handles.usage_history_of(&state, &selector.service).await);
            }
            selector.hosts(&state)
        } else {
            let unknown = || ApiError::Invalid(format!("there is no node {}", request.node));
            BTreeSet::from([state.node_named(&request.node).ok_or_else(unknown)?.id])
        };
        let requests = [v1::ListProcessesRequest { local_only: true, ..request }];
        let context = context.within(LIST_TIMEOUT);
        let query = |node: NodeId| {
            let context = &context;
            let state = &state;
            let requests = &requests;
            async move {
                if node == self.handles.me {
                    return Ok(vec![self.local_reply(selector, measure).await]);
                }
                self.on_node(context, state, node, requests).await.map_err(|_| state.name_of(node))
            }
        };
        let mut all = v1::ListProcessesReply::default();
        for response in join_all(hosts.into_iter().map(query)).await {
            match response {
                Ok(replies) => {
                    for reply in replies {
                        all.processes.extend(reply.processes);
                        all.usage.extend(reply.usage);
                        all.probes.extend(reply.probes);
                    }
                }
                Err(unheard) => all.unheard.push(unheard),
            }
        }
        Ok(all)
    }

    /// Without a selector, reports the usage and the probes of the whole node. A scoped token always has a selector.
    async fn local_reply(&self, selector: Option<&TaskSelector>, measure: bool) -> v1::ListProcessesReply {
        let processes = selector.map(|selector| self.local_processes(selector)).unwrap_or_default();
        let service = selector.map(|selector| &selector.service);
        let usage = if measure || service.is_none() {
            self.handles.resource_usage(service, MEASURE_TIMEOUT).await
        } else {
            Vec::new()
        };
        let probes = if selector.is_none() { self.handles.probes() } else { Vec::new() };
        v1::ListProcessesReply { processes, usage, probes, ..Default::default() }
    }

    fn local_processes(&self, selector: &TaskSelector) -> Vec<v1::Process> {
        let instances = self.handles.agent.local_instances();
        let own = instances.iter().filter(|instance| selector.matches_slot(&instance.slot));
        let processes = own.flat_map(|instance| {
            instance.pids.iter().map(|(task, pid)| v1::Process {
                node: self.handles.name.to_string(),
                instance: instance.slot.to_string(),
                generation: instance.generation.0,
                task: task.to_string(),
                pid: *pid,
            })
        });
        processes.collect()
    }
}
