//! `muster dev cut` and `muster dev heal`: disconnect and reconnect a node of the running development cluster.

use std::path::Path;

use super::netns::Network;
use super::registry::{self, Entry};
use super::{Cable, DevError, paths, print_line};

/// Disconnects or reconnects the node, and prints how to observe the effect.
///
/// # Errors
/// If the caller is not root, the cluster or node does not exist, or a system operation fails.
pub(super) fn run(cable: &Cable, is_cut: bool) -> Result<(), DevError> {
    if !nix::unistd::geteuid().is_root() {
        return Err(DevError::NeedsRoot {
            operation: "disconnecting or reconnecting a node of a development cluster",
        });
    }
    let cluster = registry::find(cable.dir.as_deref())?;
    let network = network_of(&cluster, cable)?;
    let was_cut = !network.is_connected(&cable.node)?;
    if was_cut != is_cut {
        if is_cut { network.cut(&cable.node)? } else { network.heal(&cable.node)? }
    }
    print_outcome(&cluster, &cable.node, is_cut, was_cut)
}

fn network_of(cluster: &Entry, cable: &Cable) -> Result<Network, DevError> {
    let Some(prefix) = &cluster.namespaces else {
        return Err(DevError::NotNamespaces { dir: cluster.dir.clone() });
    };
    if !cluster.nodes.contains(&cable.node) {
        let name = cable.node.clone();
        let nodes = cluster.nodes.join(", ");
        return Err(DevError::NoNode { name, nodes });
    }
    Ok(Network::named(prefix))
}

fn print_outcome(cluster: &Entry, node: &str, is_cut: bool, was_cut: bool) -> Result<(), DevError> {
    let exe = std::env::current_exe().map_err(DevError::io("finding the path of this program"))?;
    let ctl = paths::musterctl(&exe);
    let context = paths::context(&cluster.dir);
    let ctl = format!("{ctl} --context {}", context.display());
    let dir = &cluster.dir;
    print_line(&match (is_cut, was_cut) {
        (true, false) => format!("{node} is cut off: all its network traffic is blocked in both directions"),
        (true, true) => format!("{node} is already cut off; nothing was changed"),
        (false, true) => format!("{node} is connected again"),
        (false, false) => format!("{node} is not cut off; nothing was changed"),
    });
    if is_cut {
        print_line(&format!(
            "\nwatch the failover (exclusive services are suspended or killed on {node} before its lease expires, then \
             start on another node if a majority of the voters is still connected):\n  {ctl} status\n  {ctl} events --since 1m\n  {}      # as {node} \
             sees it\n\nreconnect it:\n  {} dev heal {node}{}",
            stale_line(&exe, dir, node),
            exe.display(),
            dir_option(dir)
        ));
    } else if was_cut {
        print_line(&format!(
            "\nwatch it rejoin (services that failed over do not move back):\n  {ctl} status"
        ));
    }
    Ok(())
}

fn stale_line(exe: &Path, dir: &Path, node: &str) -> String {
    let socket = paths::api_socket(dir, node);
    format!("{} --endpoint unix:{} status --stale", paths::musterctl(exe), socket.display())
}

/// Names the cluster explicitly, because it may no longer be the newest one when the command is pasted.
fn dir_option(dir: &Path) -> String {
    format!(" --dir {}", dir.display())
}
