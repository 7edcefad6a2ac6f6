//! Chooses the remedy when no agent can be reached.

use std::io::ErrorKind;
use std::path::Path;

use crate::context::local_agent::{AGENT_CONFIG, AgentConfig};
use crate::context::{Endpoint, LOCAL_SOCKET};
use crate::local;

/// The files of which a data directory has one if its host is a member, or is following a disaster recovery.
const IDENTITY_FILES: [&str; 2] = ["identity.json", "identity.retired.json"];

const DENIED: &str = "only root and the agent's user can open the socket: run the command with sudo, or use a context \
                      (--context NAME|FILE)";
const NO_CLUSTER: &str = "no context is selected, and this host is in no cluster: run 'musterctl setup HOST...' to form a \
                          cluster over SSH or to get the context of an existing one, or select a context with \
                          --context NAME|FILE; 'muster init' and 'muster join' make this host itself a node";
const OVER_SSH: &str = "services may still be running; check that 'ssh HOST' logs in without a prompt, and that the agent \
                        runs there (systemctl status muster)";
pub(super) const LOGIN_REFUSED: &str = "run 'ssh HOST' to verify the host's key and your own, because musterctl cannot \
                                        prompt; ssh:// also needs root, or sudo without a password";
const NOT_RUNNING: &str = "services may still be running, but nothing can fail over unless most voters have a running agent; \
                           start the agent (systemctl start muster), or specify one with --endpoint HOST:PORT or \
                           --context NAME|FILE; if the agent does not start, see 'journalctl -u muster'";

/// `tried` has each endpoint and the cause of its failure.
pub(super) fn hint(tried: &[(String, String)], is_denied: bool) -> &'static str {
    match tried {
        [(socket, _)] if is_denied && socket.contains('/') => DENIED,
        [(socket, _)] if socket == LOCAL_SOCKET && is_in_no_cluster(Path::new(AGENT_CONFIG)) => NO_CLUSTER,
        _ if tried.iter().any(|(endpoint, _)| uses_ssh(endpoint)) => OVER_SSH,
        _ => NOT_RUNNING,
    }
}

fn uses_ssh(endpoint: &str) -> bool {
    Endpoint::parse(endpoint).is_ok_and(|endpoint| endpoint.ssh_destination().is_some())
}

/// Whether the data directory is known to have no identity. A file that cannot be read leaves that unknown.
fn is_in_no_cluster(config: &Path) -> bool {
    let Ok(config) = AgentConfig::read(config) else { return false };
    let is_missing = |file: &&str| {
        local::metadata(&config.data_dir().join(file)).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    IDENTITY_FILES.iter().all(is_missing)
}

#[cfg(test)]
mod tests {
    use muster_backup::IfExists;

    use super::*;

    #[test]
    fn a_socket_that_cannot_be_opened_needs_sudo() {
        let hint = |endpoint: &str, is_denied| hint(&[(endpoint.to_owned(), String::new())], is_denied);
        assert_eq!(hint(LOCAL_SOCKET, true), DENIED);
        assert_eq!(hint("n1:7420", true), NOT_RUNNING);
        assert_eq!(hint("/tmp/api.sock", false), NOT_RUNNING);
        assert_eq!(hint("ssh://h1", false), OVER_SSH);
    }

    #[test]
    fn a_host_is_in_no_cluster_until_its_data_directory_has_an_identity() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            local::store(&directory.path().join(name), text.as_bytes(), IfExists::Fail).unwrap();
        };
        write("agent.toml", &format!("[node]\ndata_dir = '{}'\n", directory.path().display()));
        let config = directory.path().join("agent.toml");
        assert!(is_in_no_cluster(&config));
        write("identity.json", "{}");
        assert!(!is_in_no_cluster(&config));
    }
}
