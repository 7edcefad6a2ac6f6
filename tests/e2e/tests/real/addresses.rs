//! Hosts change their addresses, one at a time and all at once. Loopback addresses are rejected.

use std::path::Path;

use libtest_mimic::Trial;
use muster_harness::relay::{Impairments, Relay};
use muster_harness::{Cluster, HarnessError, stamps, tool, wait};
use muster_proto::v1;
use muster_test_support::PATIENCE;

use crate::expect::check_output;
use crate::stage::{Stage, TestResult};

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.own("addresses::hosts_are_found_after_an_address_change", 3, moving),
        stage.own("addresses::loopback_address_is_rejected_and_corrected", 3, loopback),
        stage.own("addresses::a_failed_redundant_link_is_reported", 3, redundant_links),
        stage.own("addresses::a_slow_witness_is_reported", 3, slow_witness),
    ]
}

fn moving(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let muster = cluster.binaries().muster.clone();
    let file = stamps::service(&muster, cluster.stamps().directory(), "moved", "stop_timeout = \"2s\"");
    cluster.api().apply(&file)?;
    cluster.stamps().running("moved", PATIENCE)?;
    let leader = cluster.api().leader()?;
    // Hosts report their addresses for replication only while a volume or an import exists.
    cluster.ctl(&["volume", "import", "git/data", "--node", &leader, "--from", "/srv"]).succeeds()?;
    for (name, address) in cluster.others(&[&leader]).iter().zip(["10.77.0.101", "10.77.0.102"]) {
        // A new leader would open new connections anyway, so the term must not change.
        let term = raft(cluster)?.term;
        cluster.host(name)?.stop_agent()?;
        cluster.readdress(name, address)?;
        cluster.host(name)?.start()?;
        follows(cluster, name)?;
        cluster.wait_until_healthy()?;
        cluster.ctl(&["volume", "list"]).eventually_prints(&[address])?;
        cluster.ctl(&["move", "moved", "--to", name]).succeeds()?;
        if raft(cluster)?.term != term {
            return Err(HarnessError::broken(format!("{name} was found by an election only")));
        }
    }
    all_at_once(cluster)?;
    cluster.stamps().running("moved", PATIENCE)?;
    cluster.stamps().check_no_overlap("moved")
}

/// All addresses change, so the hosts can find each other only through the configured peers.
fn all_at_once(cluster: &mut Cluster) -> TestResult {
    let names = cluster.others(&[]);
    for name in &names {
        cluster.host(name)?.stop_agent()?;
    }
    let new = ["10.77.0.201", "10.77.0.202", "10.77.0.203"];
    let peers = format!("[node]\npeers = [\"{}\"]", new.join("\", \""));
    for (name, address) in names.iter().zip(new) {
        cluster.readdress(name, address)?;
        cluster.host(name)?.reconfigure("[node]", &peers)?;
        cluster.host(name)?.start()?;
    }
    cluster.wait_until_healthy()
}

fn raft(cluster: &Cluster) -> Result<v1::RaftView, HarnessError> {
    let request = v1::GetRaftRequest { stale: false };
    cluster
        .api()
        .ask_until_answered("raft status", move |mut agent| async move { agent.get_raft(request).await })
}

fn follows(cluster: &Cluster, name: &str) -> TestResult {
    cluster.api().until(PATIENCE, &format!("{name} to follow the log"), |_| {
        let raft = raft(cluster).map_err(|error| error.to_string())?;
        let member = raft.members.iter().find(|member| member.name == name);
        let matched = member.and_then(|member| member.matched_index);
        if matched == Some(raft.last_log_index) { Ok(()) } else { Err(format!("{matched:?} of {raft:?}")) }
    })
}

fn loopback(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let (token, first) = (cluster.token().to_owned(), cluster.hosts()[0].endpoint());
    let outsider = cluster.outsider()?;
    let host = cluster.outside(&outsider)?;
    let (own, here) = (host.endpoint(), "127.0.0.1:7420");
    host.reconfigure(&own, here)?;
    let refused = host.muster("join", &["--token", &token, &first])?;
    check_output(
        &refused,
        78,
        &["agent.toml:", "reachable only from this host", &format!("listen = [\"{own}\"]")],
    )?;

    // A member that is started with a loopback address keeps advertising its old one. It rejoins once that is corrected.
    let leader = cluster.api().leader()?;
    let lost = cluster.others(&[&leader]).swap_remove(0);
    let own = cluster.host(&lost)?.endpoint();
    let restart_at = |cluster: &mut Cluster, from: &str, to: &str| {
        let host = cluster.host(&lost)?;
        host.stop_agent()?;
        host.reconfigure(from, to)?;
        host.start()
    };
    restart_at(cluster, &own, here)?;
    unreachable(cluster, &lost)?;
    restart_at(cluster, here, &own)?;
    follows(cluster, &lost)?;
    cluster.wait_until_healthy()?;

    // It can also leave the cluster in that state.
    restart_at(cluster, &own, here)?;
    unreachable(cluster, &lost)?;
    let left = cluster.host(&lost)?.muster("leave", &["--timeout", "40"])?;
    check_output(&left, 0, &[&format!("node {lost} has left")])
}

