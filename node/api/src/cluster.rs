//! The operator's API: who answers, and what is asked of the files beside this one.

use muster_proto::v1;
use muster_proto::v1::cluster_server::Cluster;
use tonic::{Request, Response, Status, Streaming};

use super::call_summary::noted;
use super::context::CallContext;
use super::route::{Answer, CallKind, Client};
use super::{Operations, ResponseStream, certificates, plans, reads, secrets};

type Answered<T> = Result<Response<T>, Status>;

/// Hands back the leader's answer, or goes on with the state from which this node answers.
macro_rules! here {
    ($answer:expr) => {
        match $answer.await? {
            Answer::There(response) => return Ok(response),
            Answer::Here(state) => state,
        }
    };
}

#[tonic::async_trait]
impl Cluster for Operations {
    type WatchStream = ResponseStream<v1::Event>;
    type LogsStream = ResponseStream<v1::LogLine>;
    type ExecStream = ResponseStream<v1::ExecOutput>;
    type ExecInTerminalStream = ResponseStream<v1::ExecOutput>;

    // ---- reads --------------------------------------------------------------------------------------------

    async fn get_status(&self, request: Request<v1::GetStatusRequest>) -> Answered<v1::ClusterStatus> {
        let (context, q) = (CallContext::of(&request), request.into_inner());
        let call = |mut c: Client, r| async move { c.get_status(r).await };
        let state = here!(self.at_leader(&context, CallKind::Read { stale: q.stale }, &q, call));
        Ok(Response::new(self.status(state, &q).await))
    }

    async fn list_services(
        &self,
        request: Request<v1::ListServicesRequest>,
    ) -> Answered<v1::ListServicesReply> {
        let (context, q) = (CallContext::of(&request), request.into_inner());
        let call = |mut c: Client, r| async move { c.list_services(r).await };
        let state = here!(self.at_leader(&context, CallKind::Read { stale: q.stale }, &q, call));
        Ok(Response::new(self.list_services_here(state, q).await?))
    }

    async fn get_raft(&self, request: Request<v1::GetRaftRequest>) -> Answered<v1::RaftView> {
        let (context, q) = (CallContext::of(&request), request.into_inner());
        let call = |mut c: Client, r| async move { c.get_raft(r).await };
        let state = here!(self.at_leader(&context, CallKind::Read { stale: q.stale }, &q, call));
        Ok(Response::new(self.raft_view(&state)))
    }

    async fn list_tokens(&self, request: Request<v1::ListTokensRequest>) -> Answered<v1::ListTokensReply> {
        let (context, q) = (CallContext::of(&request), request.into_inner());
        let call = |mut c: Client, r| async move { c.list_tokens(r).await };
        let state = here!(self.at_leader(&context, CallKind::Read { stale: q.stale }, &q, call));
        Ok(Response::new(reads::tokens(&state)))
    }

    // ---- writes -------------------------------------------------------------------------------------------
    // Those that need nothing but their command are submitted from here; the proposer finds the leader. Those
    // that are judged on the newest state first go to the leader as a whole. Dry runs are answered here.

    async fn apply(&self, request: Request<v1::ApplyRequest>) -> Answered<v1::ApplyReply> {
        let (context, q) = noted(request);
        if !q.dry_run {
            return Ok(Response::new(self.apply_here(&context, q).await?));
        }
        let answer =
            self.dry_run(&context, false, move |state, now, budget| plans::apply(state, now, q, budget));
        Ok(Response::new(answer.await?))
    }

    async fn act_on_service(&self, request: Request<v1::ActOnServiceRequest>) -> Answered<v1::ActReply> {
        let (context, q) = noted(request);
        Ok(Response::new(self.act_on_service_here(&context, q).await?))
    }

    async fn annotate(&self, request: Request<v1::AnnotateRequest>) -> Answered<v1::ActReply> {
        let (context, q) = noted(request);
        Ok(Response::new(self.annotate_here(&context, q).await?))
    }

    async fn r#move(&self, request: Request<v1::MoveRequest>) -> Answered<v1::ActReply> {
        let (context, q) = noted(request);
        let call = |mut c: Client, r| async move { c.r#move(r).await };
        let state = here!(self.at_leader(&context, CallKind::Write, &q, call));
        Ok(Response::new(self.move_here(&context, &state, q).await?))
    }

    async fn act_on_node(&self, request: Request<v1::ActOnNodeRequest>) -> Answered<v1::ActReply> {
        let (context, q) = noted(request);
        let call = |mut c: Client, r| async move { c.act_on_node(r).await };
        let state = here!(self.at_leader(&context, CallKind::Write, &q, call));
        Ok(Response::new(self.act_on_node_here(&context, &state, q).await?))
    }

