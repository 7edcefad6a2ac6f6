//! Hosts get other addresses, one after the other and all at once; what only a host itself can reach is no address.

use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::{Cluster, HarnessError, stamps, wait};
use muster_proto::v1;

use crate::expect::says;
use crate::scene::START_TIMEOUT;
use crate::stage::{Played, Stage};

/// How long a node may take to follow the log again.
const FOLLOWS_TIMEOUT: Duration = Duration::from_secs(10);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.own("addresses::hosts_move_and_are_found", 3, moving),
        stage.own("addresses::loopback_is_refused_mended_and_left", 3, loopback),
    ]
}

fn moving(cluster: &mut Cluster) -> Played {
    cluster.form()?;
    let muster = cluster.binaries().muster.clone();
    let file = stamps::service(&muster, cluster.stamps().directory(), "moved", "stop_timeout = \"2s\"");
    cluster.api().apply(&file)?;
    cluster.stamps().running("moved", START_TIMEOUT)?;
    let leader = cluster.api().leader()?;
    for (name, address) in cluster.others(&[&leader]).iter().zip(["10.77.0.101", "10.77.0.102"]) {
        // Another leader than before would make new connections anyway.
        let term = raft(cluster)?.term;
        cluster.host(name)?.stop_agent()?;
        cluster.readdress(name, address)?;
        cluster.host(name)?.start()?;
        follows(cluster, name)?;
        cluster.whole()?;
        says(&cluster.musterctl(&["move", "moved", "--to", name])?, 0, &[])?;
        if raft(cluster)?.term != term {
            return Err(HarnessError::broken(format!("{name} was found by an election only")));
        }
    }
    all_at_once(cluster)?;
    cluster.stamps().running("moved", START_TIMEOUT)?;
    cluster.stamps().never_two("moved")
}

/// Nobody knows anybody's address any more, but for what the operator tells them.
fn all_at_once(cluster: &mut Cluster) -> Played {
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
    cluster.whole()
}

fn raft(cluster: &Cluster) -> Result<v1::RaftView, HarnessError> {
    let request = v1::GetRaftRequest { stale: false };
    cluster.api().ask("raft status", move |mut agent| async move { agent.get_raft(request).await })
}

fn follows(cluster: &Cluster, name: &str) -> Played {
    cluster.api().until(FOLLOWS_TIMEOUT, &format!("{name} to follow the log"), |_| {
        let raft = raft(cluster).map_err(|error| error.to_string())?;
        let member = raft.members.iter().find(|member| member.name == name);
        let matched = member.and_then(|member| member.matched_index);
        if matched == Some(raft.last_log_index) { Ok(()) } else { Err(format!("{matched:?} of {raft:?}")) }
    })
}

fn loopback(cluster: &mut Cluster) -> Played {
    cluster.form()?;
    let (token, first) = (cluster.token().to_owned(), cluster.hosts()[0].endpoint());
    let outsider = cluster.outsider()?;
    let host = cluster.outside(&outsider)?;
    let (own, here) = (host.endpoint(), "127.0.0.1:7420");
    host.reconfigure(&own, here)?;
    let refused = host.muster("join", &["--token", &token, &first])?;
    says(&refused, 78, &["agent.toml:", "reachable only from this host", &format!("listen = [\"{own}\"]")])?;

    // A member that is started with such an address keeps its old one for the others. Corrected, it is back.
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
    cluster.whole()?;

    // It can also leave from there.
    restart_at(cluster, &own, here)?;
    unreachable(cluster, &lost)?;
    let left = cluster.host(&lost)?.muster("leave", &["--timeout", "40"])?;
    says(&left, 0, &[&format!("node {lost} has left")])
}

/// The agent runs, and the others miss it.
fn unreachable(cluster: &mut Cluster, name: &str) -> Played {
    let host = cluster.host(name)?;
    wait::until(START_TIMEOUT, &format!("the agent of {name} to answer on its host"), || {
        host.get("/livez").map(|_| ())
    })?;
    cluster.api().until(FOLLOWS_TIMEOUT, &format!("{name} to be missed"), |status| {
        let node = status.nodes.iter().find(|node| node.name == name);
        match node {
            Some(node) if node.state == "alive" && node.agent == "down" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}
