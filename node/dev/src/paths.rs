//! The file locations of a development cluster, and the command lines that are printed for it.

use std::path::{Path, PathBuf};

/// The command that runs musterctl on this machine: the binary next to this program, or `cargo run`.
pub(super) fn musterctl(exe: &Path) -> String {
    let beside = exe.with_file_name("musterctl");
    if beside.is_file() {
        beside.display().to_string()
    } else {
        // Use this program's profile, for which most dependencies are already built.
        let profile = if cfg!(debug_assertions) { "" } else { " --release" };
        format!("cargo run -q{profile} -p musterctl --")
    }
}

/// The context file of the cluster's operator.
pub(super) fn context(dir: &Path) -> PathBuf {
    dir.join("context.toml")
}

/// Locked while the directory is in use.
pub(super) fn lock(dir: &Path) -> PathBuf {
    dir.join("lock")
}

/// The example service.
pub(super) fn example(dir: &Path) -> PathBuf {
    dir.join("hello.toml")
}

/// The service file of the PostgreSQL example.
pub(super) fn postgres_example(dir: &Path) -> PathBuf {
    dir.join("postgres.toml")
}

/// The service file of the web example.
pub(super) fn web_example(dir: &Path) -> PathBuf {
    dir.join("web.toml")
}

/// The certificate of the web example, without its key.
pub(super) fn web_certificate(dir: &Path) -> PathBuf {
    dir.join("web.crt")
}

/// The files of the shop example.
pub(super) fn shop_example(dir: &Path) -> PathBuf {
    dir.join("shop")
}

/// The parent of a node's own `/var/lib` and `/run`, if it has them.
pub(super) fn private_root(node_dir: &Path) -> PathBuf {
    node_dir.join("root")
}

/// The libpq password file of the PostgreSQL example.
pub(super) fn password_file(dir: &Path) -> PathBuf {
    dir.join("postgres.pgpass")
}

/// The parent of a node's PostgreSQL data directory.
pub(super) fn postgres_home(dir: &Path, node: &str) -> PathBuf {
    dir.join(node).join("postgres")
}

/// The directory to which services write their timestamps.
pub(super) fn stamps(dir: &Path) -> PathBuf {
    dir.join("stamps")
}

/// The socket of a node's agent.
pub(super) fn api_socket(dir: &Path, node: &str) -> PathBuf {
    dir.join(node).join("run").join("api.sock")
}
