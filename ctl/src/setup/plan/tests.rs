use muster_backup::Kit;
use muster_commands::ssh::Destination;
use muster_core::repository::{Location, Redacted};
use serde_json::json;

use super::*;
use crate::setup::facts::Facts;
use crate::setup::firewall;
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
    let node = |n: &u8| {
        let addresses = [format!("{network}.{n}:7420")];
        json!({ "name": format!("h{n}"), "addresses": addresses, "state": "alive", "agent": "up", "role": "voter" })
    };
    let nodes: Vec<_> = nodes.iter().map(node).collect();
    let status =
        json!({ "cluster": { "name": "prod", "leader": "h1", "quorum": { "voters": 1 } }, "nodes": nodes });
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
        upgrade: false,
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

    let bare = steps(&request, &[hosts.clone(), vec![host(4, "")]].concat());
    assert_eq!(bare[..6], added[..6]);
    assert_eq!(bare[6], "h4: install m.deb");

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
    Request { rebuild: Some(Rebuild { kit, is_copy, accept_loss: false, saved }), ..request(&[], false) }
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

fn with(mut host: Host, first: &str) -> Host {
    let mut facts = Facts::parse(first);
    facts.extend(host.facts);
    host.facts = facts;
    host
}

#[test]
fn a_further_host_gets_the_programs_of_the_members() {
    let has = "installed=haproxy 2.6.12-1\ninstalled=postgresql-15 15.9\ninstalled=drbd-utils 9\ninstalled=podman 4";
    let offers = "available=haproxy 2.6.12-1\navailable=ca-certificates 1\navailable=postgresql-15 15.9\navailable=drbd-utils 9";
    let hosts = [
        with(member(1, "10.0.0", &[1, 2]), has),
        member(2, "10.0.0", &[1, 2]),
        with(host(3, offers), "program=muster"),
    ];
    let join = "h3: join as node h3 at 10.0.0.3";
    assert_eq!(
        steps(&request(&[], false), &hosts),
        ["h3: install haproxy", "h3: install postgresql-15", join]
    );
    let warnings = plan(&request(&[], false), &hosts).warnings;
    assert!(
        matches!(&warnings[..], [only] if only.starts_with("h3: it does not get drbd-utils")),
        "{warnings:?}"
    );
    assert!(!steps(&request(&["postgresql"], false), &hosts).concat().contains("postgresql-15"));
}

#[test]
fn an_old_haproxy_is_refused_unless_it_is_in_use() {
    let request = request(&["haproxy"], false);
    let offered =
        |version: &str| host(1, &format!("available=haproxy {version}\navailable=ca-certificates 1"));
    assert_obstacles(
        &request,
        &[offered("2.4.24-0ubuntu0.22.04.1")],
        &["h1: its package haproxy has version 2.4.24"],
    );
    for version in ["2.6.12-1+deb12u1", "2.10.0-1", "1:3.0.11-1"] {
        assert_obstacles(&request, &[offered(version)], &[]);
    }
    let in_use = "installed=haproxy 2.4.24-1\ninstalled=ca-certificates 1\nmasked=haproxy.service";
    let plan = plan(&request, &[with(member(1, "10.0.0", &[1]), in_use)]);
    assert_eq!((plan.obstacles.len(), plan.warnings.len()), (0, 1));
}

#[test]
fn the_host_with_the_firewall_is_named() {
    let hosts = [1, 2, 3].map(|n| host(n, ""));
    let plan = plan(&request(&[], false), &hosts);
    let found = |missed: &[(u8, u8)]| {
        let address = |n| Ipv4Addr::new(10, 0, 0, n);
        let missed: Vec<_> = missed.iter().map(|(from, to)| (address(*from), address(*to))).collect();
        firewall::obstacles(&hosts, &plan, &missed).iter().map(|it| it[..12].to_owned()).collect::<Vec<_>>()
    };
    assert!(found(&[]).is_empty());
    assert_eq!(found(&[(1, 3), (2, 3)]), ["h3: no other"]);
    assert_eq!(found(&[(1, 3), (2, 3), (3, 1), (3, 2)]), ["h3: no other"]);
    assert_eq!(found(&[(1, 3)]), ["h1: it canno"]);

    let warning = |status: &str| firewall::ufw_warning(&Facts::parse(status), true, true);
    let partly = warning("ufw=Status: active\nufw=Anywhere on wg-muster  ALLOW IN  Anywhere").unwrap();
    assert!(partly.ends_with("run 'ufw allow in on docker0' there"), "{partly}");
    assert_eq!([warning("ufw=Status: inactive"), warning("")], [None, None]);
}

