//! The reports of hosts about their pools and copies.
//!
//! `pools n1 n2` reports working pools, and `pool n3 error=TEXT unknown=NAME` one with a problem. `copy SERVICE NODE` reports a copy
//! that is in sync, or with any of: alone, behind, ahead, failed, consistent, suspended, used=PERCENT, differing=BYTES, error=TEXT.
//! `exclude SERVICE` is the primary's request to write alone.

use std::net::Ipv4Addr;
use std::sync::Arc;

use muster_core::command::Command;
use muster_core::id::{NodeId, ServiceName};
use muster_core::volume::report::{CopyReport, Disk, Link, Observation, Pool, Progress, Usage, VolumeReport};
use muster_core::volume::{Endpoint, HostCommand, OperatorCommand, VolumeCommand};

use crate::cluster::{Cluster, service};

/// The commands of one line.
pub fn commands(cluster: &Cluster, words: &[String]) -> Vec<Command> {
    let commands = match words[0].as_str() {
        "pools" => words[1..].iter().map(|name| pool(cluster.node(name), &[])).collect(),
        "pool" => vec![pool(cluster.node(&words[1]), &words[2..])],
        "verify" => {
            vec![VolumeCommand::Operator { service: service(&words[1]), command: OperatorCommand::Verify }]
        }
        "exclude" => {
            let placement = cluster.state.volume_placement(&service(&words[1])).expect("a primary");
            vec![of_host(
                cluster,
                service(&words[1]),
                placement.node,
                HostCommand::Exclude(placement.generation),
            )]
        }
        _ => {
            let (service, node) = (service(&words[1]), cluster.node(&words[2]));
            let report = HostCommand::Report(Box::new(report(cluster, &service, node, &words[3..])));
            vec![of_host(cluster, service, node, report)]
        }
    };
    commands.into_iter().map(Command::Volume).collect()
}

fn option<'a>(words: &'a [String], key: &str) -> Option<&'a str> {
    words.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
}

fn pool(node: NodeId, words: &[String]) -> VolumeCommand {
    let pool = Pool {
        location: "vg0".to_owned(),
        endpoint: Some(Endpoint { address: Ipv4Addr::LOCALHOST.into(), key: [1; 32] }),
        free_bytes: 100 << 30,
        error: option(words, "error").map(str::to_owned),
        unknown: option(words, "unknown").map(str::to_owned).into_iter().collect(),
        ..Pool::default()
    };
    VolumeCommand::ReportPool { node, pool: Arc::new(pool) }
}

fn of_host(cluster: &Cluster, service: ServiceName, node: NodeId, command: HostCommand) -> VolumeCommand {
    let copy = cluster.state.volumes.sets[&service].copy_on(node).expect("a copy").id;
    VolumeCommand::Host { copy, service, command }
}

fn report(cluster: &Cluster, service: &ServiceName, node: NodeId, words: &[String]) -> CopyReport {
    let (state, set) = (&cluster.state, &cluster.state.volumes.sets[service]);
    let holder = state.volume_placement(service).filter(|it| it.node == node).map(|it| it.generation);
    let mut seen = Observation {
        link: Link::Connected,
        peer_number: set.peer_of(node).map(|peer| peer.id.number),
        is_primary: holder.is_some(),
        disk: Disk::UpToDate,
        peer_disk: Disk::UpToDate,
        holder,
        ..Observation::default()
    };
    for word in words.iter().filter(|word| !word.contains('=')) {
        match word.as_str() {
            "alone" => (seen.link, seen.peer_disk) = (Link::Connecting, Disk::Unknown),
            "behind" => seen.disk = Disk::Inconsistent,
            "ahead" => seen.peer_disk = Disk::Inconsistent,
            "failed" => seen.disk = Disk::Diskless,
            "consistent" => seen.disk = Disk::Consistent,
            "suspended" => seen.is_suspended = true,
            other => panic!("a copy cannot be '{other}'"),
        }
    }
    let number = |key| option(words, key).map(|text| text.parse::<u64>().expect("a number"));
    let volumes = set.volumes.iter().map(|volume| VolumeReport {
        name: volume.name.clone(),
        allocated_bytes: volume.wanted_bytes,
        device_bytes: volume.agreed_bytes,
        usage: number("used").map(|used_bytes| Usage { used_bytes, free_bytes: 100 - used_bytes }),
        snapshot: None,
        kept: None,
        content_bytes: None,
    });
    CopyReport {
        session: state.session_of(node).expect("a session").id,
        epoch: set.epoch,
        seen,
        progress: (seen.disk == Disk::Inconsistent).then(|| Progress { percent: 40, ..Progress::default() }),
        verified: set.verifying.zip(number("differing")),
        error: option(words, "error").map(str::to_owned),
        volumes: volumes.collect(),
        ..CopyReport::default()
    }
}

/// The problems of all volumes and pools.
pub fn problems(cluster: &Cluster) -> Vec<String> {
    let found = cluster.state.volume_problems().into_iter().map(|found| {
        let advice = if found.is_advisory { " (advice)" } else { "" };
        format!("{}{advice}: {}", found.problem.kind, found.problem.message)
    });
    let lines: Vec<String> = found.collect();
    if lines.is_empty() { vec!["none".to_owned()] } else { lines }
}
