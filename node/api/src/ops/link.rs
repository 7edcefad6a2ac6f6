//! Operations that agents call on each other: proposals, leases, certificates and secrets.

mod proposals;
mod route_certificates;

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::command::{Command, NewCertificate, Proposal};
use muster_core::id::{CertificateId, MembershipId, NodeId, Reopens, RequestId, SessionId};
use muster_core::lease::voter::{CloseRequest, Refusal as NoPromise};
use muster_core::state::apply::Reply;
use muster_proto::v1;
use muster_tls::Subject;

use self::proposals::is_redundant;
use super::{CallContext, OpResult, Operations};
use muster_auth::api_error::ApiError;
use muster_auth::issue;
use muster_auth::principal::Principal;
use muster_cluster::peers::sender;
use muster_cluster::raft::{ProposeError, Role};

/// The longest that a voter waits for a session's age before it refuses a promise.
const LONGEST_PROMISE_WAIT: Duration = Duration::from_millis(200);
/// The grace period for the remaining tasks of a host that leaves. The host has already been drained.
const LEAVE_GRACE: Duration = Duration::from_secs(30);

impl Operations {
    /// Proposes a command that another agent has forwarded to this leader.
    pub(crate) async fn propose_forwarded(
        &self,
        context: &CallContext,
        request: v1::ForwardRequest,
    ) -> OpResult<v1::StoredReply> {
        self.check_member(context, request.sender.as_ref())?;
        // An entry that can't be decoded would stop every agent.
        let proposal = muster_wire::decode_proposal(&request.proposal)?;
        let actor = self.check_proposal(context, &proposal.command)?;
        let state = self.state();
        if self.handles.leader_view.leader() == Some(self.handles.me)
            && is_redundant(&state, &proposal.command)
        {
            let known = Reply { revision: state.revision, ..Reply::default() };
            return Ok(muster_wire::reply_to_proto(&Ok(known)));
        }
        let encoded = match actor.filter(|actor| *actor != proposal.actor) {
            Some(actor) => muster_wire::encode_proposal(&Proposal { actor, ..proposal }),
            None => request.proposal,
        };
        match self.handles.proposer.propose_here(&encoded).await {
            Ok(reply) => Ok(muster_wire::reply_to_proto(&reply)),
            Err(error) => Err(self.not_proposed(error).into()),
        }
    }

    /// Reports how long ago this voter last heard from each session.
    pub(crate) fn lease_ages(
        &self,
        context: &CallContext,
        request: v1::LeaseAgesRequest,
    ) -> OpResult<v1::LeaseAgesReply> {
        self.check_sender(context, request.sender.as_ref())?;
        // A request that names sessions is only a query, and must not withdraw the controller's releases.
        if request.sessions.is_empty() {
            let release: BTreeSet<SessionId> = request.release.iter().copied().map(SessionId).collect();
            self.handles.lease_voter.set_release(&release);
        }
        let wanted: BTreeSet<u64> = request.sessions.into_iter().collect();
        let reports = self.handles.lease_voter.ages();
        let ages = reports.sessions.iter().filter(|r| wanted.is_empty() || wanted.contains(&r.session.0));
        Ok(v1::LeaseAgesReply {
            voter: reports.voter.0,
            ages: ages.map(muster_wire::age_to_proto).collect(),
            raft_election_max_ms: Some(self.handles.raft.election_max_ms()),
            boot: reports.boot.0,
            followers: self.handles.followers.now().into_iter().map(|node| node.0).collect(),
        })
    }

    /// Promises never to acknowledge a session again, if it has been silent for long enough.
    pub(crate) async fn promise_close(
        &self,
        context: &CallContext,
        request: v1::PromiseCloseRequest,
    ) -> OpResult<v1::PromiseCloseReply> {
        self.check_sender(context, request.sender.as_ref())?;
        let close = CloseRequest {
            session: SessionId(request.session),
            membership: MembershipId(request.membership),
            reopens: Reopens(request.reopens),
        };
        let patience = Duration::from_millis(u64::from(request.wait_ms)).min(LONGEST_PROMISE_WAIT);
        let mut result = self.handles.lease_voter.promise(close);
        if let Err(NoPromise::TooYoung { wait }) = result
            && wait <= patience
        {
            tokio::time::sleep(wait).await;
            result = self.handles.lease_voter.promise(close);
        }
        let voter = self.handles.me.0;
        Ok(match result {
            Ok(promise) => v1::PromiseCloseReply { voter, boot: Some(promise.boot.0), ..Default::default() },
            Err(refusal) => v1::PromiseCloseReply {
                voter,
                boot: None,
                refusal: refusal.to_string(),
                wait_us: wait_of(refusal).and_then(|wait| u64::try_from(wait.as_micros()).ok()),
            },
        })
    }

