//! Derives the steps and the obstacles from the facts. Only missing steps are planned, so a repeated run continues an
//! interrupted one, and changes nothing after a complete one.

#[cfg(test)]
mod tests;

use std::net::Ipv4Addr;
use std::path::PathBuf;

use muster_view::state::RestoreState;

use super::facts::{Cluster, Host, Node};
use super::network;
use super::obstacles;
use super::programs::{self, Program};
use super::rebuild::Rebuild;
use super::tunnel::{self, Peer};

const AGENT_UNIT: &str = "muster.service";

/// The cluster that the operator asks for.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// Muster's packages, with their architectures.
    pub packages: Vec<(String, PathBuf)>,
    pub programs: Vec<Program>,
    pub wireguard: bool,
    pub network: Option<ipnet::Ipv4Net>,
    pub rebuild: Option<Rebuild>,
}

/// A change to a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Starts a member whose units were never enabled. The other steps are planned once it responds.
    Start,
    InstallMuster(PathBuf),
    Install(Program),
    CreateKey,
    Leave,
    RemoveTunnel,
    ConfigureTunnel(Peer),
    Init(Ipv4Addr),
    /// Replaces `Init` in a rebuild.
    Recover(Ipv4Addr),
    RemoveOldNode(String),
    Join(Ipv4Addr),
    /// Follows the joins, so that services are spread over all hosts.
    FinishRecovery,
}

impl Action {
    /// Whether it depends on no other host.
    pub fn is_preparation(&self) -> bool {
        matches!(self, Self::Start | Self::InstallMuster(_) | Self::Install(_) | Self::CreateKey)
    }

    pub fn adds_node(&self) -> bool {
        matches!(self, Self::Init(_) | Self::Recover(_) | Self::Join(_))
    }

    /// Whether it must precede the measurement of a tunnel.
    pub fn changes_network(&self) -> bool {
        matches!(self, Self::Leave | Self::RemoveTunnel | Self::ConfigureTunnel(_))
    }

    pub fn forms_cluster(&self) -> bool {
        self.adds_node() || matches!(self, Self::RemoveOldNode(_))
    }

    pub fn describe(&self, host: &Host) -> String {
        host.about(&match self {
            Self::Start => "start Muster".to_owned(),
            Self::InstallMuster(package) => format!("install {}", package.display()),
            Self::Install(program) => format!("install {}", program.describe(&host.facts)),
            Self::CreateKey => "create a WireGuard key".to_owned(),
            Self::Leave => "leave the cluster".to_owned(),
            Self::RemoveTunnel => "remove the tunnel and its key".to_owned(),
            Self::ConfigureTunnel(peer) => format!("configure the tunnel with the address {}", peer.address),
            Self::Init(address) => format!("create the cluster as node {} at {address}", host.node_name()),
            Self::Recover(address) => {
                format!("restore the cluster as node {} at {address}", host.node_name())
            }
            Self::RemoveOldNode(name) => format!("remove the old node {name}"),
            Self::FinishRecovery => "finish the recovery".to_owned(),
            Self::Join(address) => format!("join as node {} at {address}", host.node_name()),
        })
    }
}

/// The steps, which may be carried out only if there is no obstacle.
#[derive(Debug, Default)]
pub struct Plan {
    pub obstacles: Vec<String>,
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

    fn refuse(&mut self, host: &Host, obstacles: &[String]) {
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
    if cluster.is_none() && hosts.iter().any(Host::is_member) {
        plan.obstacles.push(
            "the cluster does not respond, or has no quorum; run 'musterctl status' on a member".into(),
        );
        return plan;
    }
    plan_installation(&mut plan, request, hosts);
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

fn plan_installation(plan: &mut Plan, request: &Request, hosts: &[Host]) {
    let programs = needed_programs(request, hosts);
    plan.obstacles.extend(programs::version_obstacle(&programs, hosts));
    for (index, host) in staying(hosts).filter(|(_, host)| host.facts.is_debian()) {
        if !host.facts.has_muster() {
            let architecture = host.facts.one("architecture").unwrap_or_default();
            match request.packages.iter().find(|(built_for, _)| built_for == architecture) {
                Some((_, package)) => plan.steps.push((index, Action::InstallMuster(package.clone()))),
                None => plan.refuse(
                    host,
                    &[format!("it lacks Muster; add --package with the .deb for {architecture}")],
                ),
            }
        }
        for program in programs.iter().filter(|program| !program.is_ready(&host.facts)) {
            plan.refuse(host, &program.obstacles(host));
            plan.steps.push((index, Action::Install(program.clone())));
        }
    }
}

fn plan_tunnel(plan: &mut Plan, request: &Request, hosts: &[Host], cluster: Option<&Cluster>) {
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
