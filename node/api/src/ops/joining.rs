//! Admits new and returning hosts. This is the only operation that needs no certificate.

mod rejoin;

use muster_core::audit::Actor;
use muster_core::command::{AddNode, Command, NewCertificate};
use muster_core::id::{CertificateId, NodeId, NodeName, RequestId};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::apply::{Reply, ReplyValue};
use muster_core::state::node::{LostCause, Node};
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_tls::{Certificate, Proof, Subject, Usage};

use super::forward::CallKind;
use super::{CallContext, OpResult, Operations, convert};
use muster_auth::api_error::ApiError;
use muster_auth::issue::{self, issued_to_proto};
use muster_auth::token;
use muster_base::loopback::{are_loopback, has_remote_peers};

/// The message that a returning host signs: its certificate request and its token.
#[must_use]
pub fn proven(request: &[u8], token: &str) -> Vec<u8> {
    [request, b"\0", token.trim().as_bytes()].concat()
}

impl Operations {
    /// Admits a new or returning host.
    pub(crate) async fn join(
        &self,
        context: &CallContext,
        request: v1::JoinRequest,
    ) -> OpResult<v1::JoinReply> {
        context.summarize(&request);
        self.limit_join_rate(context, "Join")?;
        self.on_leader(context, CallKind::Write, request, |_, request| self.join_on_leader(context, request))
            .await
    }

    fn limit_join_rate(&self, context: &CallContext, method: &'static str) -> Result<(), ApiError> {
        if !context.is_unauthenticated() {
            return Ok(());
        }
        self.handles.joins.take().inspect_err(|error| {
            self.handles.rejections.call(&context.principal, &context.actor.from, method, error);
        })
    }

    /// On the leader: admits the host, once for each request.
    async fn join_on_leader(
        &self,
        context: &CallContext,
        request: v1::JoinRequest,
    ) -> Result<v1::JoinReply, ApiError> {
        if !token::is_well_formed(&request.token) {
            return Err(Refusal::TokenUnknown.into());
        }
        let hash = token::hash(&request.token);
        let actor = Actor { name: format!("joining node {}", request.name), ..context.actor.clone() };
        let actor = CallContext { actor, ..context.clone() };
        let command = match &request.returning {
            None => Command::AddNode(self.entry_of_new_node(&request, hash)?),
            Some(returning) => self.entry_of_returning_node(&request, returning, hash)?,
        };
        // Checked before anything is written, so that a client without a valid token adds nothing to the log. The retry of a join
        // that has been applied may find its token used up, so it is validated only at apply.
        let id = request_of(&request);
        if !self.state().clients.knows(id) {
            self.state().check_token(&hash)?;
        }
        let reply = self.submit(&actor, id, command).await;
        let reply = reply.map_err(|error| match &request.returning {
            None => self.name_taken(&request.name, error),
            Some(_) => error,
        })?;
        let state = self.state_at(context, reply.revision).await?;
        join_reply(&state, &request, &reply)
    }

    fn entry_of_new_node(
        &self,
        request: &v1::JoinRequest,
        token_hash: [u8; 32],
    ) -> Result<AddNode, ApiError> {
        let name = convert::node_name(&request.name)?;
        let description = convert::required(request.description.clone(), "description")?;
        let description = muster_wire::description_from_proto(description);
        if description.addresses.is_empty() {
            return Err(ApiError::Invalid(format!("node {name} has no address: set [node] listen")));
        }
        if are_loopback(&description.addresses) && has_remote_peers(&self.state(), NodeId::default()) {
            let own = description.addresses.join(", ");
            return Err(ApiError::Invalid(format!(
                "node {name} has only loopback addresses ({own}), which other nodes cannot reach: set [node] listen to an address of the host"
            )));
        }
        let role = muster_wire::role_from_proto(request.role)?;
        Ok(AddNode { name, description, role, token_hash })
    }

