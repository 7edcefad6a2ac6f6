//! Chooses the remedy when no agent can be reached.

use std::io::ErrorKind;
use std::path::Path;

use crate::context::LOCAL_SOCKET;
use crate::local;

/// The agent's default configuration file and data directory.
const AGENT_CONFIG: &str = "/etc/muster/agent.toml";
const DATA_DIR: &str = "/var/lib/muster";
/// The files of which a data directory has one if its host is a member, or is following a disaster recovery.
const IDENTITY_FILES: [&str; 2] = ["identity.json", "identity.retired.json"];

const DENIED: &str = "only root and the agent's user can open the socket: run the command with sudo, or use a context \
                      (--context NAME|FILE)";
const NO_CLUSTER: &str = "this host is in no cluster: run 'muster init' or 'muster join', or specify the agent of another \
                          host with --endpoint HOST:PORT or --context NAME|FILE";
const NOT_RUNNING: &str = "services may still be running, but nothing can fail over unless most voters have a running agent; \
                           start the agent (systemctl start muster), or specify one with --endpoint HOST:PORT or \
                           --context NAME|FILE; if the agent does not start, see 'journalctl -u muster'";

/// `tried` has each endpoint and the cause of its failure.
pub(super) fn hint(tried: &[(String, String)]) -> &'static str {
    match tried {
        [(socket, cause)] if socket.contains('/') && cause == "permission denied" => DENIED,
        [(socket, _)] if socket == LOCAL_SOCKET && is_in_no_cluster(Path::new(AGENT_CONFIG)) => NO_CLUSTER,
        _ => NOT_RUNNING,
    }
}

/// Whether the data directory is known to have no identity. A file that cannot be read leaves that unknown.
fn is_in_no_cluster(config: &Path) -> bool {
    let text = match local::read(config) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        Err(_) => return false,
    };
    let Ok(config) = toml::from_str::<toml::Table>(&text) else { return false };
    let data_dir = config.get("node").and_then(|node| node.get("data_dir")?.as_str()).unwrap_or(DATA_DIR);
    let is_missing = |file: &&str| {
        local::metadata(&Path::new(data_dir).join(file))
            .is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    IDENTITY_FILES.iter().all(is_missing)
}

#[cfg(test)]
mod tests {
    use muster_backup::IfExists;

    use super::*;

    #[test]
    fn a_socket_that_cannot_be_opened_needs_sudo() {
        let hint = |endpoint: &str, cause: &str| hint(&[(endpoint.to_owned(), cause.to_owned())]);
        assert_eq!(hint(LOCAL_SOCKET, "permission denied"), DENIED);
        assert_eq!(hint("n1:7420", "permission denied"), NOT_RUNNING);
        assert_eq!(hint("/tmp/api.sock", "connection refused"), NOT_RUNNING);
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
