//! The `claim` driver and unannounced virtual IPs in service files, and the event of a repair.

use muster_core::command::{ClaimRepair, Command};
use muster_core::event::EventKind;
use muster_core::id::NodeId;
use muster_core::spec::file::ServiceFile;
use muster_core::spec::{ServiceSpec, lint};

use super::late::current;
use super::world::{World, slot};

const OWN: &str = "claim = { provider = '/opt/provider' }";

/// Reads a service with these keys, and one task with those.
fn read(service: &str, task: &str) -> Result<ServiceSpec, String> {
    let text = format!("[[service]]\nname = 'web'\n{service}\n[[service.task]]\nname = 't'\n{task}");
    let file: ServiceFile = toml::from_str(&text).map_err(|error| error.to_string())?;
    let spec = Vec::<ServiceSpec>::try_from(file).map_err(|error| error.to_string())?.remove(0);
    lint::errors(&spec).map_err(|error| error.to_string())?;
    Ok(spec)
}

#[test]
fn mistakes_are_rejected_with_their_key() {
    let dns =
        "provider = 'nsupdate', env = { DNS_SERVER = 'a', DNS_NAME = 'b', TSIG_KEY = { secret = 'c' } }";
    let unannounced = |key: &str| format!("vip = {{ address = '192.0.2.1', announce = false, {key} }}");
    for (task, expected) in [
        ("claim = {}".to_owned(), "claim.provider: is missing"),
        ("claim = { provider = 'bin/own' }".to_owned(), "'bin/own' is not a provider"),
        ("claim = { provider = 'hetzner' }".to_owned(), "claim.env.FLOATING_IP: is missing"),
        (format!("claim = {{ {dns} }}"), "claim.hosts: is missing"),
        (
            format!("claim = {{ {dns}, hosts = {{ n1 = \"a\\nsend\" }} }}"),
            "claim.hosts.n1: is not a valid ID",
        ),
        (
            "claim = { provider = '/p', env = { HOST_ID = 'a' }, hosts = { n1 = 'b' } }".to_owned(),
            "also set by hosts",
        ),
        ("claim = { provider = '/p', start_wait = '5m' }".to_owned(), "claim.start_wait: is out of range"),
        (format!("{OWN}\nrestart = 'never'"), "watches the address continuously"),
        (format!("{OWN}\nhealth = {{ notify = true }}"), "has no health check"),
        (unannounced("interface = 'eth0'"), "vip.interface: has no effect with announce = false"),
        (unannounced("prefix_length = 24"), "vip.prefix_length: has no effect"),
        (unannounced("gateway = '192.0.2.2'"), "vip.gateway: has no effect"),
        (unannounced("conflict_check = true"), "vip.conflict_check: has no effect"),
    ] {
        let error = read("", &task).expect_err(&task);
        assert!(error.contains(expected), "{task}: {error}");
    }
    assert!(
        read("mode = 'replicated'\ncount = 2", OWN).unwrap_err().contains("requires an exclusive service")
    );
}

#[test]
fn claims_and_unannounced_vips_always_need_their_feature_level() {
    for driver in [OWN, "vip = { address = '192.0.2.1', announce = false }"] {
        read("", driver).unwrap();
    }
}

#[test]
fn hosts_need_the_programs_of_the_provider() {
    let needs =
        |task: &str| -> Vec<String> { read("", task).unwrap().needs().map(|it| it.to_string()).collect() };
    assert_eq!(needs(OWN), ["has no /opt/provider"]);
    assert_eq!(needs("claim = { provider = 'aws-eip', env = { ALLOCATION_ID = 'a' } }"), ["has no aws"]);
    assert!(
        needs("claim = { provider = 'aws-eip', env = { ALLOCATION_ID = 'a', PATH = '/snap/bin' } }")
            .is_empty()
    );
}

#[test]
fn only_the_instances_node_can_record_a_repair() {
    let mut world = World::new(2, 1);
    let spec = read("", "exec = { command = ['/bin/a'] }").unwrap();
    let task = spec.tasks[0].name.clone();
    world.put(spec).reply.unwrap();
    world.come_to_rest();
    let placement = current(&world, &slot("web", 0));
    let repair =
        ClaimRepair { node: placement.node, slot: slot("web", 0), generation: placement.generation, task };
    let foreign = ClaimRepair { node: NodeId(999), ..repair.clone() };
    assert!(world.apply(Command::ClaimRepaired(foreign)).reply.is_err());
    let events = world.must(Command::ClaimRepaired(repair)).events;
    assert_eq!(events.iter().map(|event| event.kind).collect::<Vec<_>>(), [EventKind::ClaimRepaired]);
}
