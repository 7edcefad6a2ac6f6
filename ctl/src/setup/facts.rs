//! The facts that `host.sh` reports about a host and its cluster.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use muster_commands::ssh::Destination;
use muster_core::command::Role;
use muster_core::state::voting::Pin;
use muster_view::health::Severity;
use muster_view::state::{AgentState, NodeRole, NodeState, RestoreHostState, RestoreState};
use serde_json::Value;

/// Lines of the form `KEY=VALUE`. A key may be repeated. Other lines, such as those of a login script, are ignored.
#[derive(Clone, Debug, Default)]
pub struct Facts(Vec<(String, String)>);

impl Facts {
    pub fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        Self(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    pub fn extend(&mut self, more: Self) {
        self.0.extend(more.0);
    }

    pub fn all(&self, key: &'static str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    pub fn one(&self, key: &'static str) -> Option<&str> {
        self.all(key).next()
    }

    pub fn has(&self, key: &'static str, value: &str) -> bool {
        self.all(key).any(|it| it == value)
    }

    /// The values of a key that consist of two words.
    pub fn pairs(&self, key: &'static str) -> impl Iterator<Item = (&str, &str)> {
        self.all(key).filter_map(|value| value.split_once(' '))
    }

    /// The version of a package that is `installed` or `available`.
    pub fn version(&self, key: &'static str, package: &str) -> Option<&str> {
        self.pairs(key).find(|(name, _)| *name == package).map(|(_, version)| version)
    }

    /// The host's own address of the SSH connection.
    pub fn reached(&self) -> Option<IpAddr> {
        self.one("reached")?.parse().ok()
    }

    /// Whether commands can run as root.
    pub fn is_privileged(&self) -> bool {
        self.has("uid", "0") || self.has("sudo", "yes")
    }

    pub fn is_debian(&self) -> bool {
        self.all("family").flat_map(str::split_whitespace).any(|name| name == "debian" || name == "ubuntu")
    }

    /// Whether Muster is installed completely, from a package or otherwise.
    pub fn has_muster(&self) -> bool {
        let unfinished = ["half-installed", "unpacked", "half-configured"];
        self.has("program", "muster")
            && unfinished.into_iter().all(|state| self.version(state, "muster").is_none())
    }

    pub fn json(&self, key: &'static str) -> Option<Value> {
        serde_json::from_str(self.one(key)?).ok()
    }

    /// The cluster, if the host's agent has responded with a quorum.
    pub fn cluster(&self) -> Option<Cluster> {
        let status = self.json("status")?;
        let cluster = &status["cluster"];
        let node = |node: &Value| Node {
            name: text(&node["name"]),
            agent: text(&node["addresses"][0]),
            is_alive: node["state"].as_str().map(NodeState::from) == Some(NodeState::Alive),
            has_agent: node["agent"].as_str().map(AgentState::from) == Some(AgentState::Up),
            is_voter: matches!(
                node["role"].as_str().map(NodeRole::from),
                Some(NodeRole::Voter | NodeRole::Witness)
            ),
            may_vote: node["wanted_role"] != Role::Worker.as_str()
                && node["vote_pin"] != Pin::NonVoter.as_str()
                && node["drain"].is_null(),
            version: text(&node["version"]),
        };
        let problem = |finding: &Value| Problem {
            kind: text(&finding["kind"]),
            node: text(&finding["node"]),
            service: text(&finding["service"]),
            message: text(&finding["message"]),
            is_critical: finding["severity"] == Severity::Critical.as_str(),
        };
        let faults =
            items(&cluster["health"]).filter(|finding| finding["severity"] != Severity::Advice.as_str());
        Some(Cluster {
            name: text(&cluster["name"]),
            profile: text(&cluster["timing"]["profile"]),
            voters: cluster["quorum"]["voters"].as_u64()?,
            id: text(&cluster["id"]),
            wanted_voters: cluster["voting"]["target"].as_u64().unwrap_or(0),
            nodes: status["nodes"].as_array()?.iter().map(node).collect(),
            leader: text(&cluster["leader"]),
            problems: faults.map(problem).collect(),
            recovery: self.recovery(),
        })
    }

    fn recovery(&self) -> Recovery {
        let status = self.json("recovery").unwrap_or_default();
        let is_off = |host: &&Value| {
            host["status"].as_str().map(RestoreHostState::from) == Some(RestoreHostState::ConfirmedOff)
        };
        Recovery {
            state: status["state"].as_str().map_or(RestoreState::None, RestoreState::from),
            source: text(&status["source"]),
            hosts_off: items(&status["hosts"]).filter(is_off).map(|host| text(&host["name"])).collect(),
        }
    }
}

pub fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

pub fn texts(array: &Value) -> Vec<String> {
    items(array).map(text).collect()
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// A host that ssh has reached.
#[derive(Clone, Debug)]
pub struct Host {
    pub destination: Destination,
    pub facts: Facts,
    /// The address to which this machine resolves the host's name; known only if the host itself sees a private one.
    pub resolved: Option<IpAddr>,
    /// Whether `--remove` names it.
    pub is_leaving: bool,
}

impl Host {
    /// The ID of the cluster to which its data directory belongs.
    pub fn cluster_id(&self) -> Option<String> {
        self.facts.json("identity").map(|identity| text(&identity["cluster_id"]))
    }

    pub fn is_member(&self) -> bool {
        self.facts.one("identity").is_some()
    }

    /// The name that its node has, or would get.
    pub fn node_name(&self) -> String {
        let hostname = self.facts.one("hostname").unwrap_or_default();
        let default = || hostname.split('.').next().unwrap_or_default().to_lowercase();
        self.facts.json("identity").map_or_else(default, |identity| text(&identity["node_name"]))
    }

    /// Prefixes a text with the host.
    pub fn about(&self, text: &str) -> String {
        format!("{}: {text}", self.destination)
    }
}

/// The parts of `musterctl status` that `setup` needs.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub id: String,
    pub name: String,
    pub profile: String,
    pub voters: u64,
    pub wanted_voters: u64,
    pub nodes: Vec<Node>,
    pub leader: String,
    /// The problems other than advice.
    pub problems: Vec<Problem>,
    pub recovery: Recovery,
}

/// An entry of the cluster's health. `node` and `service` are empty if it concerns none.
#[derive(Clone, Debug)]
pub struct Problem {
    pub kind: String,
    pub node: String,
    pub service: String,
    pub message: String,
    pub is_critical: bool,
}

/// The parts of `musterctl recover status` that `setup` needs. Only a survey reports them.
#[derive(Clone, Debug)]
pub struct Recovery {
    pub state: RestoreState,
    pub source: String,
    /// The old hosts that are confirmed off.
    pub hosts_off: Vec<String>,
}

impl Cluster {
    /// Whether voters are missing, although the selected nodes would be enough.
    pub fn lacks_voters(&self, is_selected: fn(&Node) -> bool) -> bool {
        let nodes = self.nodes.iter().filter(|node| is_selected(node)).count();
        self.voters < self.wanted_voters
            && u64::try_from(nodes).is_ok_and(|nodes| nodes >= self.wanted_voters)
    }

    pub fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name == name)
    }
}

/// A node of the cluster.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about a node")]
pub struct Node {
    pub name: String,
    /// The first advertised HOST:PORT.
    pub agent: String,
    pub is_alive: bool,
    /// Whether its agent responds. The guard alone keeps a node alive.
    pub has_agent: bool,
    pub is_voter: bool,
    /// Whether it can get a vote. Workers, and demoted and drained nodes, cannot.
    pub may_vote: bool,
    /// The agent's version and commit.
    pub version: String,
}

impl Node {
    pub fn is_up(&self) -> bool {
        self.is_alive && self.has_agent
    }

    /// Its address, unless it advertises a host name or IPv6.
    pub fn address(&self) -> Option<Ipv4Addr> {
        match self.agent.parse::<SocketAddr>().ok()? {
            SocketAddr::V4(address) => Some(*address.ip()),
            SocketAddr::V6(_) => None,
        }
    }
}
