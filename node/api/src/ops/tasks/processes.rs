//! Lists the processes of a service.

use std::time::Duration;

use futures::future::join_all;
use muster_core::id::NodeId;
use muster_proto::v1;

use super::TaskSelector;
use crate::ops::{CallContext, OpResult, Operations};

/// How long another host may take: who looks at a service does not wait for a host that is gone.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

impl Operations {
    /// The main processes of a service's tasks, on all hosts.
    pub(crate) async fn list_processes(
        &self,
        context: &CallContext,
        request: v1::ListProcessesRequest,
    ) -> OpResult<v1::ListProcessesReply> {
        let selector = TaskSelector::read(&request.service, None, "")?;
        if request.local_only {
            return Ok(v1::ListProcessesReply {
                processes: self.local_processes(&selector),
                unheard: Vec::new(),
            });
        }
        // Who is behind tells what it knows.
        self.has_applied(request.revision).await;
        let state = self.state();
        selector.check(&state)?;
        let requests = [v1::ListProcessesRequest { local_only: true, ..request }];
        let context = context.within(LIST_TIMEOUT);
        let look = |node: NodeId| {
            let (context, state, selector, requests) = (&context, &state, &selector, &requests);
            async move {
                if node == self.handles.me {
                    return Ok(self.local_processes(selector));
                }
                match self.on_node(context, state, node, requests).await {
                    Ok(replies) => Ok(replies.into_iter().flat_map(|reply| reply.processes).collect()),
                    Err(_) => Err(state.name_of(node)),
                }
            }
        };
        let mut reply = v1::ListProcessesReply::default();
        for answer in join_all(selector.hosts(&state).into_iter().map(look)).await {
            match answer {
                Ok(processes) => reply.processes.extend(processes),
                Err(unheard) => reply.unheard.push(unheard),
            }
        }
        Ok(reply)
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
