//! Which processes belong to a service.

use std::time::Duration;

use futures::future::join_all;
use muster_core::id::NodeId;
use muster_proto::v1;
use tonic::Status;

use super::Whom;
use crate::Api;
use crate::caller::Caller;
use crate::route::Client;

/// How long another host may take: who looks at a service does not wait for a host that is gone.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);

impl Api {
    /// The main processes of a service's tasks, on all hosts.
    pub(crate) async fn list_processes_here(
        &self,
        caller: &Caller,
        request: v1::ListProcessesRequest,
    ) -> Result<v1::ListProcessesReply, Status> {
        let whom = Whom::read(&request.service, None, "")?;
        if request.local_only {
            return Ok(v1::ListProcessesReply { processes: self.own_processes(&whom), unheard: Vec::new() });
        }
        // Who is behind tells what it knows.
        self.has_applied(request.revision).await;
        let state = self.state();
        whom.check(&state)?;
        let there = v1::ListProcessesRequest { local_only: true, ..request };
        let caller = caller.within(LOOK_TIMEOUT);
        let look = |node: NodeId| {
            let request = caller.forward(there.clone());
            let call = |mut client: Client| async move { client.list_processes(request).await };
            let (state, whom, limit) = (&state, &whom, caller.timeout);
            async move {
                if node == self.handles.me {
                    return Ok(self.own_processes(whom));
                }
                let answer = self.at_host(state, node, limit, call).await;
                answer.map(|reply| reply.processes).map_err(|_| state.name_of(node))
            }
        };
        let mut reply = v1::ListProcessesReply::default();
        for answer in join_all(whom.hosts(&state).into_iter().map(look)).await {
            match answer {
                Ok(processes) => reply.processes.extend(processes),
                Err(unheard) => reply.unheard.push(unheard),
            }
        }
        Ok(reply)
    }

    fn own_processes(&self, whom: &Whom) -> Vec<v1::Process> {
        let instances = self.handles.agent.local_instances();
        let own = instances.iter().filter(|instance| whom.means(&instance.slot));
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