const UPGRADED: &str = "host_version=0.5.0-1\npackage_order=eq\npackage_files=same";

/// Running members that have 0.4.0, and are offered 0.5.0.
fn outdated(hosts: Vec<Host>) -> Vec<Host> {
    let facts = "package_name=muster\npackage_version=0.5.0-1\nhost_version=0.4.0-1\npackage_order=gt";
    let running = "current=muster.service 7\ncurrent=muster-guard.service 8\nactive=muster.service";
    hosts.into_iter().map(|host| with(host, &format!("{facts}\n{running}"))).collect()
}

#[test]
fn an_upgrade_begins_with_an_unfinished_host_and_ends_with_the_leader() {
    let (plain, mut hosts) = (request(&[], false), outdated(tunnelled(&[1, 2, 3])));
    let request = Request { upgrade: true, ..plain.clone() };
    let step = |n: u8| format!("h{n}: upgrade Muster from 0.4.0-1 to 0.5.0-1");
    assert!(steps(&plain, &hosts).is_empty());
    assert!(plan(&plain, &hosts).warnings.iter().all(|it| it.ends_with("add --upgrade to install it")));
    assert_eq!(steps(&request, &hosts), [2, 3, 1].map(step));
    assert_eq!(steps(&request, &hosts[..2]), [2, 1].map(step));

    hosts[1] = with(hosts[1].clone(), UPGRADED);
    assert_eq!(steps(&request, &hosts), [3, 1].map(step));
    hosts[0] = with(hosts[0].clone(), &format!("{UPGRADED}\nhalf-configured=muster 0.5.0-1"));
    assert_eq!(
        steps(&request, &hosts),
        ["h1: complete the installation of Muster 0.5.0-1".to_owned(), step(3)]
    );
}

#[test]
fn a_downgrade_and_a_skipped_version_are_refused() {
    let request = Request { upgrade: true, ..request(&[], false) };
    let having = |facts: &str| [with(outdated(vec![member(1, "10.0.0", &[1])]).remove(0), facts)];
    for (facts, start) in [
        (
            "host_version=0.6.0-1\npackage_order=lt",
            "h1: it has Muster 0.6.0-1, and the package has the older 0.5.0-1",
        ),
        (
            "host_version=0.5.0-1\npackage_order=eq\nhost_level=18",
            "h1: it has Muster 0.5.0-1, and the package has an older build",
        ),
        ("host_version=0.3.0-1", "h1: it has Muster 0.3.0-1, and the package has 0.5.0-1; only consecutive"),
        ("muster_path=/usr/local/bin/muster", "h1: it has /usr/local/bin/muster"),
        ("architecture=arm64", "h1: no package has its architecture"),
    ] {
        assert_obstacles(&request, &having(facts), &[start]);
    }
    let rebuilt = having("host_version=0.5.0-1\npackage_order=eq\nhost_level=18\npackage_level=18");
    assert_eq!(steps(&request, &rebuilt), ["h1: upgrade Muster 0.5.0-1 to another build of that version"]);
}

#[test]
fn an_upgrade_without_a_spare_voter_needs_a_confirmation() {
    let request = Request { upgrade: true, ..request(&[], false) };
    let is_risky = |nodes: &[u8], named: usize| {
        let hosts = outdated(nodes[..named].iter().map(|n| member(*n, "10.0.0", nodes)).collect());
        let mut plan = plan(&request, &hosts);
        plan.cluster.as_mut().unwrap().1.nodes.last_mut().unwrap().has_agent = false;
        upgrade::quorum_risk(&plan, &hosts).is_some()
    };
    assert_eq!(
        [is_risky(&[1, 2, 3], 2), is_risky(&[1, 2, 3], 3), is_risky(&[1, 2, 3, 4, 5], 4)],
        [true, false, false]
    );
}

#[test]
fn without_a_quorum_only_a_stopped_agent_is_upgraded() {
    let request = Request { upgrade: true, ..request(&[], false) };
    let silent = |n: u8| with(member(n, "10.0.0", &[1, 2]), "status=none");
    let mut hosts = outdated(vec![silent(1), silent(2)]);
    assert_obstacles(&request, &hosts, &["the cluster does not respond"]);
    hosts[1] = with(
        silent(2),
        "package_name=muster\npackage_version=0.5.0-2\nhost_version=0.5.0-1\npackage_order=gt",
    );
    assert_eq!(steps(&request, &hosts), ["h2: upgrade Muster from 0.5.0-1 to 0.5.0-2"]);
}