/// Waits until the agent is running, but the others consider it down.
fn unreachable(cluster: &mut Cluster, name: &str) -> TestResult {
    let host = cluster.host(name)?;
    wait::until_with_backoff(PATIENCE, &format!("the agent of {name} to answer on its host"), || {
        host.get("/livez").map(|_| ())
    })?;
    cluster.api().until(PATIENCE, &format!("{name} to be missed"), |status| {
        let node = status.nodes.iter().find(|node| node.name == name);
        match node {
            Some(node) if node.state == "alive" && node.agent == "down" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

/// Every host has a second address. Heartbeats to each address of another voter are dropped in turn.
fn redundant_links(cluster: &mut Cluster) -> TestResult {
    let second = |address: &str| address.replace("10.77.", "10.78.");
    for host in cluster.hosts() {
        tool::ip(&format!("-n {} addr add {}/24 dev eth0", host.namespace(), second(host.address())))?;
        let endpoint = host.endpoint();
        host.reconfigure(&format!("{endpoint:?}"), &format!("{endpoint:?}, {:?}", second(&endpoint)))?;
    }
    cluster.form()?;
    let muster = cluster.binaries().muster.clone();
    cluster.api().apply(&stamps::service(&muster, cluster.stamps().directory(), "linked", ""))?;
    let run = cluster.stamps().running("linked", PATIENCE)?;
    let namespace = cluster.host(&run.node)?.namespace().to_owned();
    let voter = cluster.others(&[&run.node]).swap_remove(0);
    let first = cluster.host(&voter)?.address().to_owned();
    links_are_down(cluster, &run.node, &[])?;
    let port = muster_harness::host::PORT.to_string();
    let addresses = [second(&first), first];
    for address in addresses.iter().take(if muster_test_support::length::is_long() { 2 } else { 1 }) {
        let rule = ["-w", "-A", "OUTPUT", "-p", "udp", "-d", address, "--dport", &port, "-j", "DROP"];
        tool::run_inside(&namespace, Path::new("iptables"), &rule)?.success()?;
        let endpoint = format!("{address}:{port}");
        links_are_down(cluster, &run.node, &[&endpoint])?;
        cluster.ctl(&["status"]).prints(&[&format!("voter {voter} at {endpoint}"), "check the cable"])?;
        cluster.network().heal(&run.node)?;
        links_are_down(cluster, &run.node, &[])?;
    }
    cluster.uninterrupted("linked", &run)
}

/// Waits until exactly these of the node's four links are down, each with a problem, and the others are up.
fn links_are_down(cluster: &Cluster, name: &str, expected: &[&str]) -> TestResult {
    cluster.api().until(PATIENCE, &format!("the links {expected:?} of {name} to be down"), |status| {
        let links = status.nodes.iter().find(|node| node.name == name).map_or(&[][..], |node| &node.links);
        let with = |state: &'static str| links.iter().filter(move |link| link.state == state);
        let problems = status.problems.iter().filter(|problem| problem.kind == "link_down").count();
        let is_expected = with("down").map(|link| link.address.as_str()).eq(expected.iter().copied())
            && (with("up").count(), problems) == (4 - expected.len(), expected.len());
        if is_expected { Ok(()) } else { Err(format!("{links:?}, {:?}", status.problems)) }
    })
}

/// A round trip of 80 ms exceeds the 75 ms that the default profile allows.
fn slow_witness(cluster: &mut Cluster) -> TestResult {
    if let Some(skip_reason) = Relay::skip_reason() {
        return muster_test_support::skip(&skip_reason).map_err(HarnessError::broken);
    }
    let impairments = Impairments { delay_ms: 40, jitter_ms: 0, in_order: true, doubled_percent: 0, seed: 0 };
    cluster.host("n3")?.configure("witness")?;
    cluster.form()?;
    let relay = Relay::insert(cluster.network(), "n3", impairments)?;
    let words = ["from n1 to witness n3", "from n2 to witness n3", "above 75 ms", "timing.profile=sites"];
    cluster.ctl(&["status"]).eventually_prints(&words)?;
    cluster.ctl(&["cluster", "set", "timing.profile=sites"]).succeeds()?;
    cluster.ctl(&["status"]).eventually_prints(&["so that they use the new timing"])?;
    for name in ["n1", "n2", "n3"] {
        cluster.host(name)?.stop_agent()?;
        cluster.host(name)?.start()?;
        cluster.wait_until_healthy()?;
    }
    cluster.api().until(PATIENCE, "the recommended profile to clear the problem", |status| {
        status
            .problems
            .iter()
            .find(|problem| problem.kind == "witness_slow")
            .map_or(Ok(()), |p| Err(p.message.clone()))
    })?;
    relay.remove()
}
