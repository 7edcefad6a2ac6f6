//! Reads from `agent.toml` the two settings that a client needs. The agent validates that file.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::DEFAULT_PORT;
use crate::failure::Failure;
use crate::local;

/// The agent's default configuration file and data directory.
pub(crate) const AGENT_CONFIG: &str = "/etc/muster/agent.toml";
const DATA_DIR: &str = "/var/lib/muster";

/// A part of `agent.toml`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AgentConfig {
    node: Section,
    admin: Section,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Section {
    data_dir: Option<PathBuf>,
    /// An address, or a list of them.
    listen: Option<toml::Value>,
}

impl Section {
    fn first_address(&self) -> Option<SocketAddr> {
        let listen = self.listen.as_ref()?;
        listen.get(0).unwrap_or(listen).as_str()?.parse().ok()
    }
}

impl AgentConfig {
    /// A missing file has the defaults.
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        match local::read(path) {
            Ok(bytes) => {
                let text =
                    muster_text::decode(&bytes).map_err(|wrong| io::Error::other(wrong.with_line()))?;
                toml::from_str(&text).map_err(|error| io::Error::other(error.message().to_owned()))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn data_dir(&self) -> &Path {
        self.node.data_dir.as_deref().unwrap_or(Path::new(DATA_DIR))
    }

    fn user_address(&self) -> SocketAddr {
        let listen = self.admin.first_address().or_else(|| self.node.first_address());
        let mut address = listen.unwrap_or((Ipv4Addr::LOCALHOST, DEFAULT_PORT).into());
        match address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
            IpAddr::V4(_) | IpAddr::V6(_) => {}
        }
        address
    }
}

/// Returns the address at which this host's agent accepts the certificates of users.
///
/// # Errors
/// If `agent.toml` cannot be read.
pub fn user_address() -> Result<SocketAddr, Failure> {
    let config = AgentConfig::read(Path::new(AGENT_CONFIG)).map_err(|error| Failure::Import {
        message: format!("cannot read the agent's address from {AGENT_CONFIG}: {error}"),
        hint: "add '--endpoint ADDRESS:PORT' to the command in authorized_keys",
    })?;
    Ok(config.user_address())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_connect_to_the_admin_address_or_else_the_nodes() {
        for (text, address) in [
            ("", "127.0.0.1:7420"),
            ("[node]\nname = 'a'\nlisten = ['10.0.0.1:1', '10.0.1.1:1']\n[admin]\nlisten = []", "10.0.0.1:1"),
            ("node.listen = ['10.0.0.1:1']\nadmin.listen = '0.0.0.0:2'", "127.0.0.1:2"),
            ("node.listen = ['[::]:3']", "[::1]:3"),
        ] {
            assert_eq!(toml::from_str::<AgentConfig>(text).unwrap().user_address().to_string(), address);
        }
    }
}