    /// A token alone must not let a host become an existing node: the host must prove that it holds that node's key.
    fn entry_of_returning_node(
        &self,
        request: &v1::JoinRequest,
        returning: &v1::Returning,
        token_hash: [u8; 32],
    ) -> Result<Command, ApiError> {
        let state = self.state();
        let refused = |why: &str| ApiError::NotReturned { name: request.name.clone(), why: why.to_owned() };
        let unusable = |error: muster_tls::CertificateError| refused(&format!("its certificate: {error}"));
        let node = state.nodes.get(&NodeId(returning.node)).filter(|node| node.name.as_str() == request.name);
        let node = node.ok_or_else(|| refused("it is no longer part of the cluster"))?;
        let old = Certificate::from_der(&returning.certificate).map_err(unusable)?;
        let trust = issue::trust_of(&state).map_err(unusable)?.ok_or(Refusal::NoCluster)?;
        // The host is rejoining because its certificate has expired. Everything else about the certificate must be valid.
        let while_it_held = Timestamp(old.ends().0.saturating_sub(1000));
        let identity = trust.verify(old.der(), &[], while_it_held, Usage::Client).map_err(unusable)?;
        if identity.subject != Subject::Node(node.id) {
            return Err(refused("its certificate belongs to another node"));
        }
        if node.certificates.is_revoked(identity.certificate) {
            return Err(refused("its certificates were revoked"));
        }
        let message = proven(&request.certificate_request, &request.token);
        Proof(returning.proof.to_vec()).check(&old, &message).map_err(unusable)?;
        Ok(Command::IssueCertificate(NewCertificate::Node { node: node.id, token_hash: Some(token_hash) }))
    }

    /// A host that uses the name of a lost node is most likely that same host, reinstalled.
    fn name_taken(&self, name: &str, error: ApiError) -> ApiError {
        let Ok(name) = NodeName::new(name) else { return error };
        let is_taken = error.code() == Refusal::NodeNameTaken(name.clone()).code();
        let is_lost = |node: &Node| matches!(node.lost, Some(lost) if lost.cause != LostCause::Joining);
        if is_taken && self.state().reported().node_named(name.as_str()).is_some_and(is_lost) {
            return ApiError::NameOfLostNode(name.to_string());
        }
        error
    }
}

/// The response: the node's identity, its peers, and its certificate.
fn join_reply(state: &State, request: &v1::JoinRequest, reply: &Reply) -> Result<v1::JoinReply, ApiError> {
    // The entry issued the certificate. After a disaster recovery the node can be older than the entry.
    let certificate = CertificateId(reply.revision.0);
    let id = match (&reply.value, &request.returning) {
        (ReplyValue::Node(id), None) => *id,
        (_, Some(returning)) => NodeId(returning.node),
        (_, None) => return Err(ApiError::Internal("the result of the join contains no node ID".to_owned())),
    };
    let cluster = state.cluster.as_ref().ok_or(Refusal::NoCluster)?;
    let node = state.nodes.get(&id).ok_or_else(|| Refusal::NoSuchNode(format!("#{id}")))?;
    let ends = node.certificates.ends;
    let subject = Subject::Node(id);
    // Without a CA, which happens only in simulations, no certificate can be signed and none is needed.
    let issued = match state.signing_authority() {
        Some(_) => Some(issue::issue(state, &request.certificate_request, subject, certificate, ends)?),
        None => None,
    };
    Ok(v1::JoinReply {
        cluster_id: cluster.id.0.to_be_bytes().to_vec().into(),
        cluster_name: cluster.name.clone(),
        incarnation: cluster.incarnation.0,
        node: id.0,
        timing: Some(muster_wire::timing_to_proto(&cluster.timing)),
        peers: peers_for(state, id),
        role: muster_wire::role_to_proto(node.role).into(),
        certificates: issued.as_ref().map(issued_to_proto),
    })
}

/// The request id is derived from the whole request, including the secret, so that only an identical request gets the response to
/// a join.
fn request_of(request: &v1::JoinRequest) -> RequestId {
    use prost::Message;
    let bytes = v1::JoinRequest { request: None, ..request.clone() }.encode_to_vec();
    let hash = blake3::hash(&bytes);
    let mut client = [0; 8];
    client.copy_from_slice(&hash.as_bytes()[..8]);
    RequestId { client: u64::from_le_bytes(client).max(1), seq: 1 }
}

/// The peers that a new node can contact.
fn peers_for(state: &State, joined: NodeId) -> Vec<v1::Peer> {
    let nodes = state.members_besides(joined).into_iter().filter_map(|id| state.nodes.get(&id));
    nodes
        .map(|node| v1::Peer {
            node: node.id.0,
            name: node.name.to_string(),
            addresses: node.description.addresses.clone(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_returning_host_signs_for_this_token_and_this_key() {
        assert_eq!(proven(b"request", " token\n"), b"request\0token");
    }

    #[test]
    fn join_request_id_depends_on_the_request_content() {
        let request = v1::JoinRequest { token: "a".into(), name: "n2".into(), ..Default::default() };
        let id = request_of(&request);
        assert_eq!(
            id,
            request_of(&v1::JoinRequest { request: Some(v1::RequestId::default()), ..request.clone() })
        );
        assert_ne!(id, request_of(&v1::JoinRequest { token: "b".into(), ..request.clone() }));
        assert_ne!(id, request_of(&v1::JoinRequest { certificate_request: vec![1].into(), ..request }));
    }
}