    /// Delivers a guard's proof that its session is fenced to the leader's controller.
    pub(crate) async fn relay_fenced(
        &self,
        context: &CallContext,
        mut request: v1::RelayFencedRequest,
    ) -> OpResult<v1::RelayFencedReply> {
        self.check_member(context, request.sender.as_ref())?;
        let raft = self.handles.raft.status();
        if raft.role == Role::Leader {
            // A full queue drops it: the guard repeats its proof every heartbeat.
            let _queued = self.handles.fenced.try_send(SessionId(request.session));
            return Ok(v1::RelayFencedReply {});
        }

        let leader = match raft.leader {
            Some(leader) if !context.forwarded => NodeId(leader),
            _ => return Err(self.not_leader().into()),
        };
        request.sender = Some(sender(&self.state(), self.handles.me));
        self.forward_to(context, leader, request).await
    }

    /// Renews the certificate of the calling node.
    pub(crate) async fn renew_node_certificate(
        &self,
        context: &CallContext,
        request: v1::RenewRequest,
    ) -> OpResult<v1::IssuedCertificate> {
        self.check_member(context, request.sender.as_ref())?;
        let node = context.node()?;
        let command = Command::IssueCertificate(NewCertificate::Node { node, token_hash: None });
        let reply = self.submit(context, RequestId::default(), command).await?;
        let state = self.state_at(context, reply.revision).await?;
        let ends = state.nodes.get(&node).map_or(state.now, |node| node.certificates.ends);
        let id = CertificateId(reply.revision.0);
        let issued = issue::issue(&state, &request.certificate_request, Subject::Node(node), id, ends);
        Ok(issue::issued_to_proto(&issued?))
    }

    /// Returns the secrets of a task that the calling node is to start, or the certificates of routes.
    pub(crate) async fn get_secrets(
        &self,
        context: &CallContext,
        request: v1::GetSecretsRequest,
    ) -> OpResult<v1::GetSecretsReply> {
        context.summarize(&request);
        self.check_member(context, request.sender.as_ref())?;
        if !request.certificates.is_empty() {
            return Ok(self.route_certificates(context, &request).await?);
        }
        Ok(self.secrets_for(context, request).await?)
    }

    /// Returns a secrets key to another member of Raft.
    pub(crate) fn get_secret_key(
        &self,
        context: &CallContext,
        request: v1::GetSecretKeyRequest,
    ) -> OpResult<v1::GetSecretKeyReply> {
        context.summarize(&request);
        self.check_member(context, request.sender.as_ref())?;
        Ok(self.secret_key_for(context, &request)?)
    }

    /// Stops this host's tasks and closes its session.
    pub(crate) async fn leave(
        &self,
        context: &CallContext,
        _request: v1::LeaveRequest,
    ) -> OpResult<v1::LeaveReply> {
        if !matches!(context.principal, Principal::Local { .. }) {
            return Err(ApiError::LocalOnly("leaving the cluster").into());
        }
        let left = self.handles.agent.leave(LEAVE_GRACE).await;
        left.map_err(|error| ApiError::Internal(format!("the guard did not close its session: {error}")))?;
        Ok(v1::LeaveReply {})
    }

    /// Checks that the sender is an agent of this cluster, and not of another cluster or of this one before a recovery.
    pub(super) fn check_sender(
        &self,
        context: &CallContext,
        sender: Option<&v1::Sender>,
    ) -> Result<(), ApiError> {
        let state = self.state();
        let Some(cluster) = &state.cluster else {
            let name = &self.handles.name;
            return Err(ApiError::NoLeader(format!("{name} has not received the cluster state yet")));
        };
        let sender = super::convert::required(sender, "sender")?;
        context.check_is(NodeId(sender.node))?;
        if sender.cluster_id.as_ref() != cluster.id.0.to_be_bytes() {
            return Err(ApiError::OtherCluster(format!(
                "node #{} belongs to a different cluster than {} ({})",
                sender.node, self.handles.name, cluster.name
            )));
        }
        if sender.incarnation != cluster.incarnation.0 {
            return Err(ApiError::OtherCluster(format!(
                "node #{} belongs to incarnation {} of cluster {}, but the current incarnation is {}",
                sender.node, sender.incarnation, cluster.name, cluster.incarnation
            )));
        }
        Ok(())
    }

    /// Like [`Operations::check_sender`], and also checks that the node has not left.
    fn check_member(&self, context: &CallContext, sender: Option<&v1::Sender>) -> Result<(), ApiError> {
        self.check_sender(context, sender)?;
        let node = sender.map(|s| NodeId(s.node)).unwrap_or_default();
        if self.state().nodes.contains_key(&node) {
            return Ok(());
        }
        Err(ApiError::OtherCluster(format!("node #{node} is not part of this cluster: it was removed")))
    }

    fn not_proposed(&self, error: ProposeError) -> ApiError {
        match error {
            ProposeError::NotLeader { leader } => {
                ApiError::NotLeader { me: self.handles.name.to_string(), leader }
            }
            ProposeError::Retry | ProposeError::TimedOut => ApiError::NoLeader(error.to_string()),
            ProposeError::TooLarge { .. } => ApiError::Invalid(error.to_string()),
            ProposeError::Fatal { .. } => ApiError::Internal(error.to_string()),
        }
    }
}

fn wait_of(refusal: NoPromise) -> Option<Duration> {
    match refusal {
        NoPromise::TooYoung { wait } => Some(wait),
        _ => None,
    }
}
