//! Witnesses that run as instances of `muster@.service`, each with its own user, ports and directories.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use muster_config::{Config, ConfigError, DEFAULT_PORT, RoleName};

use crate::command::{CommandError, print_line};
use crate::node::NodeError;

/// Contains one configuration file, `NAME.toml`, for each instance.
const CONFIG_DIR: &str = "/etc/muster/witness";
/// Followed by the instance name, this is the name of the instance's user and directories.
const PREFIX: &str = "muster-";
/// A user name has at most 31 characters, including the prefix.
const MAX_NAME_CHARS: usize = 24;
/// The number of port pairs, above those of an ordinary agent, from which a new instance gets its ports.
const MAX_PORT_PAIRS: u16 = 100;

/// An instance of `muster@.service`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Witness {
    name: String,
}

impl Witness {
    /// Returns the instance that a configuration file belongs to, or `None` for a file in another directory.
    ///
    /// # Errors
    /// If the file name cannot be used in the names of a unit and a user.
    pub(super) fn of_file(path: &Path) -> Result<Option<Self>, CommandError> {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        if path.parent() != Some(Path::new(CONFIG_DIR)) {
            return Ok(None);
        }
        let name = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".toml"));
        name.and_then(Self::named).map(Some).ok_or_else(|| {
            let problem = format!(
                "the file of a witness must be named NAME.toml, where NAME consists of 1 to {MAX_NAME_CHARS} \
                 lowercase letters, digits and hyphens and starts with a letter or digit"
            );
            invalid("--config", &path, problem)
        })
    }

    /// Returns the instance that uses the data directory of this configuration, if there is one.
    pub(super) fn of_config(config: &Config) -> Option<Self> {
        let witness = Self::named(config.node.data_dir.file_name()?.to_str()?.strip_prefix(PREFIX)?)?;
        (witness.check(config).is_ok() && witness.file().exists()).then_some(witness)
    }

    fn named(name: &str) -> Option<Self> {
        let is_valid = (1..=MAX_NAME_CHARS).contains(&name.len())
            && !name.starts_with('-')
            && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
        is_valid.then(|| Self { name: name.to_owned() })
    }

    /// The agent's unit, which also starts the guard's.
    pub(super) fn unit(&self) -> String {
        format!("muster@{}.service", self.name)
    }

    /// The options of `journalctl` that select the logs of both units.
    pub(super) fn journal_options(&self) -> String {
        format!("-u muster@{0} -u muster-guard@{0}", self.name)
    }

    fn user(&self) -> String {
        format!("{PREFIX}{}", self.name)
    }

    fn file(&self) -> PathBuf {
        Path::new(CONFIG_DIR).join(format!("{}.toml", self.name))
    }

    fn data_dir(&self) -> PathBuf {
        Path::new("/var/lib").join(self.user())
    }

    fn run_dir(&self) -> PathBuf {
        Path::new("/run").join(self.user())
    }

    /// Writes the configuration if it is missing, checks it, and creates the user. `own` is this host's address on the
    /// route to the cluster.
    ///
    /// # Errors
    /// If there is no such address, the configuration does not suit the units, or the system refuses.
    pub(super) fn prepare(&self, own: Option<IpAddr>) -> Result<(), CommandError> {
        let file = self.file();
        let Some(own) = own else {
            let problem = "a witness needs a network route to an existing cluster; run 'muster join' with the \
                           address of one of its hosts";
            return Err(invalid("--config", &file, problem.to_owned()));
        };
        if !file.exists() {
            self.write_config(own)?;
        }
        let config = muster_config::load(Some(&file), &[]).map_err(NodeError::from)?;
        self.check(&config)?;
        self.create_user()
    }

    fn write_config(&self, own: IpAddr) -> Result<(), CommandError> {
        let file = self.file();
        let taken = configured_ports();
        let is_free = |port: u16| {
            !taken.contains(&port)
                && TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok()
                && UdpSocket::bind((own, port)).is_ok()
        };
        let Some(port) = first_port_pair(is_free) else {
            let problem = format!(
                "none of the {MAX_PORT_PAIRS} port pairs above {DEFAULT_PORT} is free; write this file with \
                 other ports in node.listen and http.listen"
            );
            return Err(invalid("--config", &file, problem));
        };
        let listen = SocketAddr::new(own, port);
        // The instance's user reads the file, whatever root's umask is.
        let written = std::fs::create_dir_all(CONFIG_DIR)
            .and_then(|()| std::fs::set_permissions(CONFIG_DIR, Permissions::from_mode(0o755)))
            .and_then(|()| std::fs::write(&file, self.config_text(listen)))
            .and_then(|()| std::fs::set_permissions(&file, Permissions::from_mode(0o644)));
        written.map_err(|source| CommandError::WriteConfig { path: file.clone(), source })?;
        print_line(&format!(
            "wrote {}; the cluster's hosts must reach {listen} by TCP and UDP",
            file.display()
        ));
        Ok(())
    }

    fn config_text(&self, listen: SocketAddr) -> String {
        format!(
            "# The witness {}. The units require this role and these directories.\n\n\
             [node]\nrole     = \"witness\"\ndata_dir = \"{}\"\nrun_dir  = \"{}\"\nlisten   = [\"{listen}\"]\n\n\
             [http]\nlisten = [\"127.0.0.1:{}\"]\n",
            self.unit(),
            self.data_dir().display(),
            self.run_dir().display(),
            listen.port() + 1,
        )
    }

    /// The units cannot run services, and allow writes to only two directories.
    fn check(&self, config: &Config) -> Result<(), CommandError> {
        let required = |value: &Path| {
            format!("{} requires \"{}\"; set it in {}", self.unit(), value.display(), self.file().display())
        };
        if config.node.role != RoleName::Witness {
            let role = muster_core::command::Role::from(config.node.role).as_str();
            return Err(invalid("node.role", Path::new(role), required(Path::new("witness"))));
        }
        for (key, actual, expected) in [
            ("node.data_dir", &config.node.data_dir, self.data_dir()),
            ("node.run_dir", &config.node.run_dir, self.run_dir()),
        ] {
            if *actual != expected {
                return Err(invalid(key, actual, required(&expected)));
            }
        }
        Ok(())
    }

    /// Creates the system user, unless it exists.
    fn create_user(&self) -> Result<(), CommandError> {
        let line = format!("u {} - \"Muster witness {}\"", self.user(), self.name);
        super::run("systemd-sysusers", &["--inline", &line]).map_err(|detail| CommandError::Io {
            operation: format!("creating the user {} with systemd-sysusers", self.user()),
            source: std::io::Error::other(detail),
        })
    }

    /// Makes systemd give the files that root has just written to the instance's user. It does so for the whole data
    /// directory when the unit starts, but only if the directory itself has another owner.
    ///
    /// # Errors
    /// If the owner cannot be changed.
    pub(super) fn reset_owner(&self) -> Result<(), CommandError> {
        let directory = self.data_dir();
        std::os::unix::fs::lchown(&directory, Some(0), Some(0)).map_err(|source| CommandError::Io {
            operation: format!("changing the owner of {}", directory.display()),
            source,
        })
    }
}

