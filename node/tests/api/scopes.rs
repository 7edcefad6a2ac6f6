//! The requests and responses of the gRPC methods that are open to scoped tokens. `roles.rs` covers all other methods.

use futures::TryStreamExt;
use muster_api::InProcess;
use muster_auth::bearer::Secret;
use muster_core::id::Revision;
use muster_core::state::scope::ScopeAction;
use muster_proto::v1;
use muster_proto::v1::act_on_job_request::Act as JobAct;
use muster_proto::v1::act_on_service_request::Act;
use muster_proto::v1::cluster_client::ClusterClient;
use tonic::Status;

use crate::bearer;
use crate::solo::{Solo, exec_service, meta, until};

/// Starts an agent with the services `mine` and `other`.
pub async fn start() -> Solo {
    let solo = Solo::start().await;
    let services = vec![exec_service("mine", &[]), exec_service("other", &[])];
    solo.cluster().apply(v1::ApplyRequest { services, ..Default::default() }).await.unwrap();
    solo
}

fn request(secret: &Secret, actions: &[ScopeAction]) -> v1::CreateBearerTokenRequest {
    let scope = v1::TokenScope {
        services: vec!["mine".to_owned()],
        actions: actions.iter().map(|action| action.as_str().to_owned()).collect(),
        max_count: if actions.contains(&ScopeAction::Scale) { 3 } else { 0 },
    };
    v1::CreateBearerTokenRequest {
        user: "ci".to_owned(),
        create_user: true,
        scope: Some(scope),
        scoped_hash: secret.hash().to_vec().into(),
        ..Default::default()
    }
}

/// Returns the transport of a token for the service `mine`.
pub async fn transport(solo: &Solo, actions: &[ScopeAction]) -> InProcess {
    let secret = Secret::generate().unwrap();
    let reply = solo.cluster().create_bearer_token(request(&secret, actions)).await.unwrap().into_inner();
    bearer::transport(solo, &secret.token(Revision(reply.revision))).await
}

fn is_refused<T>(result: Result<T, Status>) -> bool {
    result.err().is_some_and(|status| meta(&status, "muster-code") == "MU1087")
}

/// Calls an open method for a service, and returns whether the scope has refused it or hidden the service.
async fn is_hidden(api: &mut ClusterClient<InProcess>, method: &str, name: &str) -> bool {
    let service = name.to_owned();
    match method.trim_start_matches("/muster.v1.Cluster/") {
        "GetCaller" => {
            let caller = api.get_caller(v1::GetCallerRequest {}).await.unwrap().into_inner();
            !caller.scope.unwrap().services.contains(&service)
        }
        "GetStatus" => {
            let status = api.get_status(v1::GetStatusRequest::default()).await.unwrap().into_inner();
            assert!(status.nodes.is_empty() && !status.leader.is_empty());
            !format!("{status:?}").contains(name)
        }
        "ListServices" => is_refused(
            api.list_services(v1::ListServicesRequest { names: vec![service], ..Default::default() }).await,
        ),
        "ListEndpoints" => {
            is_refused(api.list_endpoints(v1::ListEndpointsRequest { service, stale: false }).await)
        }
        "ListFiles" => {
            is_refused(api.list_files(v1::ListFilesRequest { service, ..Default::default() }).await)
        }
        "ListProcesses" => {
            is_refused(api.list_processes(v1::ListProcessesRequest { service, ..Default::default() }).await)
        }
        "GetJob" => is_refused(api.get_job(v1::GetJobRequest { job: service, ..Default::default() }).await),
        "Watch" => {
            is_refused(api.watch(v1::WatchRequest { service: Some(service), ..Default::default() }).await)
        }
        "Logs" => is_refused(api.logs(v1::LogsRequest { service, ..Default::default() }).await),
        "ActOnService" => is_refused(api.act_on_service(act(name, Act::Restart(true))).await),
        "ActOnJob" => is_refused(api.act_on_job(job(name, JobAct::Run(true))).await),
        other => panic!("{other} is open to scoped tokens: limit it in ops/scope.rs, and call it here"),
    }
}

