//! Dispatches each call to its handler.

use muster_proto::v1 as pb;
use muster_proto::v1::cluster_server::Cluster;
use tonic::{Request, Status};

use super::{Items, Reply, Service};

#[tonic::async_trait]
impl Cluster for Service {
    type ExecStream = Items<pb::ExecOutput>;
    type ExecInTerminalStream = Items<pb::ExecOutput>;
    type WatchStream = Items<pb::Event>;
    type LogsStream = Items<pb::LogLine>;
    type SaveSnapshotStream = Items<pb::SnapshotChunk>;

    async fn get_status(&self, request: Request<pb::GetStatusRequest>) -> Reply<pb::ClusterStatus> {
        Service::get_status(self, request)
    }

    async fn list_services(&self, request: Request<pb::ListServicesRequest>) -> Reply<pb::ListServicesReply> {
        Service::list_services(self, request)
    }

    async fn list_processes(
        &self,
        request: Request<pb::ListProcessesRequest>,
    ) -> Reply<pb::ListProcessesReply> {
        Service::list_processes(self, request)
    }

    async fn signal(&self, request: Request<pb::SignalRequest>) -> Reply<pb::CallReply> {
        Service::signal(self, request)
    }

    async fn reload(&self, request: Request<pb::ReloadRequest>) -> Reply<pb::CallReply> {
        Service::reload(self, request)
    }

    async fn exec(&self, request: Request<tonic::Streaming<pb::ExecInput>>) -> Reply<Self::ExecStream> {
        Service::exec(self, request).await
    }

    async fn exec_in_terminal(
        &self,
        request: Request<tonic::Streaming<pb::ExecInput>>,
    ) -> Reply<Self::ExecInTerminalStream> {
        Service::exec_in_terminal(self, request).await
    }

    async fn act_on_volume(&self, request: Request<pb::ActOnVolumeRequest>) -> Reply<pb::ActReply> {
        super::changed(self.write("volume", request.into_inner().request)?.status.revision)
    }

    async fn administer_volume(&self, request: Request<pb::AdministerVolumeRequest>) -> Reply<pb::ActReply> {
        super::changed(self.write("volume", request.into_inner().request)?.status.revision)
    }

    async fn list_routes(&self, request: Request<pb::ListRoutesRequest>) -> Reply<pb::ListRoutesReply> {
        let (mut scene, host) = (self.scene()?, request.into_inner().host);
        let mut list = scene.routes.front().cloned().unwrap_or_default();
        if scene.routes.len() > 1 {
            scene.routes.pop_front();
        }
        list.routes.retain(|route| host.is_empty() || route.host == host);
        Ok(tonic::Response::new(list))
    }

    async fn renew_route(&self, request: Request<pb::RenewRouteRequest>) -> Reply<pb::ActReply> {
        super::changed(self.write("route renew", request.into_inner().request)?.status.revision)
    }

    async fn act_on_acme(&self, request: Request<pb::ActOnAcmeRequest>) -> Reply<pb::ActOnAcmeReply> {
        let revision = self.write("acme", request.into_inner().request)?.status.revision;
        Ok(tonic::Response::new(pb::ActOnAcmeReply { revision, changed: true, failure: None }))
    }

    async fn configure_ingress(&self, request: Request<pb::ConfigureIngressRequest>) -> Reply<pb::ActReply> {
        let request = request.into_inner();
        let mut scene = self.write("ingress", request.request)?;
        scene.ingress_settings = request.settings;
        super::changed(scene.status.revision)
    }

    // This agent predates the following methods. They are tested against real agents.

