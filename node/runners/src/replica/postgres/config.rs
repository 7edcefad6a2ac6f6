//! The text of the generated `postgresql.conf` and `pg_hba.conf`, and of connection strings.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::promotion::{MemberId, Quorum};
use muster_core::spec::driver::postgres::RESERVED_PARAMETERS;
use muster_core::spec::replication::NODE_PLACEHOLDER;
use nix::unistd::{AccessFlags, access};

use super::{Layout, REPLICATION_ROLE, restore_gate, slots};

/// The start of the `application_name` of a WAL receiver. Any replication connection with such a name can confirm commits.
pub(super) const STANDBY_PREFIX: &str = "muster_";
/// `wal_retrieve_retry_interval` during a failover.
pub(super) const URGENT_RETRY: Duration = Duration::from_millis(20);
/// The same for a standby that has a primary.
const FOLLOWING_RETRY: Duration = Duration::from_secs(1);
/// The same without a primary. The server logs every retry.
const IDLE_RETRY: Duration = Duration::from_secs(10);
/// The longest directory in which the path of a socket fits a socket address.
const MAX_SOCKET_DIR_BYTES: usize = 107 - "/.s.PGSQL.65535".len();
/// Where clients look for the socket by default.
const SYSTEM_SOCKET_DIR: &str = "/run/postgresql";
const SOCKET_DIRS: &str = "unix_socket_directories";
const WAL_KEEP_SIZE: &str = "1GB";
/// A `wal_keep_size` with which no WAL is removed.
pub(super) const ALL_WAL_MB: u32 = 2_000_000;
/// The default of `archive_timeout`, unless half of the `rpo` is less (A2).
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);
const SENDER_TIMEOUT: &str = "wal_sender_timeout";
/// Its value for the connections of standbys, unless the service declares one. Other replication clients may need longer.
const STANDBY_SENDER_TIMEOUT: &str = "5s";
const RECEIVER_TIMEOUT: &str = "wal_receiver_timeout";
/// The `tcp_user_timeout` of a WAL receiver, equal to the default of [`RECEIVER_TIMEOUT`]. The receiver ignores `connect_timeout`,
/// so after a long network outage it would otherwise wait up to a minute for the kernel's next connection attempt.
const RECEIVER_TCP_TIMEOUT_MS: u32 = 5000;
/// Declared parameters override these.
const DEFAULTS: [(&str, &str); 8] = [
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("synchronous_commit", "on"),
    ("listen_addresses", "*"),
    ("password_encryption", "scram-sha-256"),
    ("wal_keep_size", WAL_KEEP_SIZE),
    ("wal_receiver_status_interval", "1s"),
    (RECEIVER_TIMEOUT, "5s"),
];
/// These end the session of a client that has been unreachable for 17 s, also during a query. Each has the first version that
/// knows it. The data directory's own `postgresql.conf` overrides them too.
const LOST_CLIENTS: [(u32, &str); 4] = [
    (13, "tcp_keepalives_idle = 5\n"),
    (13, "tcp_keepalives_interval = 3\n"),
    (13, "tcp_keepalives_count = 4\n"),
    (14, "client_connection_check_interval = 2s\n"),
];
/// Reserved parameters that are unused, and may be set in the data directory's own `postgresql.conf`.
const CLEARED: [&str; 7] = [
    "primary_slot_name",
    "recovery_target",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_xid",
    "recovery_end_command",
];

/// The role for which a server is configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A standby that receives nothing.
    Detached,
    /// A standby of the primary at this address.
    Following(String),
    Primary,
}

/// The inputs of `postgresql.conf` that change during a run.
pub(super) struct Inputs<'a> {
    pub parameters: &'a BTreeMap<String, String>,
    pub role: &'a Role,
    pub member: MemberId,
    pub quorum: &'a Quorum,
    /// The delay of a delayed standby.
    pub delay: Option<Duration>,
    pub slots: slots::Parameters,
    /// The retry interval during a failover.
    pub urgent_retry: Option<Duration>,
    /// Whether the standby may read the archive now.
    pub reads_archive: bool,
    /// Whether checkpoints must remove no WAL.
    pub keeps_all_wal: bool,
    pub rpo: Option<Duration>,
    pub archive_command: &'a str,
    /// Whether this run has archived to the backup repository. The end of that needs no restart.
    pub has_had_lineage: bool,
    /// The major version.
    pub version: u32,
}

