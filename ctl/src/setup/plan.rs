//! Derives the steps and the obstacles from the facts. Only missing steps are planned, so a repeated run continues an
//! interrupted one, and changes nothing after a complete one.

mod action;
mod installation;
#[cfg(test)]
mod tests;

use std::net::Ipv4Addr;
use std::path::PathBuf;

use muster_view::state::RestoreState;

pub use self::action::Action;
use super::facts::{Cluster, Host, Node};
use super::programs::{self, Program};
use super::rebuild::Rebuild;
use super::tunnel::{self, Peer};
use super::{network, obstacles, upgrade};

pub const AGENT_UNIT: &str = "muster.service";

/// The cluster that the operator asks for.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// Muster's packages, with their architectures.
    pub packages: Vec<(String, PathBuf)>,
    pub programs: Vec<Program>,
    /// Whether hosts that have Muster get the package too.
    pub upgrade: bool,
    pub wireguard: bool,
    pub network: Option<ipnet::Ipv4Net>,
    pub rebuild: Option<Rebuild>,
}

impl Request {
    /// The package for a host's architecture.
    pub fn package(&self, host: &Host) -> Option<&PathBuf> {
        let architecture = host.facts.one("architecture")?;
        self.packages.iter().find(|(built_for, _)| built_for == architecture).map(|(_, path)| path)
    }

    /// The programs of the members that a further host gets. A rebuilt cluster gets those of its services instead.
    pub fn inherited(&self, hosts: &[Host], host: &Host) -> Vec<Program> {
        if self.rebuild.is_some() { Vec::new() } else { programs::inherited(&self.programs, hosts, host) }
    }
}

/// The steps, which may be carried out only if there is no obstacle.
#[derive(Debug, Default)]
pub struct Plan {
    pub obstacles: Vec<String>,
    pub warnings: Vec<String>,
    /// Each action with the index of its host.
    pub steps: Vec<(usize, Action)>,
    /// The cluster, if it exists, and the index of a host that responds for it.
    pub cluster: Option<(usize, Cluster)>,
    /// The cluster addresses that are known, with the indices of their hosts.
    pub addresses: Vec<(usize, Ipv4Addr)>,
    /// The WireGuard network; empty without one.
    pub peers: Vec<Peer>,
}

impl Plan {
    /// The index of the host that responds for the cluster. The first host creates a new one.
    pub fn member(&self) -> usize {
        self.cluster.as_ref().map_or(0, |(index, _)| *index)
    }

    pub fn adds_nodes(&self) -> bool {
        self.steps.iter().any(|(_, action)| action.adds_node())
    }

    pub fn starts_nodes(&self) -> bool {
        self.steps.iter().any(|(_, action)| *action == Action::Start)
    }

    pub fn upgrades_nodes(&self) -> bool {
        self.steps.iter().any(|(_, action)| action.is_upgrade())
    }

    /// Whether the links are measured in a tunnel, which must be configured first.
    pub fn measures_tunnel(&self) -> bool {
        self.adds_nodes() && !self.peers.is_empty()
    }

    fn warn(&mut self, host: &Host, warnings: impl IntoIterator<Item = String>) {
        self.warnings.extend(warnings.into_iter().map(|warning| host.about(&warning)));
    }

    pub fn refuse(&mut self, host: &Host, obstacles: &[String]) {
        for obstacle in obstacles.iter().map(|obstacle| host.about(obstacle)) {
            if !self.obstacles.contains(&obstacle) {
                self.obstacles.push(obstacle);
            }
        }
    }
}

fn staying(hosts: &[Host]) -> impl Iterator<Item = (usize, &Host)> {
    hosts.iter().enumerate().filter(|(_, host)| !host.is_leaving)
}

fn find_cluster(hosts: &[Host]) -> Option<(usize, Cluster)> {
    staying(hosts).find_map(|(index, host)| Some((index, host.facts.cluster()?)))
}

/// Whether the hosts are connected by WireGuard. An existing cluster keeps its network.
fn uses_wireguard(request: &Request, hosts: &[Host]) -> bool {
    find_cluster(hosts).map_or(request.wireguard, |(_, cluster)| tunnel::is_used(hosts, &cluster))
}

/// The programs that every host needs.
pub fn needed_programs(request: &Request, hosts: &[Host]) -> Vec<Program> {
    let wireguard = uses_wireguard(request, hosts).then(Program::wireguard);
    request.programs.iter().cloned().chain(wireguard).collect()
}

