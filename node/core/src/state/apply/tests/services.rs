//! Tests of operator commands on services.

use super::*;
use crate::state::apply::MAX_COUNT;
use crate::state::service::{MAX_ANNOTATION_BYTES, MAX_ANNOTATIONS};

fn db() -> ServiceName {
    name("db")
}

fn wanted(wanted: bool) -> Command {
    Command::SetServiceWanted { service: db(), wanted }
}

fn revoke(cluster: &mut Cluster, slot: &SlotId) -> Placement {
    let generation = cluster.current(slot).generation;
    assert!(cluster.plan(vec![(slot.clone(), ActionKind::Revoke { generation, target: None })]).is_empty());
    cluster.current(slot)
}

#[test]
fn only_a_removed_service_is_deleted_when_its_last_instance_stops() {
    let mut cluster = Cluster::new(1);
    cluster.put(spec("db", Mode::Exclusive));
    let (id, node) = (slot("db", 0), cluster.nodes[0]);
    for remove in [false, true] {
        cluster.must(wanted(true));
        failed(&mut cluster);
        cluster.place(&id, node);
        cluster.must(if remove { Command::RemoveService { service: db() } } else { wanted(false) });
        let placement = revoke(&mut cluster, &id);
        assert!(cluster.state.services.contains_key(&db()));
        let events = cluster.events_of(Command::Stopped(stopped(&id, &placement, StopCause::Revoked)));
        assert_eq!(events[0], "InstanceStopped n1 db db/0: instance db/0 stopped on n1");
        assert_eq!(
            events.get(1).map(String::as_str),
            remove.then_some("ServiceRemoved - db -: service db was removed")
        );
        assert_eq!(cluster.state.services.contains_key(&db()), !remove);
        assert!(!cluster.state.slots.contains_key(&id), "of a slot that nobody wants nothing is remembered");
    }
}

/// Otherwise the service would remain forever, and could be neither applied nor removed again.
#[test]
fn a_removed_service_is_deleted_when_its_last_instance_is_lost() {
    for (mode, comes_back) in [
        (Mode::Exclusive, false),
        (Mode::Replicated { count: 1 }, true),
        (Mode::Replicated { count: 1 }, false),
    ] {
        let mut cluster = Cluster::new(1);
        cluster.put(spec("db", mode));
        let (id, node) = (slot("db", 0), cluster.nodes[0]);
        cluster.place(&id, node);
        cluster.must(Command::RemoveService { service: db() });
        revoke(&mut cluster, &id);
        cluster.lose(node);
        if comes_back {
            cluster.open(node, Vec::new());
        } else if mode != Mode::Exclusive {
            let generation = cluster.current(&id).generation;
            assert!(cluster.plan(vec![(id, ActionKind::Abandon { generation })]).is_empty());
        }
        assert!(!cluster.state.services.contains_key(&db()), "{mode:?}, {comes_back}");
    }
}

#[test]
fn start_stop_and_clear_failures_are_idempotent() {
    let mut cluster = Cluster::new(1);
    cluster.put(spec("db", Mode::Exclusive));
    assert!(!cluster.changes(wanted(true)));
    assert_eq!(cluster.events_of(wanted(false)), ["ServiceStopped - db -: service db is being stopped"]);
    assert!(!cluster.changes(wanted(false)));
    assert_eq!(cluster.events_of(wanted(true)), ["ServiceStarted - db -: service db is being started"]);
    assert!(!cluster.changes(Command::ClearFailures { service: db() }));
}

/// A slot without a placement that still remembers a failure.
fn failed(cluster: &mut Cluster) -> SlotId {
    let id = slot("db", 0);
    let placement = cluster.place(&id, cluster.nodes[0]);
    let why = StopCause::Failed { message: "exit status 1".to_owned(), restarts: 0 };
    cluster.must(Command::Stopped(stopped(&id, &placement, why)));
    assert_eq!(cluster.state.slots[&id].failures.len(), 1);
    id
}

#[test]
fn failures_are_cleared_on_request_or_when_the_service_stops() {
    let mut cluster = Cluster::new(1);
    cluster.put(spec("db", Mode::Exclusive));
    let id = failed(&mut cluster);
    assert!(cluster.changes(Command::ClearFailures { service: db() }));
    assert!(cluster.state.slots[&id].failures.is_empty());
    assert!(cluster.state.slots[&id].vacant_since.is_some(), "since when it waits is still known");

    failed(&mut cluster);
    cluster.must(wanted(false));
    assert!(!cluster.state.slots.contains_key(&id));
    cluster.must(wanted(true));
    failed(&mut cluster);
    let events = cluster.events_of(Command::RemoveService { service: db() });
    assert_eq!(events.len(), 2, "it is gone at once: {events:?}");
}

#[test]
fn a_replicated_service_is_scaled_up_to_the_limit() {
    let mut cluster = Cluster::new(1);
    cluster.put(spec("db", Mode::Replicated { count: 2 }));
    let scale = |count| Command::ScaleService { service: db(), count };
    assert!(!cluster.changes(scale(2)));
    assert_eq!(cluster.events_of(scale(MAX_COUNT)).len(), 1);
    assert_eq!(cluster.state.services[&db()].spec.mode, Mode::Replicated { count: MAX_COUNT });
    let limit = Refusal::Limit { resource: "instances of a service", limit: MAX_COUNT as usize };
    assert_eq!(cluster.refuses(scale(MAX_COUNT + 1)), limit);
    cluster.must(scale(1));
}

#[test]
fn annotation_limits_are_enforced() {
    let mut cluster = Cluster::new(1);
    cluster.put(spec("db", Mode::Exclusive));
    let note = |key: &str, value: Option<String>| Command::AnnotateService {
        service: db(),
        key: key.to_owned(),
        value,
    };
    let over = |refusal| matches!(refusal, Refusal::AnnotationLimit { .. });
    assert!(over(cluster.refuses(note("", Some("x".to_owned())))));
    let largest = "x".repeat(MAX_ANNOTATION_BYTES - 3);
    cluster.must(note("key", Some(largest.clone())));
    assert!(over(cluster.refuses(note("key4", Some(largest)))));
    for number in 1..MAX_ANNOTATIONS {
        cluster.must(note(&number.to_string(), Some(String::new())));
    }
    assert!(over(cluster.refuses(note("one more", Some(String::new())))));
    cluster.must(note("key", Some("another value".to_owned())));
    assert!(!cluster.changes(note("one more", None)), "it was not there");
    assert!(cluster.changes(note("key", None)));
    cluster.must(note("one more", Some(String::new())));
    assert_eq!(cluster.state.services[&db()].annotations.len(), MAX_ANNOTATIONS);
}