fn invalid(key: &'static str, value: &Path, problem: String) -> CommandError {
    NodeError::from(ConfigError::Value { key, value: value.display().to_string(), problem }).into()
}

/// The ports of all instances, including those that are stopped.
fn configured_ports() -> BTreeSet<u16> {
    let files = std::fs::read_dir(CONFIG_DIR).into_iter().flatten().flatten();
    let configs = files.filter_map(|file| muster_config::load(Some(&file.path()), &[]).ok());
    let addresses = configs.flat_map(|config| [config.node.listen, config.admin.listen, config.http.listen]);
    addresses.flatten().map(|address| address.port()).collect()
}

/// Returns the lower of the first two free ports: one for the cluster, the next for HTTP.
fn first_port_pair(is_free: impl Fn(u16) -> bool) -> Option<u16> {
    (1..=MAX_PORT_PAIRS).map(|pair| DEFAULT_PORT + 2 * pair).find(|port| is_free(*port) && is_free(port + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shop() -> Witness {
        Witness::named("shop").unwrap()
    }

    fn written() -> String {
        shop().config_text("10.0.0.3:7422".parse().unwrap())
    }

    #[test]
    fn the_file_name_selects_the_instance() {
        let of = |path: &str| Witness::of_file(Path::new(path));
        assert_eq!(of("/etc/muster/witness/shop.toml").unwrap(), Some(shop()));
        assert_eq!(of("/etc/muster/agent.toml").unwrap(), None);
        let long = format!("{}.toml", "a".repeat(MAX_NAME_CHARS + 1));
        for name in ["shop", ".toml", "Shop.toml", "-a.toml", "a b.toml", "a\".toml", "a%i.toml", &long] {
            assert_eq!(of(&format!("{CONFIG_DIR}/{name}")).unwrap_err().exit_status(), 78, "{name}");
        }
    }

    #[test]
    fn the_written_configuration_suits_the_units() {
        let config = muster_config::read(&shop().file(), &written(), &[]).unwrap();
        shop().check(&config).unwrap();
        assert_eq!((config.node.listen[0].port(), config.http.listen[0].port()), (7422, 7423));
        let guard = include_str!("../../../../deploy/systemd/muster-guard@.service").replace("%i", "shop");
        let (run_dir, data_dir) = (config.node.run_dir.display(), config.node.data_dir.display());
        assert!(guard.contains(&format!("--run-dir {run_dir} --data-dir {data_dir}\n")));
        let agent = include_str!("../../../../deploy/systemd/muster@.service").replace("%i", "shop");
        assert!(agent.contains(&format!("--config {}\n", shop().file().display())));
        assert!(agent.contains(&format!("\nUser={}\n", shop().user())));
    }

    #[test]
    fn another_role_or_directory_is_refused() {
        for (old, new, key) in [
            ("\"witness\"", "\"auto\"", "node.role"),
            ("/var/lib/muster-shop", "/var/lib/muster", "node.data_dir"),
            ("/run/muster-shop", "/run/muster", "node.run_dir"),
        ] {
            let config = muster_config::read(&shop().file(), &written().replace(old, new), &[]).unwrap();
            let error = shop().check(&config).unwrap_err().to_string();
            assert!(error.contains(key) && error.contains("/etc/muster/witness/shop.toml"), "{error}");
        }
    }

    #[test]
    fn both_ports_of_a_pair_must_be_free() {
        assert_eq!(first_port_pair(|_| true), Some(7422));
        assert_eq!(first_port_pair(|port| ![7422, 7425].contains(&port)), Some(7426));
        assert_eq!(first_port_pair(|_| false), None);
    }
}
