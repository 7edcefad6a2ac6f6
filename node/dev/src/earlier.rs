//! Handles the remains of an earlier `muster dev` in its directory: a cluster to resume, and possibly its processes.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::DevError;
use super::node::{Addresses, end, is_alive};
use muster_base::clock;

use muster_storage::seed::Seed;

/// The maximum number of nodes in a cluster.
pub(super) const NODES_MAX: u16 = 16;
/// How long killed processes may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of nodes of the cluster in this directory; 0 if there is none.
pub(super) fn nodes(dir: &Path) -> u16 {
    let is_there = |number: &u16| is_member(&dir.join(format!("n{number}")));
    (1..=NODES_MAX).rev().find(is_there).unwrap_or(0)
}

/// Whether the node with these files belongs to a cluster.
pub(super) fn is_member(node: &Path) -> bool {
    Seed::read(&node.join("data")).ok().flatten().is_some()
}

/// The addresses on which the node listened, by which the other nodes know it.
pub(super) fn addresses(node: &Path) -> Option<Addresses> {
    let config = muster_config::load(Some(&node.join("agent.toml")), &[]).ok()?;
    if !is_member(node) {
        return None;
    }

    let dns = config.dns.listen.first().copied();
    let ports = [config.ingress.http_port, config.ingress.https_port];
    let ip = config.ingress.listen.first().filter(|ip| ip.is_loopback());
    let ingress = ip.map(|ip| ports.map(|port| SocketAddr::new(*ip, port)));
    Some(Addresses { grpc: *config.node.listen.first()?, http: *config.http.listen.first()?, dns, ingress })
}

/// Kills the agents and guards that a killed `muster dev` left running for this node.
pub(super) fn end_processes(node: &Path) -> Result<(), DevError> {
    let until = clock::monotonic() + KILL_TIMEOUT;
    loop {
        let left = processes(node);
        if left.is_empty() {
            return Ok(());
        }
        if clock::monotonic() > until {
            let awaited = format!("the processes of an earlier run in {} to exit", node.display());
            return Err(DevError::TimedOut { awaited, waited_s: KILL_TIMEOUT.as_secs() });
        }
        left.into_iter().for_each(|pid| end(pid, Signal::SIGKILL));
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn processes(node: &Path) -> Vec<Pid> {
    let [config, run_dir] = ["agent.toml", "run"].map(|name| node.join(name).display().to_string());
    // An upgraded guard has a different command line, so it is found by its PID file.
    let guard = std::fs::read_to_string(node.join("run").join("guard.pid")).unwrap_or_default();
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let is_of_node = |pid: &i32| {
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let words: Vec<&str> = line.split('\0').collect();
        match words.get(1) {
            Some(&"agent") => words.contains(&config.as_str()),
            Some(&"guard") => words.contains(&run_dir.as_str()) || guard.trim() == pid.to_string(),
            _ => false,
        }
    };
    pids.filter(is_of_node).map(Pid::from_raw).filter(|pid| is_alive(*pid)).collect()
}
