//! Admits the hosts of the old cluster after a disaster recovery (LEASES.md R18).

use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_auth::token;
use muster_cluster::peers::Peers;
use muster_core::audit::Actor;
use muster_core::command::Command;
use muster_core::id::NodeId;
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::restore::RestoreCommand;
use muster_proto::v1;
use tonic::{Request, Status};

use super::{join_reply, request_of};
use crate::ops::call_summary::Summarize;
use crate::ops::forward::{CallKind, Forwardable};
use crate::ops::{CallContext, OpResult, Operations, convert};

impl Forwardable for v1::RejoinRequest {
    type Response = v1::JoinReply;

    async fn send(peers: &Peers, node: NodeId, request: Request<Self>) -> Result<v1::JoinReply, Status> {
        let mut client = peers.joining(node).map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(client.rejoin(request).await?.into_inner())
    }
}

impl Summarize for v1::RejoinRequest {
    fn summary(&self) -> Option<CallSummary> {
        Some(CallSummary { verb: "recover follow", ..self.join.as_ref()?.summary()? })
    }
}

impl Operations {
    /// Admits a host that has retired its old membership, or checks whether it would be admitted.
    pub(crate) async fn rejoin(
        &self,
        context: &CallContext,
        request: v1::RejoinRequest,
    ) -> OpResult<v1::JoinReply> {
        context.summarize(&request);
        // Each host calls twice, and a whole cluster may follow at once. The client retries if it exceeds the rate.
        self.limit_join_rate(context, "Rejoin")?;
        self.on_leader(context, CallKind::Write, request, |_, request| {
            self.rejoin_on_leader(context, request)
        })
        .await
    }

    async fn rejoin_on_leader(
        &self,
        context: &CallContext,
        request: v1::RejoinRequest,
    ) -> Result<v1::JoinReply, ApiError> {
        let join = v1::JoinRequest { returning: None, ..convert::required(request.join.clone(), "join")? };
        let state = self.state();
        let id = request_of(&join);
        let hash = token::hash(&join.token);
        if !state.clients.knows(id) {
            state.check_token(&hash)?;
        }
        check_successor(&state, &request)?;
        let add = self.entry_of_new_node(&join, hash)?;
        let hosts = muster_wire::old_hosts_from_proto(request.hosts)?;
        let voters = muster_wire::voter_sets_from_proto(&request.voters)?;
        if request.check_only {
            state.node_for_follower(&add)?;
            return Ok(v1::JoinReply::default());
        }
        let actor = Actor { name: format!("joining node {}", join.name), ..context.actor.clone() };
        let actor = CallContext { actor, ..context.clone() };
        let reply =
            self.submit(&actor, id, Command::Restore(RestoreCommand::Follow { add, hosts, voters })).await?;
        let state = self.state_at(context, reply.revision).await?;
        join_reply(&state, &join, &reply)
    }
}

/// Refuses unless this cluster was recovered from the one to which the host belongs.
fn check_successor(state: &State, request: &v1::RejoinRequest) -> Result<(), Refusal> {
    let cluster = state.cluster.as_ref().ok_or(Refusal::NoCluster)?;
    let problem = if request.cluster_id[..] != cluster.id.0.to_be_bytes() {
        "is not the cluster to which this host belongs; use the address and token that 'muster recover' printed"
    } else if state.restore.as_ref().is_none_or(|restore| restore.is_copy) {
        "was not recovered; use the address and token that 'muster recover' printed"
    } else if cluster.incarnation.0 < request.min_incarnation {
        "is not newer than this host's membership; if the host has already followed it, start its agent"
    } else {
        return Ok(());
    };
    Err(Refusal::Restore(format!("cluster '{}' at this address {problem}", cluster.name)))
}
