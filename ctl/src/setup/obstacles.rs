//! Finds the obstacles in a host's system and membership. Each names its cause and its remedy.

use std::collections::BTreeSet;

use muster_commands::context::DEFAULT_PORT;
use muster_core::id::NodeName;

use super::facts::{Cluster, Host};

/// The requirements of docs/how-to/install.md: the fact, its name, and the oldest version.
const OLDEST: [(&str, &str, &str); 3] =
    [("kernel", "Linux", "5.10"), ("libc", "glibc", "2.34"), ("systemd", "systemd", "244")];
/// The packages, and the room that the agent keeps free for its log.
const MIN_FREE_KIB: u64 = 1 << 20;

/// The leading numbers of a version.
pub fn numbers(version: &str) -> Vec<u32> {
    version.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse().ok()).collect()
}

/// The obstacles in the system of one host.
pub fn of_system(host: &Host) -> Vec<String> {
    let facts = &host.facts;
    let mut found = Vec::new();
    if !facts.is_privileged() {
        found.push(
            "sudo is missing or asks for a password; log in as root, or allow sudo with NOPASSWD".to_owned(),
        );
    }
    if !facts.is_debian() {
        found.push(format!(
            "it runs {}, and 'setup' supports only Debian and Ubuntu; install Muster there as docs/how-to/install.md describes",
            facts.one("system").unwrap_or("an unknown system")
        ));
    }
    if facts.one("systemd").is_none() {
        found.push("systemd is not running; use a host that boots with systemd".to_owned());
    }
    for (key, name, oldest) in OLDEST {
        if let Some(version) = facts.one(key).filter(|version| numbers(version) < numbers(oldest)) {
            found.push(format!("it has {name} {version}, and Muster needs {oldest}; upgrade the system"));
        }
    }
    if !facts.has("program", "ip") {
        found.push("the program ip is missing; install iproute2".to_owned());
    }
    if host.is_member() || host.is_leaving {
        return found;
    }
    if let Err(error) = NodeName::new(&host.node_name()) {
        found.push(format!("{error}; rename the host with 'hostnamectl set-hostname NAME'"));
    }
    if ["tcp", "udp"].iter().any(|protocol| facts.has("port", &format!("{protocol} {DEFAULT_PORT}"))) {
        found.push(format!("port {DEFAULT_PORT} is in use; stop the program that 'ss -ltunp' shows there"));
    }
    if facts.one("free_kib").and_then(|it| it.parse::<u64>().ok()).is_some_and(|free| free < MIN_FREE_KIB) {
        found.push("/var/lib has less than 1 GiB of free space; free some".to_owned());
    }
    found
}

/// The obstacles in the hosts' names and memberships.
pub fn of_membership(hosts: &[Host], cluster: Option<&Cluster>) -> Vec<String> {
    let mut found = Vec::new();
    let clusters: BTreeSet<String> = hosts.iter().filter_map(Host::cluster_id).collect();
    if clusters.len() > 1 {
        return vec![
            "the hosts belong to different clusters; name only one cluster's hosts, and new hosts".to_owned(),
        ];
    }
    if hosts.iter().any(|host| host.is_leaving)
        && hosts.iter().any(|host| !host.is_leaving && !host.is_member())
    {
        found
            .push("--remove needs all other hosts to be members; add new hosts in a separate run".to_owned());
    }
    for (index, host) in hosts.iter().enumerate() {
        let name = host.node_name();
        let is_known = cluster.map(|cluster| cluster.node(&name).is_some());
        let obstacle = if let Some(other) = hosts[..index].iter().find(|other| other.node_name() == name) {
            format!(
                "{} is also named {name}; name each host once, and rename one with 'hostnamectl set-hostname NAME'",
                other.destination
            )
        } else if host.is_leaving {
            continue;
        } else if host.is_member() && is_known == Some(false) {
            format!(
                "node {name} was removed from the cluster; run 'muster leave --now' there before it joins again"
            )
        } else if !host.is_member() && is_known == Some(true) {
            format!(
                "the cluster already has a node {name}; rename the host, or run 'musterctl node remove {name}'"
            )
        } else {
            continue;
        };
        found.push(host.about(&obstacle));
    }
    found
}
