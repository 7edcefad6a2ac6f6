//! One client method per API call. Writes carry the request ID.

use muster_proto::v1 as pb;
use muster_view::data_backup::DataBackups;

use super::{Client, Grpc};
use crate::failure::Failure;

/// Reads and writes differ only in that writes carry a request ID and are tracked for Ctrl-C.
macro_rules! reads {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $reply:ident;)*) => { impl Client { $(
        $(#[$doc])*
        pub async fn $name(&mut self, request: pb::$request) -> Result<pb::$reply, Failure> {
            self.call(request, |mut grpc, request| async move { grpc.$name(request).await }).await
        }
    )* } };
}

/// A write whose request has a flag for dry runs names that field.
macro_rules! writes {
    ($($(#[$doc:meta])* $name:ident($request:ident $(, $dry_run:ident)?) -> $reply:ident;)*) => { impl Client { $(
        $(#[$doc])*
        pub async fn $name(&mut self, request: pb::$request) -> Result<pb::$reply, Failure> {
            let request = pb::$request { request: self.next_request(&request), ..request };
            let dry_run = [$(request.$dry_run)?].contains(&true);
            self.write_or_plan(dry_run, request, |mut grpc, request| async move { grpc.$name(request).await }).await
        }
    )* } };
}

reads! {
    /// Returns the main processes of a service's tasks.
    list_processes(ListProcessesRequest) -> ListProcessesReply;
    /// Returns the endpoints of services.
    list_endpoints(ListEndpointsRequest) -> ListEndpointsReply;
    /// Returns the state of the files of a service's tasks.
    list_files(ListFilesRequest) -> ListFilesReply;
    /// Returns routes with their certificates, and the ingress nodes.
    list_routes(ListRoutesRequest) -> ListRoutesReply;
    /// Returns the state of Raft.
    get_raft(GetRaftRequest) -> RaftView;
    /// Returns the join tokens.
    list_tokens(ListTokensRequest) -> ListTokensReply;
    /// Explains the placement of a service's instances.
    explain(ExplainRequest) -> PlanReply;
    /// Returns the CAs and the holders of certificates.
    list_certificates(ListCertificatesRequest) -> ListCertificatesReply;
    /// Returns the secrets, without their values.
    list_secrets(ListSecretsRequest) -> ListSecretsReply;
    /// Reads the audit trail.
    read_audit(ReadAuditRequest) -> ReadAuditReply;
    /// Returns the backup schedule and the latest results.
    get_backups(GetBackupsRequest) -> BackupsView;
    /// Returns the backup repository, the backups of services, and their restores.
    get_data_backups(GetDataBackupsRequest) -> DataBackupsView;
    /// Returns the progress of a disaster recovery.
    get_restore(GetRestoreRequest) -> RestoreView;
    /// Returns records of failovers.
    list_recoveries(ListRecoveriesRequest) -> ListRecoveriesReply;
    /// Returns the status and the history of a job.
    get_job(GetJobRequest) -> GetJobReply;
    /// Returns the fence devices, held slots and fences.
    get_fencing(GetFencingRequest) -> FencingView;
    /// Returns the API tokens and logins.
    list_bearer_tokens(ListBearerTokensRequest) -> ListBearerTokensReply;
    /// Returns the identity and role of the caller.
    get_caller(GetCallerRequest) -> CallerView;
    /// Returns the hooks.
    list_hooks(ListHooksRequest) -> ListHooksReply;
    /// Delivers a test event to a hook.
    test_hook(TestHookRequest) -> TestHookReply;
    /// Simulates the loss of nodes.
    simulate(SimulateRequest) -> PlanReply;
}

writes! {
    /// Performs an operation on a service, such as a start or a stop.
    act_on_service(ActOnServiceRequest) -> ActReply;
    /// Requests or cancels a run of a job, or sets its schedule back.
    act_on_job(ActOnJobRequest) -> ActReply;
    /// Moves a copy of volumes, takes or removes a snapshot, or starts a comparison.
    act_on_volume(ActOnVolumeRequest) -> ActReply;
    /// Accepts a loss of writes, records an import, or removes volumes.
    administer_volume(AdministerVolumeRequest) -> ActReply;
    /// Requests a new certificate for a host.
    renew_route(RenewRouteRequest) -> ActReply;
    /// Revokes a certificate, or replaces the key of the ACME account.
    act_on_acme(ActOnAcmeRequest) -> ActOnAcmeReply;
    /// Sets keys of `acme.*` and `ingress.*`.
    configure_ingress(ConfigureIngressRequest) -> ActReply;
    /// Sets or removes a note on a service.
    annotate(AnnotateRequest) -> ActReply;
    /// Moves an instance to another node.
    r#move(MoveRequest) -> ActReply;
    /// Performs an operation on a node, such as a cordon or its removal.
    act_on_node(ActOnNodeRequest) -> ActReply;
    /// Drains a node.
    drain(DrainRequest, dry_run) -> PlanReply;
    /// Creates a join token.
    create_token(CreateTokenRequest) -> CreateTokenReply;
    /// Revokes a join token.
    revoke_token(RevokeTokenRequest) -> ActReply;
    /// Changes the cluster's timing.
    set_timing(SetTimingRequest) -> ActReply;
    /// Creates a user, or issues another certificate to one.
    issue_user(IssueUserRequest) -> IssuedUser;
    /// Creates a user without credentials, or changes the role of one.
    put_user(PutUserRequest) -> ActReply;
    /// Removes a user.
    remove_user(RemoveUserRequest) -> ActReply;
    /// Revokes the certificates of a node or user.
    revoke_certificates(RevokeCertificatesRequest) -> ActReply;
    /// Replaces the CA.
    rotate_authority(RotateAuthorityRequest) -> RotateAuthorityReply;
    /// Creates or updates a secret.
    put_secret(PutSecretRequest) -> PutSecretReply;
    /// Removes a secret.
    remove_secret(RemoveSecretRequest) -> ActReply;
    /// Sets the number of voters.
    set_voters(SetVotersRequest) -> ActReply;
    /// Pins a node as a voter or non-voter, or removes its pin.
    pin_vote(PinVoteRequest) -> ActReply;
    /// Pauses the cluster.
    pause(PauseRequest) -> ActReply;
    /// Sets or removes the backup schedule.
    set_backup_schedule(SetBackupScheduleRequest) -> ActReply;
    /// Records that a backup was stored completely.
    record_backup(RecordBackupRequest) -> ActReply;
    /// Tests a store from every host, and enables backups to it.
    enable_backups(EnableBackupsRequest, check_only) -> ActReply;
    /// Dismisses the gap in a database's own WAL archive.
    dismiss_gap(DismissGapRequest) -> ActReply;
    /// Begins, rolls back or finishes the restore of a service's data.
    restore_service(RestoreServiceRequest) -> RestoreServiceReply;
    /// Confirms hosts as off, and ends the hold of a disaster recovery.
    finish_restore(FinishRestoreRequest) -> ActReply;
    /// Causes a failover, or returns the plan for a dry run.
    drill(DrillRequest, dry_run) -> DrillReply;
    /// Adds or replaces a fence device.
    put_fence_device(PutFenceDeviceRequest) -> ActReply;
    /// Removes a fence device.
    remove_fence_device(RemoveFenceDeviceRequest) -> ActReply;
    /// Begins a fence of a node.
    fence_node(FenceNodeRequest) -> ActReply;
    /// Creates an API token.
    create_bearer_token(CreateBearerTokenRequest) -> CreateBearerTokenReply;
    /// Revokes an API token or a login.
    revoke_bearer_token(RevokeBearerTokenRequest) -> ActReply;
    /// Creates a login code for the dashboard.
    create_login(CreateLoginRequest) -> CreateLoginReply;
    /// Adds or changes a hook.
    put_hook(PutHookRequest) -> ActReply;
    /// Removes a hook.
    remove_hook(RemoveHookRequest) -> ActReply;
    /// Evens out placements.
    rebalance(RebalanceRequest, dry_run) -> PlanReply;
}

impl Client {
    /// Returns the status of the whole cluster; with `stale`, from the contacted agent's own copy of the state.
    pub async fn get_status(&mut self, stale: bool) -> Result<pb::ClusterStatus, Failure> {
        self.status_pages(pb::GetStatusRequest { stale, ..Default::default() }).await
    }

    /// [`Self::get_status`] with the sites and the usage of the nodes.
    pub async fn get_overview(&mut self, stale: bool) -> Result<pb::ClusterStatus, Failure> {
        self.status_pages(pb::GetStatusRequest { stale, overview: true, ..Default::default() }).await
    }

    async fn status_pages(&mut self, request: pb::GetStatusRequest) -> Result<pb::ClusterStatus, Failure> {
        let mut request = pb::GetStatusRequest { paged: true, ..request };
        let rpc = |mut grpc: Grpc, request| async move { grpc.get_status(request).await };
        let mut all = self.call(request.clone(), rpc).await?;
        while !all.next.is_empty() {
            request.after = std::mem::take(&mut all.next);
            let page = self.call(request.clone(), rpc).await?;
            all.services.extend(page.services);
            all.next = page.next;
        }
        Ok(all)
    }

    /// Returns services with their specs. The revision is that of the first page, for callers that apply the specs again.
    pub async fn list_services(
        &mut self,
        request: pb::ListServicesRequest,
    ) -> Result<pb::ListServicesReply, Failure> {
        let mut request = pb::ListServicesRequest { paged: true, ..request };
        let rpc = |mut grpc: Grpc, request| async move { grpc.list_services(request).await };
        let mut all = self.call(request.clone(), rpc).await?;
        while !all.next.is_empty() {
            request.after = std::mem::take(&mut all.next);
            let page = self.call(request.clone(), rpc).await?;
            let is_new =
                |view: &pb::ServiceView| view.spec.as_ref().is_none_or(|spec| spec.name > request.after);
            all.services.extend(page.services.into_iter().filter(is_new));
            all.next = page.next;
        }
        Ok(all)
    }

    /// [`Self::get_data_backups`] for all services.
    pub async fn data_backups(&mut self, stale: bool) -> Result<DataBackups, Failure> {
        self.get_data_backups(pb::GetDataBackupsRequest { stale, ..Default::default() }).await.map(Into::into)
    }

    /// Renews the caller's own certificate. An extra certificate is harmless, so no request ID is needed.
    pub async fn renew_certificate(
        &mut self,
        request: pb::RenewCertificateRequest,
    ) -> Result<pb::IssuedUser, Failure> {
        self.write(request, |mut grpc, request| async move { grpc.renew_certificate(request).await }).await
    }

    /// Resumes a paused cluster.
    pub async fn resume(&mut self) -> Result<pb::ActReply, Failure> {
        let request = pb::ResumeRequest { request: self.next_request(&()) };
        self.write(request, |mut grpc, request| async move { grpc.resume(request).await }).await
    }

    /// Stops the backups to the repository.
    pub async fn disable_backups(&mut self) -> Result<pb::ActReply, Failure> {
        let request = pb::DisableBackupsRequest { request: self.next_request(&()) };
        self.write(request, |mut grpc, request| async move { grpc.disable_backups(request).await }).await
    }

    /// Re-encrypts all secrets with a new key.
    pub async fn rotate_secret_key(&mut self) -> Result<pb::ActReply, Failure> {
        let request = pb::RotateSecretKeyRequest { request: self.next_request(&()) };
        self.write(request, |mut grpc, request| async move { grpc.rotate_secret_key(request).await }).await
    }

    /// Sends a signal to tasks. The request has no ID: a retry after a broken connection sends the same signal again.
    pub async fn signal(&mut self, request: pb::SignalRequest) -> Result<pb::CallReply, Failure> {
        self.write(request, |mut grpc, request| async move { grpc.signal(request).await }).await
    }

    /// Makes tasks reload their configuration. Repeating that is harmless, so no request ID is needed.
    pub async fn reload(&mut self, request: pb::ReloadRequest) -> Result<pb::CallReply, Failure> {
        self.write(request, |mut grpc, request| async move { grpc.reload(request).await }).await
    }

    /// Transfers the leadership. Repeating that is harmless, so no request ID is needed.
    pub async fn transfer_leader(&mut self, request: pb::HandOverRequest) -> Result<pb::ActReply, Failure> {
        self.write(request, |mut grpc, request| async move { grpc.transfer_leader(request).await }).await
    }
}
