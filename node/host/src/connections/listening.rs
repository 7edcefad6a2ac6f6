//! Finds the addresses on which a task listens, to explain a refused connection.
//!
//! The agent has no capabilities, so it cannot see which process owns a socket. For a process, the guard therefore runs
//! `muster list-listeners` like a health check. A container has a network namespace of its own, whose table anyone can read.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use muster_core::spec::driver::container::Engine;

use super::container;
use super::table::{Namespace, listeners_in};
use crate::agent::usage::processes::{Stat, descendants};
use crate::driver::TaskId;

/// The name of the subcommand that runs [`of_own_task`].
pub const SUBCOMMAND: &str = "list-listeners";
/// The most addresses that are listed. They must fit in the output that the guard keeps.
const MAX_ADDRESSES: usize = 4;

/// The addresses of the task in which this process runs as a health check.
///
/// # Errors
/// If the task's processes cannot be listed.
pub fn of_own_task() -> io::Result<Vec<SocketAddr>> {
    // The parent is the health check process, and all processes of the task descend from its parent.
    let proc = Path::new("/proc");
    let own: i32 = fs::read_link(proc.join("self"))?.to_string_lossy().parse().map_err(io::Error::other)?;
    let init = Stat::read(proc, Stat::read(proc, own)?.parent)?.parent;

    let mut inodes = BTreeSet::new();
    for pid in descendants(proc, init)? {
        let files = fs::read_dir(proc.join(format!("{pid}/fd"))).into_iter().flatten().flatten();
        inodes.extend(files.filter_map(|file| socket_inode(&file.path())));
    }

    let owned = listeners_in(Namespace::Host).into_iter().filter(|(_, inode)| inodes.contains(inode));
    Ok(shortened(owned))
}

/// The addresses in the network namespace of a task's container; none if the engine does not name its process.
pub(crate) async fn of_container(engine: Engine, task: &TaskId) -> Vec<SocketAddr> {
    let Ok(pid) = container::main_process(engine, task).await else { return Vec::new() };
    let all = muster_base::blocking::run(move || listeners_in(Namespace::Process(pid))).await;
    // Docker's name server listens in each container.
    let is_own = |(address, _): &(SocketAddr, u64)| address.ip() != std::net::Ipv4Addr::new(127, 0, 0, 11);
    shortened(all.unwrap_or_default().into_iter().filter(is_own))
}

fn shortened(sockets: impl Iterator<Item = (SocketAddr, u64)>) -> Vec<SocketAddr> {
    let distinct: BTreeSet<SocketAddr> = sockets.map(|(address, _)| address).collect();
    distinct.into_iter().take(MAX_ADDRESSES).collect()
}

fn socket_inode(descriptor: &Path) -> Option<u64> {
    let target = fs::read_link(descriptor).ok()?;
    target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}
