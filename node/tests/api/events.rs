//! The history of events, as operators read it.

use std::time::Duration;

use muster_core::id::NodeId;
use muster_proto::v1;
use muster_storage::history::{Event, History};

use crate::solo::{Solo, exec_service};

#[tokio::test]
async fn a_limit_counts_the_events_of_the_services_that_were_asked_for() {
    let solo = Solo::start().await;
    let mut api = solo.cluster();
    for service in ["web", "db", "cache"] {
        let services = vec![exec_service(service, &[])];
        api.apply(v1::ApplyRequest { services, ..Default::default() }).await.unwrap();
    }
    for services in [vec!["web".to_owned()], vec!["web".to_owned(), "none".to_owned()]] {
        let watch = v1::WatchRequest { since_ms: Some(0), services, limit: 1, ..Default::default() };
        let mut events = api.watch(watch).await.unwrap().into_inner();
        assert_eq!(events.message().await.unwrap().map(|event| event.service).as_deref(), Some("web"));
        assert_eq!(events.message().await.unwrap(), None);
    }
    solo.stop().await;
}

fn event_of_db(revision: u64) -> Event {
    let (kind, service, detail) = ("test".into(), Some("db".into()), serde_json::Value::Null);
    Event { revision, sequence: 0, time_ms: 0, kind, node: None, service, detail }
}

#[tokio::test]
async fn who_follows_a_service_hears_of_no_other_and_misses_nothing_by_being_slow() {
    let solo = Solo::start().await;
    let mut api = solo.cluster();
    let watch = v1::WatchRequest { follow: true, service: Some("db".into()), ..Default::default() };
    let mut events = api.watch(watch).await.unwrap().into_inner();
    let services = ["cache", "db"].map(|name| exec_service(name, &[])).into();
    api.apply(v1::ApplyRequest { services, ..Default::default() }).await.unwrap();
    assert_eq!(events.message().await.unwrap().unwrap().service, "db");

    // The watcher has this thread, and so does not get its turn before its queue has run over.
    solo.handles.history.append(event_of_db(99));
    for _ in 0..2000 {
        solo.handles.published.events.send(Default::default()).unwrap();
    }
    let missed = tokio::time::timeout(Duration::from_secs(20), events.message()).await.unwrap();
    assert_eq!(missed.unwrap().unwrap().revision, 99);
    solo.stop().await;
}

#[tokio::test]
async fn events_that_could_not_be_kept_are_warned_of() {
    let mut solo = Solo::start().await;
    solo.handles.history = History::nowhere();
    (1..=2).for_each(|revision| solo.handles.history.append(event_of_db(revision)));
    let (mut api, _copy) = solo.follower(NodeId(1)).await;
    let status = api.get_status(v1::GetStatusRequest::default()).await.unwrap().into_inner();
    assert_eq!(status.warnings, ["2 events are missing from the history of n1"]);
    solo.stop().await;
}