    async fn set_voters(&self, _: Request<pb::SetVotersRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn pin_vote(&self, _: Request<pb::PinVoteRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn pause(&self, _: Request<pb::PauseRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn resume(&self, _: Request<pb::ResumeRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn get_backups(&self, _: Request<pb::GetBackupsRequest>) -> Reply<pb::BackupsView> {
        Err(Status::unimplemented(""))
    }

    async fn get_data_backups(&self, _: Request<pb::GetDataBackupsRequest>) -> Reply<pb::DataBackupsView> {
        Service::get_data_backups(self)
    }

    async fn enable_backups(&self, request: Request<pb::EnableBackupsRequest>) -> Reply<pb::ActReply> {
        Service::enable_backups(self, request.into_inner())
    }

    async fn restore_service(
        &self,
        request: Request<pb::RestoreServiceRequest>,
    ) -> Reply<pb::RestoreServiceReply> {
        Service::restore_service(self, request.into_inner())
    }

    async fn probe_store(&self, _: Request<pb::ProbeStoreRequest>) -> Reply<pb::ProbeStoreReply> {
        Err(Status::unimplemented(""))
    }

    async fn disable_backups(&self, _: Request<pb::DisableBackupsRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn dismiss_gap(&self, _: Request<pb::DismissGapRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn set_backup_schedule(&self, _: Request<pb::SetBackupScheduleRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn record_backup(&self, _: Request<pb::RecordBackupRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn get_restore(&self, _: Request<pb::GetRestoreRequest>) -> Reply<pb::RestoreView> {
        Err(Status::unimplemented(""))
    }

    async fn finish_restore(&self, _: Request<pb::FinishRestoreRequest>) -> Reply<pb::ActReply> {
        super::changed(self.scene()?.status.revision + 1)
    }

    async fn list_recoveries(&self, _: Request<pb::ListRecoveriesRequest>) -> Reply<pb::ListRecoveriesReply> {
        Err(Status::unimplemented(""))
    }

    async fn drill(&self, _: Request<pb::DrillRequest>) -> Reply<pb::DrillReply> {
        Err(Status::unimplemented(""))
    }

    async fn get_fencing(&self, _: Request<pb::GetFencingRequest>) -> Reply<pb::FencingView> {
        Ok(tonic::Response::new(pb::FencingView { holds: self.scene()?.holds.clone(), ..Default::default() }))
    }

    async fn put_fence_device(&self, _: Request<pb::PutFenceDeviceRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn remove_fence_device(&self, _: Request<pb::RemoveFenceDeviceRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn create_bearer_token(
        &self,
        _: Request<pb::CreateBearerTokenRequest>,
    ) -> Reply<pb::CreateBearerTokenReply> {
        Err(Status::unimplemented(""))
    }

    async fn list_bearer_tokens(
        &self,
        _: Request<pb::ListBearerTokensRequest>,
    ) -> Reply<pb::ListBearerTokensReply> {
        Err(Status::unimplemented(""))
    }

    async fn revoke_bearer_token(&self, _: Request<pb::RevokeBearerTokenRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn create_login(&self, _: Request<pb::CreateLoginRequest>) -> Reply<pb::CreateLoginReply> {
        Err(Status::unimplemented(""))
    }

    async fn get_caller(&self, _: Request<pb::GetCallerRequest>) -> Reply<pb::CallerView> {
        Err(Status::unimplemented(""))
    }

    async fn get_job(&self, _: Request<pb::GetJobRequest>) -> Reply<pb::GetJobReply> {
        Err(Status::unimplemented(""))
    }

    async fn act_on_job(&self, _: Request<pb::ActOnJobRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn list_endpoints(&self, _: Request<pb::ListEndpointsRequest>) -> Reply<pb::ListEndpointsReply> {
        Err(Status::unimplemented(""))
    }

    async fn list_files(&self, _: Request<pb::ListFilesRequest>) -> Reply<pb::ListFilesReply> {
        Err(Status::unimplemented(""))
    }

    async fn list_hooks(&self, _: Request<pb::ListHooksRequest>) -> Reply<pb::ListHooksReply> {
        Err(Status::unimplemented(""))
    }

    async fn put_hook(&self, _: Request<pb::PutHookRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn remove_hook(&self, _: Request<pb::RemoveHookRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn test_hook(&self, _: Request<pb::TestHookRequest>) -> Reply<pb::TestHookReply> {
        Err(Status::unimplemented(""))
    }

    async fn fence_node(&self, _: Request<pb::FenceNodeRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn save_snapshot(&self, _: Request<pb::SaveSnapshotRequest>) -> Reply<Self::SaveSnapshotStream> {
        Err(Status::unimplemented(""))
    }

    async fn get_raft(&self, request: Request<pb::GetRaftRequest>) -> Reply<pb::RaftView> {
        Service::get_raft(self, request)
    }

    async fn list_tokens(&self, request: Request<pb::ListTokensRequest>) -> Reply<pb::ListTokensReply> {
        Service::list_tokens(self, request)
    }

    async fn apply(&self, request: Request<pb::ApplyRequest>) -> Reply<pb::ApplyReply> {
        Service::apply(self, request)
    }

    async fn act_on_service(&self, request: Request<pb::ActOnServiceRequest>) -> Reply<pb::ActReply> {
        Service::act_on_service(self, request)
    }

    async fn annotate(&self, request: Request<pb::AnnotateRequest>) -> Reply<pb::ActReply> {
        Service::annotate(self, request)
    }

    async fn r#move(&self, request: Request<pb::MoveRequest>) -> Reply<pb::ActReply> {
        Service::r#move(self, request)
    }

    async fn act_on_node(&self, request: Request<pb::ActOnNodeRequest>) -> Reply<pb::ActReply> {
        Service::act_on_node(self, request)
    }

    async fn drain(&self, request: Request<pb::DrainRequest>) -> Reply<pb::PlanReply> {
        Service::drain(self, request)
    }

    async fn create_token(&self, request: Request<pb::CreateTokenRequest>) -> Reply<pb::CreateTokenReply> {
        Service::create_token(self, request)
    }

    async fn list_secrets(&self, request: Request<pb::ListSecretsRequest>) -> Reply<pb::ListSecretsReply> {
        Service::list_secrets(self, request)
    }

    async fn put_secret(&self, request: Request<pb::PutSecretRequest>) -> Reply<pb::PutSecretReply> {
        Service::put_secret(self, request)
    }

    async fn remove_secret(&self, request: Request<pb::RemoveSecretRequest>) -> Reply<pb::ActReply> {
        Service::remove_secret(self, request)
    }

    async fn rotate_secret_key(&self, request: Request<pb::RotateSecretKeyRequest>) -> Reply<pb::ActReply> {
        Service::rotate_secret_key(self, request)
    }

    async fn revoke_token(&self, request: Request<pb::RevokeTokenRequest>) -> Reply<pb::ActReply> {
        Service::revoke_token(self, request)
    }

    async fn transfer_leader(&self, request: Request<pb::HandOverRequest>) -> Reply<pb::ActReply> {
        Service::transfer_leader(self, request)
    }

    async fn set_timing(&self, request: Request<pb::SetTimingRequest>) -> Reply<pb::ActReply> {
        Service::set_timing(self, request)
    }

    async fn read_audit(&self, request: Request<pb::ReadAuditRequest>) -> Reply<pb::ReadAuditReply> {
        Service::read_audit(self, request)
    }

    async fn list_certificates(
        &self,
        request: Request<pb::ListCertificatesRequest>,
    ) -> Reply<pb::ListCertificatesReply> {
        Service::list_certificates(self, request)
    }

    async fn issue_user(&self, request: Request<pb::IssueUserRequest>) -> Reply<pb::IssuedUser> {
        Service::issue_user(self, request)
    }

    async fn renew_certificate(
        &self,
        request: Request<pb::RenewCertificateRequest>,
    ) -> Reply<pb::IssuedUser> {
        Service::renew_certificate(self, request)
    }

    async fn put_user(&self, _: Request<pb::PutUserRequest>) -> Reply<pb::ActReply> {
        Err(Status::unimplemented(""))
    }

    async fn remove_user(&self, request: Request<pb::RemoveUserRequest>) -> Reply<pb::ActReply> {
        Service::remove_user(self, request)
    }

    async fn revoke_certificates(
        &self,
        request: Request<pb::RevokeCertificatesRequest>,
    ) -> Reply<pb::ActReply> {
        Service::revoke_certificates(self, request)
    }

    async fn rotate_authority(
        &self,
        request: Request<pb::RotateAuthorityRequest>,
    ) -> Reply<pb::RotateAuthorityReply> {
        Service::rotate_authority(self, request)
    }

    async fn explain(&self, request: Request<pb::ExplainRequest>) -> Reply<pb::PlanReply> {
        Service::explain(self, request)
    }

    async fn simulate(&self, request: Request<pb::SimulateRequest>) -> Reply<pb::PlanReply> {
        Service::simulate(self, request)
    }

    async fn rebalance(&self, request: Request<pb::RebalanceRequest>) -> Reply<pb::PlanReply> {
        Service::rebalance(self, request)
    }

    async fn watch(&self, request: Request<pb::WatchRequest>) -> Reply<Self::WatchStream> {
        Service::watch(self, request)
    }

    async fn logs(&self, request: Request<pb::LogsRequest>) -> Reply<Self::LogsStream> {
        Service::logs(self, request)
    }
}