/// The directory of the runner's socket: the state directory, unless its path is too long.
pub(super) fn socket_dir(state: &Path) -> PathBuf {
    if state.as_os_str().len() <= MAX_SOCKET_DIR_BYTES {
        return state.to_owned();
    }
    PathBuf::from(format!(
        "/tmp/muster-postgres-{:.16}",
        blake3::hash(state.as_os_str().as_bytes()).to_hex().as_str()
    ))
}

/// All directories in which the server has a socket. The first is the runner's.
pub(super) fn socket_dirs(layout: &Layout, parameters: &BTreeMap<String, String>) -> Vec<PathBuf> {
    let declared = parameters.iter().find(|(name, _)| name.eq_ignore_ascii_case(SOCKET_DIRS));
    let uses_system =
        !layout.spec.data.contains(NODE_PLACEHOLDER) && access(SYSTEM_SOCKET_DIR, AccessFlags::W_OK).is_ok();
    let default = if uses_system { SYSTEM_SOCKET_DIR } else { "" };
    let others = declared.map_or(default, |(_, list)| list).split(',');
    let others = others.map(|entry| entry.trim().trim_matches('"')).filter(|entry| !entry.is_empty());
    let others = others.map(PathBuf::from).filter(|path| *path != layout.socket_dir);
    std::iter::once(layout.socket_dir.clone()).chain(others).collect()
}

/// `synchronous_standby_names`. It is never empty on a standby: a change from the empty value is slow to verify, and would
/// delay a promotion.
pub(super) fn standby_names(quorum: &Quorum, role: &Role) -> String {
    let names: Vec<_> = quorum.members.iter().map(|member| format!("{STANDBY_PREFIX}{member}")).collect();
    match (quorum.confirmed_by, role) {
        (0, Role::Primary) => String::new(),
        (0, Role::Detached | Role::Following(_)) => format!("ANY 1 ({STANDBY_PREFIX}none)"),
        (count, _) => format!("ANY {count} ({})", names.join(", ")),
    }
}

