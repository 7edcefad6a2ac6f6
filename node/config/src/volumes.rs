//! The `[volumes]` section.

use std::net::IpAddr;
use std::path::{Component, Path};

use serde::Deserialize;

use super::{ConfigError, NodeSection};

/// Outside the data directory, which a purge of the package may delete.
const DEFAULT_POOL: &str = "/var/lib/muster-volumes";
/// The longest path of a directory. The pool's reports contain it, and are limited.
const MAX_PATH_BYTES: usize = 128;
/// LVM allows 124 bytes for the names of a group and a logical volume together, and Muster uses up to 96 of them.
const MAX_GROUP_BYTES: usize = 28;

/// `[volumes]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct VolumesSection {
    /// The absolute path of a directory, or the name of an LVM volume group.
    pub pool: String,
    /// The address for replication; default: the node's address.
    pub address: Option<IpAddr>,
}

impl Default for VolumesSection {
    fn default() -> Self {
        Self { pool: DEFAULT_POOL.to_owned(), address: None }
    }
}

impl VolumesSection {
    pub(crate) fn validate(&self, node: &NodeSection) -> Result<(), ConfigError> {
        if let Some(problem) = self.pool_problem(node) {
            return Err(ConfigError::Value { key: "volumes.pool", value: self.pool.clone(), problem });
        }
        match self.address {
            Some(address) if address.is_unspecified() || address.is_multicast() => Err(ConfigError::Value {
                key: "volumes.address",
                value: address.to_string(),
                problem: "other hosts cannot connect to this address; specify one of this host's own"
                    .to_owned(),
            }),
            _ => Ok(()),
        }
    }

    fn pool_problem(&self, node: &NodeSection) -> Option<String> {
        let pool = self.pool.as_str();
        let path = Path::new(&self.pool);
        let is_name = |c: char| c.is_ascii_alphanumeric() || "+_.-".contains(c);
        let is_group = (1..=MAX_GROUP_BYTES).contains(&pool.len())
            && pool.chars().all(is_name)
            && !pool.starts_with(['-', '.']);
        let is_directory = path.is_absolute()
            && path.parent().is_some()
            && pool.len() <= MAX_PATH_BYTES
            && !pool.contains(char::is_control)
            && path.components().all(|part| part != Component::ParentDir);
        if is_group || pool == DEFAULT_POOL {
            None
        } else if !is_directory {
            Some(format!(
                "use the absolute path of a directory (at most {MAX_PATH_BYTES} bytes), or the name of an LVM \
                 volume group (at most {MAX_GROUP_BYTES})"
            ))
        } else if path.starts_with("/dev") {
            Some(
                "a device cannot be a pool; for LVM, use the name of the volume group, such as \"vg0\""
                    .to_owned(),
            )
        } else if path.starts_with(&node.data_dir) || path.starts_with(&node.run_dir) {
            Some(
                "use a directory outside node.data_dir and node.run_dir, which can be deleted as a whole"
                    .to_owned(),
            )
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused_key(keys: &str) -> Option<&'static str> {
        let config = crate::read(Path::new("agent.toml"), &format!("[volumes]\n{keys}"), &[]).unwrap();
        config.volumes.validate(&config.node).err().and_then(|error| error.key())
    }

    #[test]
    fn a_pool_is_a_directory_of_its_own_or_a_volume_group() {
        for keys in ["", "pool = 'vg0'", "pool = 'ubuntu-vg'", "pool = '/srv/pool'", "address = 'fd00::1'"] {
            assert_eq!(refused_key(keys), None, "{keys}");
        }
        for pool in ["", "/", "srv/pool", "-vg", "/dev/vg0", "/var/lib/muster/pool", "/srv/../run/muster"] {
            assert_eq!(refused_key(&format!("pool = {pool:?}")), Some("volumes.pool"), "{pool}");
        }
        assert_eq!(refused_key("address = '0.0.0.0'"), Some("volumes.address"));
    }
}
