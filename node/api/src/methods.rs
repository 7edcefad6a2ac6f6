//! The unary methods of the gRPC service `Cluster`. Each calls the operation of the same name.
//!
//! `grpc/cluster.rs` generates the adapters from this table, and `ops/forward.rs` the calls to other agents. The roles that
//! may call a method are in `muster_auth::access`.

/// Passes the table to the macro `$generate`.
///
/// The request of a `scoped` method is first restricted to the scope of the caller's token. That of a `recorded` method has an
/// ID, and the result passes through `Operations::or_recorded`, so that a repeated request gets the reply of its first attempt.
macro_rules! cluster_methods {
    ($generate:ident) => {
        $generate! {
            plain {
                get_status(GetStatusRequest) -> ClusterStatus;
                get_raft(GetRaftRequest) -> RaftView;
                list_tokens(ListTokensRequest) -> ListTokensReply;
                create_token(CreateTokenRequest) -> CreateTokenReply;
                transfer_leader(HandOverRequest) -> ActReply;
                get_backups(GetBackupsRequest) -> BackupsView;
                get_data_backups(GetDataBackupsRequest) -> DataBackupsView;
                probe_store(ProbeStoreRequest) -> ProbeStoreReply;
                restore_service(RestoreServiceRequest) -> RestoreServiceReply;
                get_restore(GetRestoreRequest) -> RestoreView;
                list_recoveries(ListRecoveriesRequest) -> ListRecoveriesReply;
                drill(DrillRequest) -> DrillReply;
                list_routes(ListRoutesRequest) -> ListRoutesReply;
                renew_route(RenewRouteRequest) -> ActReply;
                act_on_acme(ActOnAcmeRequest) -> ActOnAcmeReply;
                configure_ingress(ConfigureIngressRequest) -> ActReply;
                get_fencing(GetFencingRequest) -> FencingView;
                create_bearer_token(CreateBearerTokenRequest) -> CreateBearerTokenReply;
                list_bearer_tokens(ListBearerTokensRequest) -> ListBearerTokensReply;
                create_login(CreateLoginRequest) -> CreateLoginReply;
                get_caller(GetCallerRequest) -> CallerView;
                list_hooks(ListHooksRequest) -> ListHooksReply;
                test_hook(TestHookRequest) -> TestHookReply;
                list_certificates(ListCertificatesRequest) -> ListCertificatesReply;
                issue_user(IssueUserRequest) -> IssuedUser;
                renew_certificate(RenewCertificateRequest) -> IssuedUser;
                rotate_authority(RotateAuthorityRequest) -> RotateAuthorityReply;
                list_secrets(ListSecretsRequest) -> ListSecretsReply;
                put_secret(PutSecretRequest) -> PutSecretReply;
                rotate_secret_key(RotateSecretKeyRequest) -> ActReply;
                read_audit(ReadAuditRequest) -> ReadAuditReply;
                explain(ExplainRequest) -> PlanReply;
                simulate(SimulateRequest) -> PlanReply;
                rebalance(RebalanceRequest) -> PlanReply;
                signal(SignalRequest) -> CallReply;
                reload(ReloadRequest) -> CallReply;
            }
            recorded {
                apply(ApplyRequest) -> ApplyReply;
                annotate(AnnotateRequest) -> ActReply;
                act_on_node(ActOnNodeRequest) -> ActReply;
                drain(DrainRequest) -> PlanReply;
                revoke_token(RevokeTokenRequest) -> ActReply;
                set_timing(SetTimingRequest) -> ActReply;
                set_voters(SetVotersRequest) -> ActReply;
                pin_vote(PinVoteRequest) -> ActReply;
                pause(PauseRequest) -> ActReply;
                resume(ResumeRequest) -> ActReply;
                set_backup_schedule(SetBackupScheduleRequest) -> ActReply;
                record_backup(RecordBackupRequest) -> ActReply;
                enable_backups(EnableBackupsRequest) -> ActReply;
                disable_backups(DisableBackupsRequest) -> ActReply;
                dismiss_gap(DismissGapRequest) -> ActReply;
                finish_restore(FinishRestoreRequest) -> ActReply;
                act_on_volume(ActOnVolumeRequest) -> ActReply;
                administer_volume(AdministerVolumeRequest) -> ActReply;
                put_fence_device(PutFenceDeviceRequest) -> ActReply;
                remove_fence_device(RemoveFenceDeviceRequest) -> ActReply;
                revoke_bearer_token(RevokeBearerTokenRequest) -> ActReply;
                put_hook(PutHookRequest) -> ActReply;
                remove_hook(RemoveHookRequest) -> ActReply;
                fence_node(FenceNodeRequest) -> ActReply;
                put_user(PutUserRequest) -> ActReply;
                remove_user(RemoveUserRequest) -> ActReply;
                revoke_certificates(RevokeCertificatesRequest) -> ActReply;
                remove_secret(RemoveSecretRequest) -> ActReply;
            }
            scoped {
                list_services(ListServicesRequest) -> ListServicesReply;
                get_job(GetJobRequest) -> GetJobReply;
                list_endpoints(ListEndpointsRequest) -> ListEndpointsReply;
                list_files(ListFilesRequest) -> ListFilesReply;
                list_processes(ListProcessesRequest) -> ListProcessesReply;
            }
            scoped_recorded {
                act_on_service(ActOnServiceRequest) -> ActReply;
                act_on_job(ActOnJobRequest) -> ActReply;
            }
        }
    };
}

pub(crate) use cluster_methods;
