//! The virtual IPs of sites, and the probes of the ingress nodes that can hold them.

use std::sync::Arc;

use muster_core::command::Command;
use muster_core::id::NodeId;
use muster_core::probe::{Outcome, Probe, kind};
use muster_core::problem::HostReport;
use muster_core::spec::route::CertificateSource;
use muster_core::spec::{Driver, Mode, ServiceSpec, VipSpec};

use super::ingress::{configure, routed};
use super::world::{World, slot, spec};

fn address(service: &str, last_byte: u8, require: &[&str]) -> ServiceSpec {
    let mut spec = spec(service, Mode::Exclusive);
    spec.tasks[0].driver = Driver::Vip(VipSpec::new([192, 0, 2, last_byte].into()));
    spec.placement.require = require.iter().map(|text| text.parse().unwrap()).collect();
    spec
}

#[test]
fn one_of_several_addresses_belongs_to_a_site_only_if_it_requires_the_ingress_nodes() {
    let mut world = World::new(3, 3);
    let mut sites_with = |spec: ServiceSpec| {
        world.must(configure("ingress.require", "node != n3"));
        world.put(spec).reply.unwrap();
        let sites = world.state.services.values().filter(|it| world.state.is_site_address(&it.spec));
        sites.map(|it| it.spec.name.to_string()).collect::<Vec<_>>()
    };
    assert!(sites_with(address("entry", 1, &[])).is_empty(), "there is no route");
    assert_eq!(sites_with(routed("web", 8080, "/", CertificateSource::None)), ["entry"]);
    assert_eq!(sites_with(address("mail", 2, &["node == n3"])), ["entry"]);
    assert!(sites_with(address("mail", 2, &[])).is_empty());
    assert_eq!(sites_with(address("entry", 1, &["node != n3"])), ["entry"]);
}

#[test]
fn the_address_of_a_site_leaves_a_node_that_is_no_ingress_node() {
    let mut world = World::new(3, 3);
    world.put(routed("web", 8080, "/", CertificateSource::None)).reply.unwrap();
    world.put(address("entry", 1, &[])).reply.unwrap();
    for node in world.state.nodes.keys().copied().collect::<Vec<_>>() {
        let (session, looked) = (world.state.nodes[&node].session.unwrap(), world.state.revision);
        world.must(Command::NotePaths { node, session, missing: Default::default(), looked });
    }
    let settled_node = |world: &mut World| {
        world.come_to_rest();
        world.state.slots[&slot("entry", 0)].current().unwrap().node
    };
    let first = settled_node(&mut world);
    let edge = world.state.nodes.keys().copied().find(|node| *node != first).unwrap();
    let topology = world.state.topology;
    world.must(configure("ingress.require", &format!("node == n{}", edge.0)));
    assert!(world.state.topology > topology);
    assert_eq!(settled_node(&mut world), first, "no ingress is known to work");
    let probes = [(Probe::of_host(kind::INGRESS), Outcome::Passed)].into();
    world.must(Command::ReportHost {
        node: edge,
        report: Arc::new(HostReport { probes, ..HostReport::default() }),
    });
    assert_eq!(settled_node(&mut world), edge);
}

#[test]
fn a_port_is_closed_if_a_neighbour_fails_to_reach_it_and_none_succeeds() {
    let mut world = World::new(3, 3);
    let ids: Vec<NodeId> = world.state.nodes.keys().copied().collect();
    let [one, two, three] = ids[..] else { panic!("{ids:?}") };
    world.put(routed("web", 8080, "/", CertificateSource::None)).reply.unwrap();
    assert!(world.state.ingress_neighbours(one).is_empty(), "no address can fail over");
    let entry = address("entry", 1, &[]);
    world.put(entry.clone()).reply.unwrap();
    let neighbours: Vec<NodeId> = world.state.ingress_neighbours(one).iter().map(|node| node.id).collect();
    assert_eq!(neighbours, [two, three]);

    let to = |peer: NodeId| Probe::of_host(kind::INGRESS_PORTS[0]).to(peer);
    let report = |world: &mut World, node: NodeId, mut probes: Vec<(Probe, Outcome)>| {
        probes.push((Probe::of_host(kind::INGRESS), Outcome::Passed));
        let report = Arc::new(HostReport { probes: probes.into_iter().collect(), ..HostReport::default() });
        world.must(Command::ReportHost { node, report });
    };
    report(&mut world, two, Vec::new());
    assert!(!world.state.expects_to_reach(one, &to(two)), "the port is closed in both directions");
    report(&mut world, two, vec![(to(one), Outcome::Passed), (to(three), Outcome::Passed)]);
    assert!(world.state.expects_to_reach(one, &to(two)));

    report(&mut world, one, vec![(to(two), Outcome::failed("closed".to_owned()))]);
    assert_eq!([one, two].map(|node| world.state.closed_ingress_port(node)), [None, Some("closed")]);
    assert!(muster_core::scheduler::failed_probe(&world.state, &entry, Some(one), two).is_some());
    assert_eq!(world.state.site_address_fault(two), None, "an address does not leave the node");
    report(&mut world, three, vec![(to(two), Outcome::Passed)]);
    assert_eq!(world.state.closed_ingress_port(two), None);
}