    async fn drain(&self, request: Request<v1::DrainRequest>) -> Answered<v1::PlanReply> {
        let (context, q) = noted(request);
        if q.dry_run {
            let answer = self.dry_run(&context, false, move |state, now, budget| {
                plans::drain(state, now, &q.node, budget)
            });
            return Ok(Response::new(answer.await?));
        }
        let call = |mut c: Client, r| async move { c.drain(r).await };
        let state = here!(self.at_leader(&context, CallKind::Write, &q, call));
        Ok(Response::new(self.drain_here(&context, state, q).await?))
    }

    async fn create_token(&self, request: Request<v1::CreateTokenRequest>) -> Answered<v1::CreateTokenReply> {
        let (context, q) = noted(request);
        Ok(Response::new(self.create_token_here(&context, q).await?))
    }

    async fn revoke_token(&self, request: Request<v1::RevokeTokenRequest>) -> Answered<v1::ActReply> {
        let (context, q) = noted(request);
        Ok(Response::new(self.revoke_token_here(&context, q).await?))
    }

    async fn transfer_leader(&self, request: Request<v1::HandOverRequest>) -> Answered<v1::ActReply> {
        let (context, q) = noted(request);
        let call = |mut c: Client, r| async move { c.transfer_leader(r).await };
        let state = here!(self.at_leader(&context, CallKind::Write, &q, call));
        Ok(Response::new(self.transfer_leader_here(&state, &q).await?))
    }

    async fn set_timing(&self, request: Request<v1::SetTimingRequest>) -> Answered<v1::ActReply> {
        let (context, q) = noted(request);
        Ok(Response::new(self.set_timing_here(&context, q).await?))
    }

    // ---- who belongs ------------------------------------------------------------------------------------------

    async fn list_certificates(
        &self,
        request: Request<v1::ListCertificatesRequest>,
    ) -> Answered<v1::ListCertificatesReply> {
        let (context, q) = (CallContext::of(&request), request.into_inner());
        let call = |mut c: Client, r| async move { c.list_certificates(r).await };
        let state = here!(self.at_leader(&context, CallKind::Read { stale: q.stale }, &q, call));
        Ok(Response::new(certificates::list(&state)))
    }