fn act(service: &str, act: Act) -> v1::ActOnServiceRequest {
    v1::ActOnServiceRequest { service: service.to_owned(), act: Some(act), ..Default::default() }
}

fn job(job: &str, act: JobAct) -> v1::ActOnJobRequest {
    v1::ActOnJobRequest { job: job.to_owned(), act: Some(act), request: None }
}

#[tokio::test]
async fn every_open_method_serves_only_the_services_of_the_scope() {
    let solo = start().await;
    let mut api = ClusterClient::new(transport(&solo, &ScopeAction::ALL).await);
    for method in muster_auth::access::SCOPED {
        for (service, expected) in [("mine", false), ("other", true), ("absent", true)] {
            assert_eq!(is_hidden(&mut api, method, service).await, expected, "{method} of {service}");
        }
    }
    let listed = api.list_services(v1::ListServicesRequest::default()).await.unwrap().into_inner();
    assert_eq!(listed.services.len(), 1);
    assert!(is_refused(api.list_endpoints(v1::ListEndpointsRequest::default()).await));
    let of_node =
        v1::ListProcessesRequest { service: "mine".into(), node: "n1".into(), ..Default::default() };
    assert!(is_refused(api.list_processes(of_node).await));
    until("the history has the restart", async || {
        let stream = api.watch(v1::WatchRequest::default()).await.unwrap().into_inner();
        let events: Vec<v1::Event> = stream.try_collect().await.unwrap();
        assert!(events.iter().all(|event| event.service == "mine"), "{events:?}");
        events.iter().any(|event| event.kind == "ServiceRestarted")
    })
    .await;
    solo.stop().await;
}

#[tokio::test]
async fn each_write_needs_its_action_and_the_others_are_always_refused() {
    let solo = start().await;
    let mut all = ClusterClient::new(transport(&solo, &ScopeAction::ALL).await);
    for closed in [
        Act::Wanted(false),
        Act::Remove(true),
        Act::ClearFailures(true),
        Act::Rollout(v1::RolloutDecision::Revert.into()),
        Act::Switchover(Default::default()),
        Act::Promote(Default::default()),
        Act::Reinit(Default::default()),
        Act::PauseFailover(true),
        Act::Upgrade(Default::default()),
        // The service is not replicated.
        Act::Scale(2),
    ] {
        assert!(is_refused(all.act_on_service(act("mine", closed.clone())).await), "{closed:?}");
    }
    for closed in
        [JobAct::CancelRun(1), JobAct::CancelAll(true), JobAct::RewindToMs(1), JobAct::RewindToNow(true)]
    {
        assert!(is_refused(all.act_on_job(job("mine", closed)).await), "{closed:?}");
    }
    for action in ScopeAction::ALL {
        let mut api = ClusterClient::new(transport(&solo, &[action]).await);
        for (needed, write) in [
            (ScopeAction::Restart, Act::Restart(true)),
            (ScopeAction::Scale, Act::Autoscale(true)),
            (ScopeAction::Rollback, Act::Rollback(true)),
            (ScopeAction::Rollback, Act::RollbackTo(1)),
            (ScopeAction::SetImage, Act::SetImage(Default::default())),
        ] {
            assert_eq!(
                is_refused(api.act_on_service(act("mine", write)).await),
                action != needed,
                "{action:?}"
            );
        }
        assert_eq!(is_hidden(&mut api, "Logs", "mine").await, action != ScopeAction::Logs);
        assert_eq!(is_hidden(&mut api, "ActOnJob", "mine").await, action != ScopeAction::RunJob);
        assert!(!is_hidden(&mut api, "ListServices", "mine").await);
    }
    solo.stop().await;
}

#[tokio::test]
async fn a_request_whose_scope_an_older_agent_has_dropped_creates_no_token() {
    let solo = start().await;
    bearer::token(&solo, "ci", muster_core::command::UserRole::Operator).await;
    let request = v1::CreateBearerTokenRequest { scope: None, ..request(&Secret::generate().unwrap(), &[]) };
    let refusal = solo.cluster().create_bearer_token(request).await.unwrap_err();
    assert!(refusal.message().contains("must have 32 bytes"), "{refusal:?}");
    solo.stop().await;
}
