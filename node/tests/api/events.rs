//! The history of events, as operators read it.

use muster_core::id::NodeId;
use muster_proto::v1;
use muster_storage::history::{Event, History};
use muster_test_support::PATIENCE;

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
async fn slow_watcher_gets_all_events_of_its_service_and_no_others() {
    let solo = Solo::start().await;
    let mut api = solo.cluster();
    let watch = v1::WatchRequest { follow: true, service: Some("db".into()), ..Default::default() };
    let mut events = api.watch(watch).await.unwrap().into_inner();
    let services = ["cache", "db"].map(|name| exec_service(name, &[])).into();
    api.apply(v1::ApplyRequest { services, ..Default::default() }).await.unwrap();
    assert_eq!(events.message().await.unwrap().unwrap().service, "db");

    // The watcher shares this thread, so it cannot run before its queue has overflowed.
    solo.handles.history.append(event_of_db(99));
    for _ in 0..2000 {
        solo.handles.published.events.send(Default::default()).unwrap();
    }
    let missed = tokio::time::timeout(PATIENCE, events.message()).await.unwrap();
    assert_eq!(missed.unwrap().unwrap().revision, 99);
    solo.stop().await;
}

#[tokio::test]
async fn dropped_events_cause_a_warning() {
    let mut solo = Solo::start().await;
    solo.handles.history = History::nowhere();
    (1..=2).for_each(|revision| solo.handles.history.append(event_of_db(revision)));
    let (mut api, _copy) = solo.follower(NodeId(1)).await;
    let status = api.get_status(v1::GetStatusRequest::default()).await.unwrap().into_inner();
    assert_eq!(status.warnings, ["2 events are missing from the history of n1"]);
    solo.stop().await;
}

/// Appends events of one revision, and waits until they are stored.
async fn append_revision(history: &History, revision: u64, count: u32) {
    for sequence in 0..count {
        let detail = serde_json::json!({"fields": {"number": sequence.to_string()}});
        history.append(Event { sequence, detail, ..event_of_db(revision) });
    }
    history.read_after((revision, 0)).await.unwrap();
}

async fn next(events: &mut tonic::Streaming<v1::Event>) -> Option<v1::Event> {
    tokio::time::timeout(PATIENCE, events.message()).await.unwrap().unwrap()
}

fn after(revision: u64, seq: u32) -> v1::WatchRequest {
    v1::WatchRequest { since_revision: revision, after_seq: Some(seq), ..Default::default() }
}

#[tokio::test]
async fn a_cursor_resumes_within_a_revision_and_a_limit_keeps_the_oldest_events() {
    let solo = Solo::start().await;
    append_revision(&solo.handles.history, 100, 3).await;
    append_revision(&solo.handles.history, 101, 2).await;
    let mut events =
        solo.cluster().watch(v1::WatchRequest { limit: 3, ..after(100, 0) }).await.unwrap().into_inner();
    for expected in [(100, 1), (100, 2), (101, 0)] {
        let event = next(&mut events).await.unwrap();
        assert_eq!((event.revision, event.seq), expected);
        assert_eq!(event.fields["number"], expected.1.to_string());
    }
    assert_eq!(next(&mut events).await, None);
    solo.stop().await;
}

#[tokio::test]
async fn a_follower_that_resumes_gets_a_backlog_beyond_the_default_limit() {
    let solo = Solo::start().await;
    append_revision(&solo.handles.history, 100, 1500).await;
    let of_older_clients = v1::WatchRequest { since_revision: 99, ..Default::default() };
    for request in [of_older_clients, after(99, u32::MAX)] {
        let request = v1::WatchRequest { follow: true, ..request };
        let mut events = solo.cluster().watch(request).await.unwrap().into_inner();
        for seq in 0..1500 {
            assert_eq!(next(&mut events).await.map(|event| (event.revision, event.seq)), Some((100, seq)));
        }
    }
    solo.stop().await;
}

#[tokio::test]
async fn revisions_that_a_snapshot_skipped_are_reported_to_followers_and_behind_a_cursor() {
    let solo = Solo::start().await;
    let (mut api, history) = (solo.cluster(), &solo.handles.history);
    append_revision(history, 100, 1).await;
    let of_db = v1::WatchRequest { service: Some("db".into()), ..after(99, u32::MAX) };
    let mut live = api.watch(v1::WatchRequest { follow: true, ..of_db.clone() }).await.unwrap().into_inner();
    assert_eq!(next(&mut live).await.unwrap().revision, 100);

    history.skip(110, 200);
    let notice = next(&mut live).await.unwrap();
    assert_eq!((notice.kind.as_str(), notice.fields["first"].as_str()), ("EventsMissing", "111"));
    assert_eq!(notice.fields["last"], "200");

    append_revision(history, 201, 1).await;
    let mut past = api.watch(of_db).await.unwrap().into_inner();
    for expected in [Some(100), Some(200), Some(201), None] {
        assert_eq!(next(&mut past).await.map(|event| event.revision), expected);
    }
    let mut resumed = api.watch(after(notice.revision, notice.seq)).await.unwrap().into_inner();
    assert_eq!(next(&mut resumed).await.unwrap().revision, 201);
    solo.stop().await;
}

async fn gaps(history: &History, cursor: (u64, u32)) -> Vec<(u64, u64)> {
    history.read_after(cursor).await.unwrap().gaps.iter().map(|gap| (gap.first, gap.last)).collect()
}

#[tokio::test]
async fn gaps_survive_a_restart_and_the_local_snapshot_is_not_one() {
    let directory = tempfile::tempdir().unwrap();
    let open = || History::open(&directory.path().join("history"));
    let history = open();
    history.skip(0, 10);
    append_revision(&history, 20, 1).await;
    history.checkpoint(30);
    drop(history);

    let history = open();
    history.skip(0, 30);
    assert_eq!(gaps(&history, (0, 0)).await, [(1, 10)]);
    drop(history);

    let history = open();
    history.skip(0, 50);
    assert_eq!(gaps(&history, (20, 0)).await, [(31, 50)]);
}

#[tokio::test]
async fn expired_and_dropped_events_are_gaps() {
    let directory = tempfile::tempdir().unwrap();
    let history = History::open_keeping(&directory.path().join("history"), 4);
    for revision in 1..=3 {
        append_revision(&history, revision, 2).await;
    }
    assert_eq!(gaps(&history, (1, 0)).await, [(1, 1)]);
    assert_eq!(gaps(&history, (2, 0)).await, []);
    history.append(Event { detail: "x".repeat(60_000).into(), ..event_of_db(7) });
    assert_eq!(gaps(&history, (2, 0)).await, [(7, 7)]);

    let nowhere = History::nowhere();
    nowhere.append(event_of_db(5));
    assert_eq!(gaps(&nowhere, (2, 0)).await, [(5, 5)]);
}