    async fn issue_user(&self, request: Request<v1::IssueUserRequest>) -> Answered<v1::IssuedUser> {
        let (context, q) = noted(request);
        let call = |mut c: Client, r| async move { c.issue_user(r).await };
        let _state = here!(self.at_leader(&context, CallKind::Write, &q, call));
        Ok(Response::new(self.issue_user_here(&context, q).await?))
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> Answered<v1::IssuedUser> {
        let (context, q) = noted(request);
        let q = self.for_caller(&context, q)?;
        let call = |mut c: Client, r| async move { c.renew_certificate(r).await };
        let _state = here!(self.at_leader(&context, CallKind::Write, &q, call));
        Ok(Response::new(self.renew_certificate_here(&context, q).await?))
    }

    async fn remove_user(&self, request: Request<v1::RemoveUserRequest>) -> Answered<v1::ActReply> {
        let (context, q) = noted(request);
        Ok(Response::new(self.remove_user_here(&context, q).await?))
    }

    async fn revoke_certificates(
        &self,
        request: Request<v1::RevokeCertificatesRequest>,
    ) -> Answered<v1::ActReply> {
        let (context, q) = noted(request);
        let call = |mut c: Client, r| async move { c.revoke_certificates(r).await };
        let state = here!(self.at_leader(&context, CallKind::Write, &q, call));
        Ok(Response::new(self.revoke_certificates_here(&context, &state, q).await?))
    }

    async fn rotate_authority(
        &self,
        request: Request<v1::RotateAuthorityRequest>,
    ) -> Answered<v1::RotateAuthorityReply> {
        let (context, q) = noted(request);
        let call = |mut c: Client, r| async move { c.rotate_authority(r).await };
        let state = here!(self.at_leader(&context, CallKind::Write, &q, call));
        Ok(Response::new(self.rotate_here(&context, &state, q).await?))
    }

    // ---- secrets -------------------------------------------------------------------------------------------

    async fn list_secrets(&self, request: Request<v1::ListSecretsRequest>) -> Answered<v1::ListSecretsReply> {
        let (context, q) = (CallContext::of(&request), request.into_inner());
        let call = |mut c: Client, r| async move { c.list_secrets(r).await };
        let state = here!(self.at_leader(&context, CallKind::Read { stale: q.stale }, &q, call));
        Ok(Response::new(secrets::list(&state)))
    }

    async fn put_secret(&self, request: Request<v1::PutSecretRequest>) -> Answered<v1::PutSecretReply> {
        let (context, q) = noted(request);
        let call = |mut c: Client, r| async move { c.put_secret(r).await };
        let _state = here!(self.at_leader(&context, CallKind::Write, &q, call));
        Ok(Response::new(self.put_secret_here(&context, q).await?))
    }

    async fn remove_secret(&self, request: Request<v1::RemoveSecretRequest>) -> Answered<v1::ActReply> {
        let (context, q) = noted(request);
        Ok(Response::new(self.remove_secret_here(&context, q).await?))
    }

    async fn rotate_secret_key(
        &self,
        request: Request<v1::RotateSecretKeyRequest>,
    ) -> Answered<v1::ActReply> {
        let (context, q) = noted(request);
        let call = |mut c: Client, r| async move { c.rotate_secret_key(r).await };
        let _state = here!(self.at_leader(&context, CallKind::Write, &q, call));
        Ok(Response::new(self.rotate_secret_key_here(&context, q).await?))
    }

    // ---- who did what -----------------------------------------------------------------------------------------

    async fn read_audit(&self, request: Request<v1::ReadAuditRequest>) -> Answered<v1::ReadAuditReply> {
        let (context, q) = (CallContext::of(&request), request.into_inner());
        let call = |mut c: Client, r| async move { c.read_audit(r).await };
        let state = here!(self.at_leader(&context, CallKind::Read { stale: q.stale }, &q, call));
        Ok(Response::new(self.read_audit_here(&state, &q).await))
    }

    // ---- what would happen --------------------------------------------------------------------------------

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Answered<v1::PlanReply> {
        let (context, q) = (CallContext::of(&request), request.into_inner());
        let stale = q.stale;
        let answer =
            self.dry_run(&context, stale, move |state, now, budget| plans::explain(state, now, &q, budget));
        Ok(Response::new(answer.await?))
    }

    async fn simulate(&self, request: Request<v1::SimulateRequest>) -> Answered<v1::PlanReply> {
        let (context, q) = (CallContext::of(&request), request.into_inner());
        let stale = q.stale;
        let answer =
            self.dry_run(&context, stale, move |state, now, budget| plans::simulate(state, now, &q, budget));
        Ok(Response::new(answer.await?))
    }

    async fn rebalance(&self, request: Request<v1::RebalanceRequest>) -> Answered<v1::PlanReply> {
        let (context, q) = noted(request);
        if q.dry_run {
            let answer = self.dry_run(&context, false, move |state, now, budget| {
                Ok(plans::rebalance(state, now, budget).0)
            });
            return Ok(Response::new(answer.await?));
        }
        let call = |mut c: Client, r| async move { c.rebalance(r).await };
        let state = here!(self.at_leader(&context, CallKind::Write, &q, call));
        Ok(Response::new(self.rebalance_here(&context, state).await?))
    }

    // ---- streams ------------------------------------------------------------------------------------------

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Answered<Self::WatchStream> {
        self.watch_here(request.into_inner()).map(Response::new)
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> Answered<Self::LogsStream> {
        let (context, q) = (CallContext::of(&request), request.into_inner());
        self.logs_here(&context, q).await.map(Response::new)
    }

    // ---- asked of instances that run ----------------------------------------------------------------------

    async fn list_processes(
        &self,
        request: Request<v1::ListProcessesRequest>,
    ) -> Answered<v1::ListProcessesReply> {
        let (context, q) = (CallContext::of(&request), request.into_inner());
        self.list_processes_here(&context, q).await.map(Response::new)
    }

    async fn signal(&self, request: Request<v1::SignalRequest>) -> Answered<v1::CallReply> {
        let (context, q) = noted(request);
        self.signal_here(&context, q).await.map(Response::new)
    }

    async fn reload(&self, request: Request<v1::ReloadRequest>) -> Answered<v1::CallReply> {
        let (context, q) = noted(request);
        self.reload_here(&context, q).await.map(Response::new)
    }

    async fn exec(&self, request: Request<Streaming<v1::ExecInput>>) -> Answered<Self::ExecStream> {
        let (context, input) = (CallContext::of(&request), request.into_inner());
        self.exec_here(&context, input).await.map(Response::new)
    }

    /// A method of its own, so that an agent that knows no terminals refuses it.
    async fn exec_in_terminal(
        &self,
        request: Request<Streaming<v1::ExecInput>>,
    ) -> Answered<Self::ExecInTerminalStream> {
        self.exec(request).await
    }
}
