//! The steps of a plan, and their descriptions.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use crate::setup::facts::Host;
use crate::setup::package::Comparison;
use crate::setup::programs::Program;
use crate::setup::tunnel::Peer;

/// A change to a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Starts a member whose units were never enabled. The other steps are planned once it responds.
    Start,
    /// Installs the package on a member, and checks the cluster. Without a package, it only finishes an earlier upgrade.
    Upgrade(Option<PathBuf>),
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

    /// Whether the tunnel needs it.
    pub fn prepares_tunnel(&self) -> bool {
        *self == Self::CreateKey || *self == Self::Install(Program::wireguard())
    }

    pub fn is_upgrade(&self) -> bool {
        matches!(self, Self::Upgrade(_))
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
            Self::Upgrade(None) => "finish the upgrade".to_owned(),
            Self::Upgrade(Some(_)) => Comparison::of(&host.facts).map(|it| it.step()).unwrap_or_default(),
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
