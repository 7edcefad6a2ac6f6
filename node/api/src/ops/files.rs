//! Lists the files of running tasks.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use muster_auth::api_error::ApiError;
use muster_core::id::{NodeId, ServiceName};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_host::agent::files::FileState as HostFileState;
use muster_proto::v1;
use muster_view::state::FileState;

use super::{CallContext, OpResult, Operations, convert};

/// How long another host may take to respond. The listing does not wait longer for a host that is gone.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

impl Operations {
    /// The files of a service's running tasks on all hosts, as of at least the requested revision.
    pub(crate) async fn list_files(
        &self,
        context: &CallContext,
        request: v1::ListFilesRequest,
    ) -> OpResult<v1::ListFilesReply> {
        let service = convert::service_name(&request.service)?;
        if !self.has_applied(request.revision).await {
            return Err(
                ApiError::TimedOut(format!("{} to catch up with the leader", self.handles.name)).into()
            );
        }
        let state = self.state();
        if request.local_only {
            return Ok(v1::ListFilesReply {
                files: self.local_files(&state, &service).await,
                unheard: Vec::new(),
            });
        }
        if !state.services.contains_key(&service) {
            return Err(Refusal::NoSuchService(service).into());
        }
        let requests = [v1::ListFilesRequest { local_only: true, revision: state.revision.0, ..request }];
        let context = context.within(LIST_TIMEOUT);
        let list = |node: NodeId| {
            let context = &context;
            let state = &state;
            let service = &service;
            let requests = &requests;
            async move {
                if node == self.handles.me {
                    return Ok(self.local_files(state, service).await);
                }
                match self.on_node(context, state, node, requests).await {
                    Ok(replies) => Ok(replies.into_iter().flat_map(|reply| reply.files).collect()),
                    Err(_) => Err(state.name_of(node)),
                }
            }
        };
        let mut reply = v1::ListFilesReply::default();
        for answer in join_all(hosts_with_files(&state, &service).into_iter().map(list)).await {
            match answer {
                Ok(files) => reply.files.extend(files),
                Err(unheard) => reply.unheard.push(unheard),
            }
        }
        Ok(reply)
    }

    async fn local_files(&self, state: &State, service: &ServiceName) -> Vec<v1::FileStatus> {
        let files = self.handles.agent.files(state, service).await.into_iter().map(|file| {
            let (state, message) = match file.state {
                HostFileState::Current => (FileState::Current, String::new()),
                HostFileState::Pending(reason) => (FileState::Pending, reason),
                HostFileState::Failed(reason) => (FileState::Failed, reason),
            };
            v1::FileStatus {
                node: self.handles.name.to_string(),
                instance: file.id.slot.to_string(),
                generation: file.generation.0,
                task: file.id.task.to_string(),
                path: file.path,
                host_path: file.host_path.display().to_string(),
                state: state.to_string(),
                message,
                written_ms: file.written_ms,
            }
        });
        files.collect()
    }
}

/// The hosts that run a version of the service with files. Lost hosts are left out.
fn hosts_with_files(state: &State, name: &ServiceName) -> BTreeSet<NodeId> {
    let Some(service) = state.services.get(name) else { return BTreeSet::new() };
    let placements = state.slots_of(name).flat_map(|(_, slot)| &slot.placements);
    let with_files = placements
        .filter(|placement| state.is_live(placement.node))
        .filter(|placement| service.declaration_of(placement).files().next().is_some());
    with_files.map(|placement| placement.node).collect()
}
