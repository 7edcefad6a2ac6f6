use muster_backup::Kit;
use muster_commands::ssh::Destination;
use muster_core::repository::{Location, Redacted};
use serde_json::json;

use super::*;
use crate::setup::facts::Facts;
use crate::setup::rebuild::Saved;

/// A new Debian host `hN`. The lines of `first` take precedence.
fn host(n: u8, first: &str) -> Host {
    let text = format!(
        "{first}\nuid=0\nreached=203.0.113.{n}\nfamily=debian \nhostname=h{n}.example.org\nkernel=6.1.0-9-amd64\nlibc=2.36\n\
         systemd=252\narchitecture=amd64\nprogram=ip\nmodule=wireguard\naddress=eth1 10.0.0.{n}/24\nroute=default\n\
         route=10.0.0.0/24\navailable=wireguard-tools 1.0\navailable=postgresql 15+248\n"
    );
    let destination = Destination::parse(&format!("h{n}")).unwrap();
    Host { destination, facts: Facts::parse(&text), resolved: None, is_leaving: false }
}

/// A running member of the cluster of `nodes`, whose addresses start with `network`.
fn member(n: u8, network: &str, nodes: &[u8]) -> Host {
    let node = |n: &u8| json!({ "name": format!("h{n}"), "addresses": [format!("{network}.{n}:7420")], "state": "alive" });
    let nodes: Vec<_> = nodes.iter().map(node).collect();
    let status = json!({ "cluster": { "name": "prod", "quorum": { "voters": 1 } }, "nodes": nodes });
    let identity = json!({ "cluster_id": "1", "node_name": format!("h{n}") });
    host(n, &format!("identity={identity}\nstatus={status}\nprogram=muster\nenabled=muster.service"))
}

/// The members of a cluster whose tunnels are as `setup` has left them.
fn tunnelled(nodes: &[u8]) -> Vec<Host> {
    let mut hosts: Vec<Host> = nodes.iter().map(|n| host(*n, &format!("key=K{n}="))).collect();
    let peers = tunnel::lay_out(&hosts, None, None).unwrap();
    let texts: Vec<String> =
        peers.iter().map(|it| tunnel::configuration(it, &peers, &hosts).unwrap()).collect();
    for ((host, n), text) in hosts.iter_mut().zip(nodes).zip(texts) {
        *host = member(*n, "10.74.20", nodes);
        let lines: Vec<String> = text.lines().map(|line| format!("tunnel={line}")).collect();
        let unit = "wg-quick@wg-muster.service";
        let rest = format!("key=K{n}=\ninstalled=wireguard-tools 1.0\nactive={unit}\nenabled={unit}");
        host.facts.extend(Facts::parse(&format!("{}\n{rest}", lines.join("\n"))));
    }
    hosts
}

fn request(programs: &[&str], wireguard: bool) -> Request {
    let programs = programs.iter().map(|name| Program::parse(name).unwrap()).collect();
    Request {
        packages: vec![("amd64".into(), "m.deb".into())],
        programs,
        wireguard,
        network: None,
        rebuild: None,
    }
}

#[track_caller]
fn steps(request: &Request, hosts: &[Host]) -> Vec<String> {
    let plan = plan(request, hosts);
    assert!(plan.obstacles.is_empty(), "{:#?}", plan.obstacles);
    plan.steps.iter().map(|(index, action)| action.describe(&hosts[*index])).collect()
}

#[track_caller]
fn assert_obstacles(request: &Request, hosts: &[Host], starts: &[&str]) {
    let found = plan(request, hosts).obstacles;
    assert_eq!(found.len(), starts.len(), "{found:#?}");
    for start in starts {
        assert!(found.iter().any(|obstacle| obstacle.starts_with(start)), "{start}: {found:#?}");
    }
}

