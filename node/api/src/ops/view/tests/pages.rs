//! Tests of the pagination of lists in a large cluster.

use prost::Message;

use super::*;
use muster_cluster::peers::MAX_MESSAGE_BYTES;

/// A cluster of the maximum size, in which each node and service is a copy of the first.
fn largest(services: usize) -> Log {
    let mut log = Log::of_three();
    log.declare("service-00000", Mode::Exclusive);
    let state = &mut log.state;
    let node = state.nodes.values().next().unwrap().clone();
    for number in 10..1_007 {
        let (id, name) = (NodeId(number + 1_000), format!("host-{number:04}.cluster.example"));
        let name = NodeName::new(&name).unwrap();
        state.nodes.insert(id, Node { id, name, ..node.clone() });
    }
    let (first, slot) = state.slots.iter().next().map(|(id, slot)| (id.clone(), slot.clone())).unwrap();
    let service = state.services[&first.service].clone();
    for number in 1..services {
        let name = ServiceName::new(&format!("service-{number:05}")).unwrap();
        let spec = ServiceSpec { name: name.clone(), ..ServiceSpec::clone(&service.spec) };
        let service = Service { spec: Arc::new(spec), ..Service::clone(&service) };
        state.services.insert(name.clone(), Arc::new(service));
        state.slots.insert(SlotId { service: name, index: 0 }, slot.clone());
    }
    log
}

#[test]
fn the_answers_of_the_largest_cluster_fit_messages_between_agents() {
    const SERVICES: usize = 10_000;
    let log = largest(SERVICES);
    let live_status = log.live_status();
    let view = View::new(&log.state, &live_status);
    let whole = view.cluster(&Page::default());
    let export = view.declared(&[], &Page::default(), true);
    println!("status {} bytes, services {} bytes", whole.encoded_len(), export.encoded_len());
    assert_eq!((whole.nodes.len(), whole.services.len(), export.services.len()), (1_000, SERVICES, SERVICES));

    let (mut after, mut services, mut nodes) = (String::new(), Vec::new(), 0);
    loop {
        let page = view.cluster(&Page::of(true, &after));
        assert!(page.encoded_len() < MAX_MESSAGE_BYTES, "{} bytes", page.encoded_len());
        services.extend(page.services);
        nodes += page.nodes.len();
        after = page.next;
        if after.is_empty() {
            break;
        }
    }
    assert_eq!((services, nodes), (whole.services, 1_000));

    let mut declared = Vec::new();
    loop {
        let page = view.declared(&[], &Page::of(true, &after), true);
        assert!(page.encoded_len() < MAX_MESSAGE_BYTES, "{} bytes", page.encoded_len());
        declared.extend(page.services);
        after = page.next;
        if after.is_empty() {
            break;
        }
    }
    assert_eq!(declared, export.services);
}

#[test]
fn named_services_come_in_pages_too_and_in_their_order() {
    let mut log = Log::of_three();
    for name in ["a", "b", "c"] {
        log.declare(name, Mode::Exclusive);
    }
    let live_status = log.live_status();
    let view = View::new(&log.state, &live_status);
    let names = ["c", "a", "b"].map(|name| ServiceName::new(name).unwrap());
    let page = |after: &str| {
        let page = view.declared(&names, &Page::small(after, 1), false);
        let listed: Vec<String> = page.services.into_iter().map(|s| s.spec.unwrap().name).collect();
        (listed.join(" "), page.next)
    };
    let expected = [("", "c", "c"), ("c", "a", "a"), ("a", "b", "")];
    for (after, listed, next) in expected {
        assert_eq!(page(after), (listed.to_owned(), next.to_owned()));
    }
}