/// Quotes a value for a configuration file or a connection string.
fn quote(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// A connection string for the primary, without the password.
pub(super) fn connection_string(layout: &Layout, host: &str, application: &str) -> String {
    let tls = match layout.spec.tls.as_ref().map(|tls| &tls.ca) {
        None => "sslmode=prefer".to_owned(),
        Some(None) => "sslmode=require".to_owned(),
        Some(Some(ca)) => format!("sslmode=verify-ca sslrootcert={}", quote(ca)),
    };
    format!(
        "host={} port={} user={REPLICATION_ROLE} dbname=postgres application_name={application} {tls} gssencmode=disable \
         connect_timeout=3 keepalives_idle=5 keepalives_interval=2 keepalives_count=5",
        quote(host.trim_matches(['[', ']'])),
        layout.spec.port
    )
}

/// The timeouts in the connection string of a WAL receiver. Each is omitted if the service declares the corresponding parameter.
fn receiver_timeouts(inputs: &Inputs<'_>) -> String {
    let is_declared = |wanted: &str| inputs.parameters.keys().any(|name| name.eq_ignore_ascii_case(wanted));
    let timeouts = [
        (SENDER_TIMEOUT, format!(" options=--{SENDER_TIMEOUT}={STANDBY_SENDER_TIMEOUT}")),
        (RECEIVER_TIMEOUT, format!(" tcp_user_timeout={RECEIVER_TCP_TIMEOUT_MS}")),
    ];
    timeouts.into_iter().filter(|(name, _)| !is_declared(name)).map(|(_, option)| option).collect()
}

/// The connection string of a probe: that of a WAL receiver, with a longer timeout and a name that confirms no commits.
pub(super) fn probe_connection_string(layout: &Layout, host: &str) -> String {
    let file = quote(&layout.password_file().to_string_lossy());
    format!(
        "{} passfile={file} replication=true connect_timeout=5",
        connection_string(layout, host, "muster-probe")
    )
}

/// The parameters that replication and failover depend on.
fn reserved(layout: &Layout, inputs: &Inputs<'_>) -> Vec<(&'static str, String)> {
    let (primary, retry) = match inputs.role {
        Role::Following(host) => {
            let connection = connection_string(layout, host, &format!("{STANDBY_PREFIX}{}", inputs.member));
            let file = quote(&layout.password_file().to_string_lossy());
            (format!("{connection} passfile={file}{}", receiver_timeouts(inputs)), FOLLOWING_RETRY)
        }
        Role::Detached | Role::Primary => (String::new(), IDLE_RETRY),
    };
    let retry = inputs.urgent_retry.unwrap_or(retry);
    let sockets = socket_dirs(layout, inputs.parameters);
    let sockets: Vec<_> =
        sockets.iter().map(|path| format!("\"{}\"", path.to_string_lossy().replace('"', "\"\""))).collect();

    // Every search for WAL starts a shell while the command is set. Version 13 needs a restart to change it.
    let restore_command = match &layout.spec.archive {
        Some((_, command)) if inputs.reads_archive || inputs.version < 14 => {
            restore_gate::wrap(layout, command)
        }
        Some(_) | None => String::new(),
    };

    let mut all = vec![
        ("data_directory", layout.data.display().to_string()),
        ("hba_file", hba_path(layout).display().to_string()),
        ("port", layout.spec.port.to_string()),
        (SOCKET_DIRS, sockets.join(",")),
        ("hot_standby", "on".to_owned()),
        ("wal_log_hints", "on".to_owned()),
        ("restart_after_crash", "off".to_owned()),
        ("recovery_min_apply_delay", inputs.delay.unwrap_or_default().as_millis().to_string()),
        ("recovery_target_timeline", "latest".to_owned()),
        ("archive_command", inputs.archive_command.to_owned()),
        ("restore_command", restore_command),
        ("primary_conninfo", primary),
        ("synchronous_standby_names", standby_names(inputs.quorum, inputs.role)),
        ("wal_retrieve_retry_interval", format!("{}ms", retry.as_millis())),
    ];
    all.extend(CLEARED.map(|name| (name, String::new())));

    if inputs.keeps_all_wal {
        all.push(("wal_keep_size", ALL_WAL_MB.to_string()));
    }
    if inputs.has_had_lineage {
        all.push(("archive_mode", "on".to_owned()));
    }
    all.extend(inputs.slots.fixed.iter().cloned());
    if inputs.version >= 15 {
        all.push(("archive_library", String::new()));
    }
    if inputs.version < 16 {
        all.push(("promote_trigger_file", String::new()));
    }
    if *inputs.role == Role::Detached {
        all.extend(
            ["max_standby_archive_delay", "max_standby_streaming_delay"].map(|name| (name, "0".to_owned())),
        );
    }
    if let Some(tls) = &layout.spec.tls {
        let files = [("ssl_cert_file", tls.certificate.clone()), ("ssl_key_file", tls.key.clone())];
        all.extend([("ssl", "on".to_owned())].into_iter().chain(files));
    }
    all
}

/// `postgresql.conf`.
pub(super) fn server_file(layout: &Layout, inputs: &Inputs<'_>) -> String {
    let archive_mode = ("archive_mode", if layout.spec.archive.is_some() { "on" } else { "off" });
    let declared = inputs.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    // A former primary keeps its slots, but their clients have left.
    let kept = declared.clone().find(|(name, _)| name.eq_ignore_ascii_case("wal_keep_size"));
    let slot_limit = ("max_slot_wal_keep_size", kept.map_or(WAL_KEEP_SIZE, |(_, size)| size));
    let slot_limit =
        (matches!(inputs.role, Role::Following(_)) && !inputs.slots.keeps_copies).then_some(slot_limit);
    // The first commit of a new timeline waits until a standby has created a segment for it.
    let sparse = inputs.urgent_retry.map(|_| ("wal_init_zero", "off"));
    let defaults = DEFAULTS.into_iter().chain([archive_mode]).chain(sparse).chain(slot_limit);
    let reserved = reserved(layout, inputs);
    let all = defaults.chain(declared).chain(reserved.iter().map(|(name, value)| (*name, value.as_str())));
    // The last value of each name remains.
    let merged: BTreeMap<_, _> = all.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    let lines: String = merged.iter().map(|(name, value)| format!("{name} = {}\n", quote(value))).collect();
    let own = quote(&layout.data.join("postgresql.conf").to_string_lossy());
    let mut first: String =
        LOST_CLIENTS.iter().filter(|(since, _)| inputs.version >= *since).map(|(_, line)| *line).collect();
    if layout.spec.archive.is_some() {
        let timeout = inputs.rpo.map_or(ARCHIVE_TIMEOUT, |rpo| ARCHIVE_TIMEOUT.min(rpo / 2));
        first += &format!("archive_timeout = {}\n", timeout.as_secs().max(1));
    }
    format!(
        "# Generated by Muster. Set parameters in the service file.\n{first}include_if_exists {own}\n{lines}"
    )
}

pub(super) fn hba_path(layout: &Layout) -> PathBuf {
    layout.state.join("pg_hba.conf")
}

/// `pg_hba.conf`.
pub(super) fn hba_file(layout: &Layout, peers: &BTreeSet<IpAddr>, declared: &[String]) -> String {
    let kind = if layout.spec.tls.is_some() { "hostssl" } else { "host" };
    let mut lines = vec![
        "# Generated by Muster. Set hba in the service file.".to_owned(),
        format!("local all,replication \"{}\" peer", layout.user),
    ];
    lines.extend(peers.iter().map(|address| {
        let bits = if address.is_ipv4() { 32 } else { 128 };
        format!("{kind} replication,postgres {REPLICATION_ROLE} {address}/{bits} scram-sha-256")
    }));
    lines.extend_from_slice(declared);
    lines.push("local all all peer\n".to_owned());
    lines.join("\n")
}

/// The name that a line of a configuration file sets, in lower case.
pub(super) fn parameter_name(line: &str) -> String {
    let is_part = |c: &char| c.is_ascii_alphanumeric() || "_.".contains(*c);
    line.trim_start().chars().take_while(is_part).collect::<String>().to_ascii_lowercase()
}

/// Whether a line of a configuration file sets a parameter that Muster must control.
pub(super) fn is_reserved(line: &[u8]) -> bool {
    let name = parameter_name(&String::from_utf8_lossy(line));
    [SOCKET_DIRS, "sync_replication_slots", "synchronized_standby_slots"].contains(&name.as_str())
        || RESERVED_PARAMETERS.contains(&name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_primary_runs_without_standby_names() {
        let quorum = |confirmed_by| Quorum { members: [0, 4].into(), confirmed_by };
        assert_eq!(standby_names(&quorum(1), &Role::Primary), "ANY 1 (muster_0, muster_4)");
        assert_eq!(standby_names(&quorum(0), &Role::Primary), "");
        assert_eq!(standby_names(&quorum(0), &Role::Detached), "ANY 1 (muster_none)");
    }

    #[test]
    fn values_cannot_leave_their_quotes() {
        assert_eq!(quote(r"a'b\"), r"'a\'b\\'");
    }

    #[test]
    fn long_paths_get_distinct_short_socket_directories() {
        let [one, two] = ["a", "b"].map(|name| socket_dir(&Path::new("/srv").join(name.repeat(100))));
        assert!(one != two && one.as_os_str().len() <= MAX_SOCKET_DIR_BYTES);
        assert_eq!(socket_dir(Path::new("/srv/db.muster")), Path::new("/srv/db.muster"));
    }

    #[test]
    fn reserved_names_match_whole_and_in_any_case() {
        let lines = [" Primary_Conninfo='x'", "port 5", "portal.x = 1", "# port = 1", "work_mem = 1"];
        assert_eq!(lines.map(|line| is_reserved(line.as_bytes())), [true, true, false, false, false]);
    }
}
