//! Task logs: which tasks' output is returned, from which position, and how a stream ends.

use std::io::Write;
use std::sync::Arc;

use muster_core::command::{Command, Role, StopCause, Stopped};
use muster_core::id::{Generation, MembershipId, NodeId, ServiceName, SlotId};
use muster_core::lease::membership::Membership;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_proto::v1::{self, LogLine, LogsRequest};
use muster_test_support::PATIENCE;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::solo::{Solo, exec_service, meta};

/// Instance 0 of `web` has written "a" and, a second later, "b"; instance 1 has written "old". Nothing is placed.
async fn written() -> Solo {
    let solo = Solo::start().await;
    let request = v1::ApplyRequest { services: vec![exec_service("web", &[])], ..Default::default() };
    solo.cluster().apply(request).await.unwrap();
    write(&solo, 0, "1970-01-01T00:00:01.000Z a\n1970-01-01T00:00:02.000Z b\n");
    write(&solo, 1, "old\n");
    solo
}

fn write(solo: &Solo, index: u64, text: &str) {
    let folder = solo.data_dir().join(format!("logs/web/{index}"));
    std::fs::create_dir_all(&folder).unwrap();
    let mut file = std::fs::File::options().create(true).append(true).open(folder.join("main.log")).unwrap();
    file.write_all(text.as_bytes()).unwrap();
}

fn of_web() -> LogsRequest {
    LogsRequest { service: "web".into(), ..Default::default() }
}

async fn next(lines: &mut Streaming<LogLine>) -> Result<Option<LogLine>, Status> {
    tokio::time::timeout(PATIENCE, lines.message()).await.expect("it goes on, or ends")
}

/// Returns all lines, followed by the code of the error that ends the stream.
async fn read_logs(solo: &Solo, request: LogsRequest) -> String {
    read_logs_from(&solo.cluster(), request).await
}

async fn read_logs_from(api: &ClusterClient<Channel>, request: LogsRequest) -> String {
    let mut all = Vec::new();
    let read = async {
        let mut lines = api.clone().logs(request).await?.into_inner();
        while let Some(line) = next(&mut lines).await? {
            all.push(String::from_utf8_lossy(&line.line).into_owned());
        }
        Ok::<(), Status>(())
    };
    let error = read.await.err();
    all.extend(error.map(|status| meta(&status, "muster-code")));
    all.join(" ")
}

#[tokio::test]
async fn past_output_is_limited_to_placed_or_failed_instances_if_any() {
    let mut solo = written().await;
    assert_eq!(read_logs(&solo, of_web()).await, "a b old");
    assert_eq!(read_logs(&solo, LogsRequest { index: Some(1), ..of_web() }).await, "old");
    assert_eq!(read_logs(&solo, LogsRequest { local_only: true, ..of_web() }).await, "");
    let session = solo.open_session().await;
    let generation = Generation(solo.place("web", session).await);
    for (request, expected) in [
        (of_web(), "a b"),
        (LogsRequest { all_hosts: true, ..of_web() }, "a b old"),
        (LogsRequest { index: Some(0), ..of_web() }, "a b"),
        (LogsRequest { index: Some(1), ..of_web() }, "MU1005"),
        (LogsRequest { index: Some(1), all_hosts: true, ..of_web() }, "old"),
        (LogsRequest { index: Some(1), local_only: true, ..of_web() }, ""),
        (LogsRequest { task: "other".into(), ..of_web() }, ""),
        (LogsRequest { tail: 1, ..of_web() }, "b"),
        (LogsRequest { since_ms: 1500, ..of_web() }, "b"),
        (LogsRequest { service: "none".into(), ..of_web() }, "MU1004"),
        (LogsRequest { service: "none".into(), local_only: true, ..of_web() }, "MU1004"),
    ] {
        assert_eq!(read_logs(&solo, request.clone()).await, expected, "{request:?}");
    }
    let slot = SlotId { service: ServiceName::new("web").unwrap(), index: 0 };
    let (node, session, why) =
        (NodeId(1), Some(session), StopCause::Failed { message: String::new(), restarts: 0 });
    solo.write(Command::Stopped(Stopped {
        slot,
        node,
        session,
        generation,
        guard_boot: Some(muster_core::id::BootId(1)),
        why,
    }))
    .await;
    assert_eq!(read_logs(&solo, of_web()).await, "a b", "its last words");
    let (other, _copy) = solo.follower(NodeId(99)).await;
    assert_eq!(read_logs_from(&other, LogsRequest { local_only: true, ..of_web() }).await, "");
    write(&solo, 0, &"1970-01-01T00:00:03.000Z c\n".repeat(150));
    for (since_ms, count) in [(0, 100), (1, 152)] {
        assert_eq!(read_logs(&solo, LogsRequest { since_ms, ..of_web() }).await.split(' ').count(), count);
    }
    solo.stop().await;
}