/// Plans the changes to these hosts.
pub fn plan(request: &Request, hosts: &[Host]) -> Plan {
    let mut found = find_cluster(hosts);
    let old_nodes = request
        .rebuild
        .as_ref()
        .and_then(|it| take_old_nodes(it, hosts, found.as_mut().map(|(_, cluster)| cluster)));
    let cluster = found.as_ref().map(|(_, cluster)| cluster);
    let mut plan = Plan { cluster: found.clone(), ..Plan::default() };
    for host in hosts {
        plan.refuse(host, &obstacles::of_system(host));
    }
    plan.obstacles.extend(obstacles::of_membership(hosts, cluster));
    plan.obstacles.extend(request.rebuild.as_ref().and_then(|rebuild| rebuild.obstacle(cluster?)));
    let stopped =
        staying(hosts).filter(|(_, host)| host.is_member() && !host.facts.has("enabled", AGENT_UNIT));
    plan.steps.extend(stopped.map(|(index, _)| (index, Action::Start)));
    if plan.starts_nodes() {
        return plan;
    }
    if request.upgrade {
        upgrade::plan(&mut plan, request, hosts);
    }
    if cluster.is_none() && hosts.iter().any(Host::is_member) {
        if !plan.upgrades_nodes() {
            plan.obstacles.push(
                "the cluster does not respond, or has no quorum; run 'musterctl status' on a member".into(),
            );
        }
        return plan;
    }
    installation::plan(&mut plan, request, hosts);
    for (index, host) in hosts.iter().enumerate().filter(|(_, host)| host.is_leaving) {
        if host.is_member() || host.facts.has("enabled", AGENT_UNIT) {
            plan.steps.push((index, Action::Leave));
        }
        if tunnel::address_of(host).is_some() || tunnel::public_key(host).is_some() {
            plan.steps.push((index, Action::RemoveTunnel));
        }
    }
    if uses_wireguard(request, hosts) {
        plan_tunnel(&mut plan, request, hosts, cluster);
    } else {
        choose_addresses(&mut plan, request, hosts, cluster);
    }
    plan_nodes(&mut plan, request, hosts, old_nodes.as_deref());
    if plan.measures_tunnel() {
        // A firewall is found before anything else is installed.
        plan.steps.sort_by_key(|(_, it)| !(it.is_upgrade() || it.prepares_tunnel() || it.changes_network()));
    }
    plan
}

/// Takes the nodes of the lost hosts out of `cluster`, and returns their names; `None` if no recovery has to be finished.
fn take_old_nodes(rebuild: &Rebuild, hosts: &[Host], cluster: Option<&mut Cluster>) -> Option<Vec<String>> {
    let Some(Cluster { nodes, recovery, .. }) = cluster else {
        return (!rebuild.is_copy)
            .then(|| rebuild.saved.iter().flat_map(|saved| saved.hosts.clone()).collect());
    };
    let is_old = |node: &mut Node| {
        let has_joined =
            node.is_alive || hosts.iter().any(|host| host.is_member() && host.node_name() == node.name);
        !has_joined && recovery.hosts_off.contains(&node.name)
    };
    (recovery.state == RestoreState::Held)
        .then(|| nodes.extract_if(.., is_old).map(|node| node.name).collect())
}

fn plan_nodes(plan: &mut Plan, request: &Request, hosts: &[Host], old_nodes: Option<&[String]>) {
    let member = plan.member();
    let mut new = plan.addresses.iter().copied().filter(|(index, _)| !hosts[*index].is_member());
    if plan.cluster.is_none() {
        let create = if request.rebuild.is_some() { Action::Recover } else { Action::Init };
        plan.steps.extend(new.next().map(|(index, address)| (index, create(address))));
    }
    // A host with the name of an old one inherits its node, with the labels.
    let gone =
        old_nodes.into_iter().flatten().filter(|name| hosts.iter().all(|host| host.node_name() != **name));
    plan.steps.extend(gone.map(|name| (member, Action::RemoveOldNode(name.clone()))));
    plan.steps.extend(new.map(|(index, address)| (index, Action::Join(address))));
    plan.steps.extend(old_nodes.map(|_| (member, Action::FinishRecovery)));
}

fn plan_tunnel(plan: &mut Plan, request: &Request, hosts: &[Host], cluster: Option<&Cluster>) {
    // An upgrade may omit a host, such as a dead one. The tunnels then stay as they are.
    let omits_nodes = cluster.is_some_and(|cluster| cluster.nodes.len() > hosts.len());
    if request.upgrade && omits_nodes && hosts.iter().all(Host::is_member) {
        return;
    }
    let peers = match tunnel::lay_out(hosts, cluster, request.network) {
        Ok(peers) => peers,
        Err(obstacles) => return plan.obstacles.extend(obstacles),
    };
    let keyless = peers.iter().filter(|peer| tunnel::public_key(&hosts[peer.host]).is_none());
    plan.steps.extend(keyless.map(|peer| (peer.host, Action::CreateKey)));
    let outdated = peers.iter().filter(|peer| !tunnel::is_current(peer, &peers, hosts));
    plan.steps.extend(outdated.map(|peer| (peer.host, Action::ConfigureTunnel(*peer))));
    plan.addresses = peers.iter().map(|peer| (peer.host, peer.address.addr())).collect();
    plan.peers = peers;
}

fn choose_addresses(plan: &mut Plan, request: &Request, hosts: &[Host], cluster: Option<&Cluster>) {
    let members: Vec<Ipv4Addr> = cluster.iter().flat_map(|it| &it.nodes).filter_map(Node::address).collect();
    if request.wireguard {
        plan.obstacles
            .push("the cluster already uses another network than WireGuard; omit --wireguard".to_owned());
    }
    if members.iter().any(Ipv4Addr::is_loopback) && staying(hosts).any(|(_, host)| !host.is_member()) {
        plan.obstacles
            .push("the cluster listens on loopback; set node.listen, and restart its agent".to_owned());
    }
    for (index, host) in staying(hosts) {
        if host.is_member() {
            let address = cluster.and_then(|cluster| cluster.node(&host.node_name())?.address());
            plan.addresses.extend(address.map(|address| (index, address)));
            continue;
        }
        match network::choose_address(&host.facts, request.network, &members) {
            Ok(address)
                if members.contains(&address) || plan.addresses.iter().any(|(_, it)| *it == address) =>
            {
                plan.refuse(host, &[format!("another host also has the address {address}; add --wireguard")]);
            }
            Ok(address) => plan.addresses.push((index, address)),
            Err(obstacle) => plan.refuse(host, &[obstacle]),
        }
    }
}
