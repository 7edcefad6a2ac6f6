//! Calls to running instances, when none is running.

use futures::stream;
use muster_core::command::UserRole;
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_proto::v1::exec_input::Input;
use tonic::Status;

use crate::solo::{Solo, exec_service, found, meta};

fn code<T: std::fmt::Debug>(answer: Result<T, Status>) -> String {
    meta(&answer.unwrap_err(), "muster-code")
}

fn signal(service: &str, signal: &str) -> v1::SignalRequest {
    v1::SignalRequest { service: service.into(), signal: signal.into(), ..Default::default() }
}

fn reload(service: &str, task: &str) -> v1::ReloadRequest {
    v1::ReloadRequest { service: service.into(), task: task.into(), ..Default::default() }
}

fn order(service: &str, command: &[&str]) -> stream::Iter<std::array::IntoIter<v1::ExecInput, 1>> {
    let command = command.iter().map(|word| (*word).to_owned()).collect();
    let order = v1::ExecOrder { service: service.into(), command, ..Default::default() };
    stream::iter([v1::ExecInput { input: Some(Input::Order(order)) }])
}

#[tokio::test]
async fn invalid_calls_and_calls_to_absent_tasks_return_specific_errors() {
    let solo = Solo::start().await;
    let mut api = solo.cluster();
    let services = vec![exec_service("db", &[])];
    api.apply(v1::ApplyRequest { services, ..Default::default() }).await.unwrap();

    assert_eq!(code(api.signal(signal("db", "HUP")).await), "MU2040");
    assert_eq!(code(api.signal(signal("db", "HUPP")).await), "MU2003");
    assert_eq!(code(api.signal(signal("none", "HUP")).await), "MU1004");
    let undeclared = api.reload(reload("db", "")).await.unwrap_err();
    assert!(undeclared.message().contains("does not declare how to reload it"), "{undeclared}");
    assert_eq!(code(api.reload(reload("db", "other")).await), "MU2003");

    let long = "a".repeat(70_000);
    for command in [&[][..], &[""], &["a\0"], &[long.as_str()]] {
        assert_eq!(code(api.exec(order("db", command)).await), "MU2003");
    }
    assert_eq!(code(api.exec(stream::iter([v1::ExecInput::default()])).await), "MU2003");
    assert_eq!(code(api.exec(order("none", &["true"])).await), "MU1004");
    let processes = v1::ListProcessesRequest { service: "db".into(), ..Default::default() };
    let reply = api.list_processes(processes).await.unwrap().into_inner();
    assert_eq!(reply, v1::ListProcessesReply::default());
    solo.stop().await;
}

/// The arguments may hold a password.
#[tokio::test]
async fn the_audit_trail_has_the_program_and_not_its_arguments() {
    let solo = Solo::start().await;
    solo.record_calls();
    let mut api = ClusterClient::new(solo.with(solo.user("alice", UserRole::Operator).await));
    api.exec(order("none", &["psql", "password=hidden"])).await.unwrap_err();
    let record = found("the call is in the trail", async || {
        let trail = api.read_audit(v1::ReadAuditRequest::default()).await.unwrap().into_inner();
        trail.records.into_iter().find(|record| record.verb == "service exec")
    })
    .await;
    assert_eq!(record.target, "none psql");
    solo.stop().await;
}