#[test]
fn only_the_missing_steps_are_planned() {
    let prepared = "program=muster\ninstalled=postgresql 15+248\nmasked=postgresql.service";
    assert_eq!(
        steps(
            &request(&["postgresql"], false),
            &[host(1, "program=muster\nunpacked=muster 1"), host(2, prepared)]
        ),
        [
            "h1: install m.deb",
            "h1: install postgresql (version 15)",
            "h1: create the cluster as node h1 at 10.0.0.1",
            "h2: join as node h2 at 10.0.0.2"
        ]
    );
    let (request, first) = (request(&[], false), member(1, "10.0.0", &[1, 2]));
    assert_eq!(steps(&request, &[host(3, prepared), first.clone()]), ["h3: join as node h3 at 10.0.0.3"]);
    assert!(steps(&request, &[first, member(2, "10.0.0", &[1, 2])]).is_empty());
    let stopped = host(1, r#"identity={"cluster_id":"1","node_name":"h1"}"#);
    assert_eq!(steps(&request, &[stopped, host(2, "")]), ["h1: start Muster"]);
}

#[test]
fn all_obstacles_are_reported_together() {
    let hosts = [
        host(1, "libc=2.31\nport=tcp 7420\nactive=postgresql@15-main.service"),
        host(2, "hostname=h1\narchitecture=arm64\navailable=postgresql 17+278\nfree_kib=5"),
    ];
    assert_obstacles(
        &request(&["postgresql", "postgresql-9"], false),
        &hosts,
        &[
            "h1: it has glibc 2.31",
            "h1: port 7420 is in use",
            "h1: postgresql@15-main.service is running",
            "h1: apt finds no package postgresql-9",
            "h2: apt finds no package postgresql-9",
            "h2: h1 is also named h1",
            "h2: it lacks Muster; add --package with the .deb for arm64",
            "h2: /var/lib has less than",
            "the hosts would get the PostgreSQL versions 15 and 17",
        ],
    );
    let other = Host { facts: Facts::parse("system=Fedora 44\nfamily=fedora\nhostname=h1"), ..host(1, "") };
    let starts = [
        "h1: sudo is",
        "h1: it runs Fedora 44",
        "h1: systemd is not",
        "h1: the program ip",
        "h1: it has no private",
    ];
    assert_obstacles(&request(&[], false), &[other], &starts);
}

#[test]
fn no_second_cluster_is_created_beside_an_existing_one() {
    let request = request(&[], false);
    let silent =
        |id: &str| host(1, &format!("identity={}\nenabled=muster.service", json!({ "cluster_id": id })));
    assert_obstacles(&request, &[silent("1"), host(2, "")], &["the cluster does not respond"]);
    assert_obstacles(&request, &[silent("2"), member(2, "10.0.0", &[2])], &["the hosts belong to different"]);
    let reinstalled = [member(1, "10.1.0", &[1, 2]), host(2, "")];
    assert_obstacles(&request, &reinstalled, &["h2: the cluster already has a node h2"]);
}

#[test]
fn a_tunnel_changes_only_with_its_hosts() {
    let (request, mut hosts) = (request(&[], false), tunnelled(&[1, 2, 3]));
    assert!(steps(&request, &hosts).is_empty());
    assert!(steps(&request, &hosts.iter().rev().cloned().collect::<Vec<_>>()).is_empty());
    assert_obstacles(&request, &hosts[..2], &["node h3 is missing"]);
    let configure = |n: u8| format!("h{n}: configure the tunnel with the address 10.74.20.{n}/24");

    let added = steps(&request, &[hosts.clone(), vec![host(4, "program=muster")]].concat());
    assert_eq!(added[..2], ["h4: install wireguard-tools", "h4: create a WireGuard key"]);
    assert_eq!(added[2..6], [1, 2, 3, 4].map(configure));
    assert_eq!(added[6..], ["h4: join as node h4 at 10.74.20.4"]);

    hosts[2].is_leaving = true;
    let removed = steps(&request, &hosts);
    assert_eq!(removed[..2], ["h3: leave the cluster", "h3: remove the tunnel and its key"]);
    assert_eq!(removed[2..], [1, 2].map(configure));
}

#[test]
fn a_tunnel_displaces_no_other_network() {
    let request = request(&[], true);
    let hosts = [host(1, "route=10.0.0.0/8"), host(2, "port=udp 51820")];
    assert_obstacles(&request, &hosts, &["h1: its route to 10.0.0.0/8 overlaps", "h2: UDP port 51820"]);
    assert_obstacles(&request, &[member(1, "10.0.0", &[1])], &["the cluster already uses another network"]);
}

#[test]
fn a_host_behind_its_own_nat_is_reached_at_its_public_address() {
    let behind = |n: u8, public: &str| Host {
        resolved: public.parse().ok(),
        ..host(n, &format!("reached=10.0.0.{n}"))
    };
    let hosts =
        [behind(1, "198.51.100.1"), behind(2, "198.51.100.2"), behind(3, "198.51.100.2"), host(4, "")];
    let peers = tunnel::lay_out(&hosts, None, None).unwrap();
    let endpoints: Vec<String> = peers.iter().map(|peer| peer.endpoint.to_string()).collect();
    assert_eq!(endpoints, ["198.51.100.1", "10.0.0.2", "10.0.0.3", "203.0.113.4"]);
}

fn rebuild(is_copy: bool) -> Request {
    let location = Location { url: "/mnt/backups".into(), ..Location::default() };
    let kit = Kit::generate(&"1".repeat(32), location, Redacted::default(), Redacted::default()).unwrap();
    let saved = Saved::from_facts(&Facts::parse(r#"saved={"hosts": ["h2", "h3"]}"#));
    Request { rebuild: Some(Rebuild { kit, is_copy, saved }), ..request(&[], false) }
}

/// The host `h1`, on which the cluster of the lost nodes `h2` and `h3` was recovered.
fn recovered(state: &str, old_status: &str) -> Host {
    let node = |n: u8| json!({ "name": format!("h{n}"), "addresses": [format!("10.0.0.{n}:7420")], "state": "lost" });
    let status = json!({ "cluster": { "quorum": { "voters": 1 } }, "nodes": [node(1), node(2), node(3)] });
    let old = ["h1", "h2", "h3"].map(|name| json!({ "name": name, "status": old_status }));
    let recovery =
        json!({ "state": state, "source": rebuild(false).rebuild.unwrap().kit.source(), "hosts": old });
    let mut facts = Facts::parse(&format!("status={status}\nrecovery={recovery}"));
    facts.extend(member(1, "10.0.0", &[]).facts);
    Host { facts, ..host(1, "") }
}

#[test]
fn a_rebuild_continues_and_removes_only_nodes_that_its_recovery_has_confirmed_off() {
    let new = |n| host(n, "program=muster");
    let all = [
        "h1: restore the cluster as node h1 at 10.0.0.1",
        "h1: remove the old node h3",
        "h2: join as node h2 at 10.0.0.2",
        "h1: finish the recovery",
    ];
    assert_eq!(steps(&rebuild(false), &[new(1), new(2)]), all);
    assert_eq!(steps(&rebuild(true), &[new(1), new(2)]), [all[0], all[2]]);
    assert_eq!(steps(&rebuild(false), &[new(2), recovered("held", "confirmed-off")]), all[1..]);
    assert_eq!(steps(&rebuild(false), &[recovered("held", "unknown")]), all[3..]);
    assert!(steps(&rebuild(false), &[recovered("finished", "confirmed-off")]).is_empty());
    assert!(steps(&request(&[], false), &[recovered("held", "confirmed-off")]).is_empty());
    assert_obstacles(&rebuild(false), &[member(1, "10.0.0", &[1])], &["the hosts belong to cluster"]);
    assert_obstacles(&rebuild(false), &[recovered("copy", "")], &["the hosts belong to cluster"]);
    assert_obstacles(&rebuild(true), &[recovered("held", "")], &["the hosts belong to cluster"]);
}