#[tokio::test]
async fn unreachable_host_is_reported_after_the_output_of_the_others() {
    let solo = written().await;
    solo.place("web", solo.open_session().await).await;
    solo.open_session_of(solo.node("n2", Role::Worker).await.0).await;
    for index in [None, Some(0)] {
        assert_eq!(
            read_logs(&solo, LogsRequest { index, ..of_web() }).await,
            "a b",
            "nothing of it is there"
        );
    }
    assert_eq!(read_logs(&solo, LogsRequest { all_hosts: true, ..of_web() }).await, "a b old MU2011");
    solo.stop().await;
}

#[tokio::test]
async fn follow_streams_until_service_removal_and_can_resume_at_a_position() {
    let solo = written().await;
    let request = LogsRequest { index: Some(0), follow: true, tail: 1, ..of_web() };
    let mut lines = solo.cluster().logs(request).await.unwrap().into_inner();
    let LogLine { node, instance, task, line, file, offset, time_ms } =
        next(&mut lines).await.unwrap().unwrap();
    assert_eq!((&*node, &*instance, &*line, time_ms), ("n1", "web/0", &b"b"[..], 2000));
    write(&solo, 0, "c\n");
    assert_eq!(next(&mut lines).await.unwrap().unwrap().line, "c");
    write(&solo, 0, "last");
    solo.write(Command::RemoveService { service: ServiceName::new("web").unwrap() }).await;
    assert_eq!(next(&mut lines).await.unwrap().unwrap().line, "last");
    assert_eq!(next(&mut lines).await.unwrap(), None);
    let after = vec![v1::LogPosition { node, instance, task, file, offset }];
    assert_eq!(read_logs(&solo, LogsRequest { after, local_only: true, ..of_web() }).await, "c last");
    solo.stop().await;
}

#[tokio::test]
async fn follow_ends_with_an_error_when_the_agent_stops() {
    let solo = written().await;
    let request = LogsRequest { index: Some(1), follow: true, ..of_web() };
    let mut lines = solo.cluster().logs(request).await.unwrap().into_inner();
    assert_eq!(next(&mut lines).await.unwrap().unwrap().line, "old");
    solo.stop().await;
    assert!(next(&mut lines).await.unwrap_err().message().contains("its agent is shutting down"));
}

#[tokio::test]
async fn remote_agent_fetches_logs_and_catches_up_before_reporting_not_found() {
    let mut solo = written().await;
    solo.place("web", solo.open_session().await).await;
    let (node, _) = solo.node("n2", Role::Worker).await;
    solo.open_session_of(node).await;
    let (api, copy) = solo.follower(node).await;
    assert_eq!(read_logs_from(&api, of_web()).await, "a b");
    let of_both = read_logs_from(&api, LogsRequest { all_hosts: true, index: Some(1), ..of_web() }).await;
    assert_eq!(of_both, "old old");

    let request = v1::ApplyRequest { services: vec![exec_service("new", &[])], ..Default::default() };
    solo.cluster().apply(request).await.unwrap();
    let of = |service: &str| read_logs_from(&api, LogsRequest { service: service.into(), ..of_web() });
    assert_eq!(tokio::join!(of("web"), of("new")), ("a b".to_owned(), "MU2010".to_owned()));
    copy.send_replace(solo.state());
    assert_eq!([of("new").await, of("none").await], ["", "MU1004"]);

    // The only member that it knows is gone.
    copy.send_modify(|state| {
        Arc::make_mut(state).membership = Membership::uniform(MembershipId(9), [NodeId(99)]);
    });
    assert_eq!(of("web").await, "a b", "output is read without a leader");
    solo.stop().await;
}
