//! Which processes belong to a service.

use std::time::Duration;

use futures::future::join_all;
use muster_core::id::NodeId;
use muster_proto::v1;
use tonic::Status;

use super::TaskSelector;
use crate::Operations;
use crate::context::CallContext;
use crate::route::Client;

/// How long another host may take: who looks at a service does not wait for a host that is gone.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

impl Operations {
    /// The main processes of a service's tasks, on all hosts.
    pub(crate) async fn list_processes_here(
        &self,
        context: &CallContext,
        request: v1::ListProcessesRequest,
    ) -> Result<v1::ListProcessesReply, Status> {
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
        let there = v1::ListProcessesRequest { local_only: true, ..request };
        let context = context.within(LIST_TIMEOUT);
        let look = |node: NodeId| {
            let request = context.forward(there.clone());
            let call = |mut client: Client| async move { client.list_processes(request).await };
            let (state, selector, limit) = (&state, &selector, context.timeout);
            async move {
                if node == self.handles.me {
                    return Ok(self.local_processes(selector));
                }
                let answer = self.at_host(state, node, limit, call).await;
                answer.map(|reply| reply.processes).map_err(|_| state.name_of(node))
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
