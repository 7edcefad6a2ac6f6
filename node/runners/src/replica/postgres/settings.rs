//! Validates changed settings, remembers the last valid ones, and reloads the server's configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use muster_core::promotion::{Directive, Settings};
use nix::sys::signal::Signal;

use super::config::{self, Inputs};
use super::{POLL_INTERVAL, Postgres, replace_file, restore_gate, tools};
use crate::replica::backend::Error;
use crate::replica::data_dir::write_durably;
use crate::replica::{log_line, process_tree};
use crate::task_clock::{self, Instant, sleep, timeout};

/// The last valid settings, in the state directory.
const ACCEPTED_FILE: &str = "settings.json";
/// A parameter that numbers the generated files, so that a session can tell which one it has loaded.
const REVISION: &str = "muster.configuration";
/// In the value of a parameter, the host part of this instance's address.
const ADDRESS_PLACEHOLDER: &str = "${MUSTER_ADDRESS}";
/// The time limit of a reload.
const RELOAD_TIME: Duration = Duration::from_secs(3);
/// The time limit of a name lookup.
const LOOKUP_TIME: Duration = Duration::from_secs(1);
/// The host names of peers are looked up again after this time.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(60);

type Parameters = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct State {
    accepted: Settings,
    /// Declared values that were refused, with the reason.
    invalid_parameters: Option<(Parameters, String)>,
    invalid_hba: Option<(Vec<String>, String)>,
    /// The addresses of each peer, and the time of their lookup.
    peers: BTreeMap<String, (Vec<IpAddr>, Instant)>,
    /// The `postgresql.conf` and `pg_hba.conf` that the server is known to have loaded.
    loaded: Option<(String, String)>,
    revision: u64,
}

impl State {
    pub fn parameters(&self) -> &Parameters {
        &self.accepted.parameters
    }

    pub fn is_loaded(&self) -> bool {
        self.loaded.is_some()
    }

    /// Makes the next [`Postgres::configure`] reload the server.
    pub fn invalidate(&mut self) {
        self.loaded = None;
    }

    fn problem(&self) -> Option<String> {
        let parameters = self.invalid_parameters.iter().map(|(_, reason)| reason.as_str());
        let all: Vec<_> =
            parameters.chain(self.invalid_hba.iter().map(|(_, reason)| reason.as_str())).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// Host names are resolved here: with a name in `pg_hba.conf`, the server would look up every client's address.
    async fn resolve_peers(&mut self, directive: &Directive) {
        let now = task_clock::now();
        self.peers.retain(|host, _| directive.peers.values().any(|peer| peer == host));
        for host in directive.peers.values() {
            let (addresses, due) = self.peers.entry(host.clone()).or_insert((Vec::new(), now));
            if now < *due {
                continue;
            }
            let lookup = tokio::net::lookup_host((host.trim_matches(['[', ']']), 0));
            if let Ok(Ok(found)) = timeout(LOOKUP_TIME, lookup).await {
                *addresses = found.map(|address| address.ip()).collect();
            }
            *due = now + if addresses.is_empty() { 5 * LOOKUP_TIME } else { LOOKUP_INTERVAL };
        }
    }

    fn peer_addresses(&self) -> BTreeSet<IpAddr> {
        // A connection to any IPv4 loopback address comes from 127.0.0.1.
        let source = |address: &IpAddr| match address {
            IpAddr::V4(address) if address.is_loopback() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V4(_) | IpAddr::V6(_) => *address,
        };
        self.peers.values().flat_map(|(addresses, _)| addresses).map(source).collect()
    }
}

/// PostgreSQL accepts these values in a configuration file, but cannot run a standby with them.
fn check_replication(parameters: &Parameters) -> Result<(), String> {
    const FORBIDDEN: [(&str, &str); 2] = [("wal_level", "minimal"), ("max_wal_senders", "0")];
    let is_set = |(name, value): &(&str, &str)| {
        parameters
            .iter()
            .any(|(key, text)| key.eq_ignore_ascii_case(name) && text.eq_ignore_ascii_case(value))
    };
    FORBIDDEN
        .into_iter()
        .find(is_set)
        .map_or(Ok(()), |(name, value)| Err(format!("{name} = {value} prevents replication")))
}

impl Postgres {
    pub(super) fn config_path(&self) -> PathBuf {
        self.layout.state.join("postgresql.conf")
    }

    pub(super) fn server_file(&self, directive: &Directive, parameters: &Parameters) -> String {
        let address = directive.peers.get(&directive.member).map_or("", |host| host.trim_matches(['[', ']']));
        let expand =
            |(name, value): (&String, &String)| (name.clone(), value.replace(ADDRESS_PLACEHOLDER, address));
        let inputs = Inputs {
            parameters: &parameters.iter().map(expand).collect(),
            role: &self.role,
            member: directive.member,
            quorum: &directive.quorum,
            delay: directive.delay(),
            slots: self.slots.parameters(directive, &self.role),
            urgent_retry: (task_clock::now() < self.urgent_until).then_some(self.urgent_retry),
            reads_archive: restore_gate::is_open(&self.layout),
            keeps_all_wal: self.archiver.keeps_all_wal,
            rpo: directive.rpo,
            archive_command: self.archive_command(),
            has_had_lineage: self.lineage.has_begun(),
            version: self.running.version,
        };
        config::server_file(&self.layout, &inputs)
    }

    fn hba_file(&self, declared: &[String]) -> String {
        config::hba_file(&self.layout, &self.settings.peer_addresses(), declared)
    }

    fn files(&self, directive: &Directive) -> (String, String) {
        let accepted = &self.settings.accepted;
        (self.server_file(directive, &accepted.parameters), self.hba_file(&accepted.hba))
    }

    fn write_files(&mut self, (server, hba): &(String, String)) -> Result<(), Error> {
        self.settings.loaded = None;
        self.settings.revision += 1;
        self.strip_overrides()?;
        replace_file(&config::hba_path(&self.layout), hba)?;
        replace_file(&self.config_path(), &format!("{server}{REVISION} = {}\n", self.settings.revision))
    }

    /// `ALTER SYSTEM` overrides the generated file, and its settings travel with copies and rewinds.
    fn strip_overrides(&self) -> Result<(), Error> {
        let path = self.layout.data.join("postgresql.auto.conf");
        let Ok(text) = fs::read(&path) else { return Ok(()) };
        let (reserved, kept): (Vec<&[u8]>, Vec<&[u8]>) =
            text.split_inclusive(|byte| *byte == b'\n').partition(|line| config::is_reserved(line));
        for line in &reserved {
            let name = config::parameter_name(&String::from_utf8_lossy(line));
            log_line(format_args!("removing {name} from {}: Muster sets this parameter", path.display()));
        }
        if reserved.is_empty() { Ok(()) } else { write_durably(&path, &kept.concat()) }
    }

    fn accept(&mut self, settings: Settings) -> Result<(), Error> {
        let json = serde_json::to_vec(&settings).map_err(|error| Error::Fatal(error.to_string()))?;
        write_durably(&self.layout.state.join(ACCEPTED_FILE), &json)?;
        self.settings.accepted = settings;
        self.health.check_now();
        Ok(())
    }

    async fn check_parameters(&mut self, directive: &Directive) -> Result<(), Error> {
        let declared = &directive.settings.parameters;
        self.settings.invalid_parameters.take_if(|(invalid, _)| invalid != declared);
        if *declared == self.settings.accepted.parameters || self.settings.invalid_parameters.is_some() {
            return Ok(());
        }
        let candidate = self.layout.state.join("candidate.conf");
        replace_file(&candidate, &self.server_file(directive, declared))?;
        let result = tools::read_parameter(&self.layout, &candidate, "port").await?;
        super::remove_file(&candidate)?;
        match result.and_then(|_| check_replication(declared)) {
            Ok(()) => {
                self.accept(Settings { parameters: declared.clone(), ..self.settings.accepted.clone() })?
            }
            Err(reason) => {
                let problem = format!(
                    "the parameters are invalid, so the previous ones remain in effect: {reason}; correct the service file"
                );
                log_line(&problem);
                self.settings.invalid_parameters = Some((declared.clone(), problem));
            }
        }
        Ok(())
    }

    /// Only a running server can check `pg_hba.conf`. It reads the file for that without applying it.
    async fn check_hba(&mut self, directive: &Directive) -> Result<(), Error> {
        let declared = &directive.settings.hba;
        self.settings.invalid_hba.take_if(|(invalid, _)| invalid != declared);
        if *declared == self.settings.accepted.hba || self.settings.invalid_hba.is_some() {
            return Ok(());
        }
        let path = config::hba_path(&self.layout);
        let text = self.hba_file(declared);
        replace_file(&path, &text)?;
        let errors =
            self.session.rows("SELECT line_number, error FROM pg_hba_file_rules WHERE type IS NULL").await;
        replace_file(&path, &self.hba_file(&self.settings.accepted.hba))?;
        let errors = errors?;
        let Some(row) = errors.first() else {
            return self.accept(Settings { hba: declared.clone(), ..self.settings.accepted.clone() });
        };
        let line =
            row.number::<usize>("line_number").and_then(|number| text.lines().nth(number.checked_sub(1)?));
        // The options of a line can contain a password.
        let line: Vec<_> =
            line.unwrap_or_default().split_whitespace().take_while(|word| !word.contains('=')).collect();
        let problem = format!(
            "the hba line {:?} is invalid, so the previous lines remain in effect: {}; correct the service file",
            line.join(" "),
            row.text("error")
        );
        log_line(&problem);
        self.settings.invalid_hba = Some((declared.clone(), problem));
        Ok(())
    }

    /// Writes the configuration for a server that is about to start.
    pub(super) async fn configure_offline(&mut self, directive: &Directive) -> Result<(), Error> {
        let stored = fs::read(self.layout.state.join(ACCEPTED_FILE)).ok();
        self.settings.accepted =
            stored.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        self.settings.invalid_parameters = None;
        self.provide_certificate(directive)?;
        self.strip_overrides()?;
        self.check_parameters(directive).await?;
        self.settings.resolve_peers(directive).await;
        let files = self.files(directive);
        self.write_files(&files)?;
        self.read_wal_level().await?;
        let complete = self.files(directive);
        if complete != files {
            self.write_files(&complete)?;
        }
        self.settings.loaded = Some(complete);
        Ok(())
    }

    /// Brings the running server's configuration up to date. On return, the runner's session has loaded it; other processes
    /// may not have yet.
    pub(super) async fn configure(&mut self, directive: &Directive) -> Result<(), Error> {
        self.check_parameters(directive).await?;
        self.check_hba(directive).await?;
        self.settings.resolve_peers(directive).await;
        let files = self.files(directive);
        if self.settings.loaded.as_ref() == Some(&files) {
            return Ok(());
        }
        self.running.note_standby_names(config::standby_names(&directive.quorum, &self.role));
        self.write_files(&files)?;
        self.session.rows("SELECT pg_reload_conf()").await?;
        let deadline = task_clock::now() + RELOAD_TIME;
        let query = format!("SELECT current_setting('{REVISION}', true) AS revision");
        while self.session.row(&query).await?.number("revision") != Some(self.settings.revision) {
            if task_clock::now() >= deadline {
                return Err(self.reload_error().await);
            }
            sleep(POLL_INTERVAL / 2).await;
        }
        self.settings.loaded = Some(files);
        Ok(())
    }

    /// The same for a server that accepts no connections. On return, the postmaster has forwarded the reload.
    pub(super) async fn configure_by_signal(&mut self, directive: &Directive) -> Result<(), Error> {
        self.settings.resolve_peers(directive).await;
        self.running.note_standby_names(config::standby_names(&directive.quorum, &self.role));
        self.write_files(&self.files(directive))?;
        self.send_reload_signal();
        self.session.ping().await
    }

    /// The signal would kill a postmaster that has no handler yet. It installs one before it reads the files.
    pub(super) fn send_reload_signal(&self) {
        if self.server.pid().is_some_and(|pid| !process_tree::lacks_handler(pid, Signal::SIGHUP)) {
            self.server.signal(Signal::SIGHUP);
        }
    }

    /// Lets a base backup be restored without the parameters of the service. With `hot_standby`, the recovery would stop unless
    /// `max_connections` and similar parameters are as high as they were on the primary.
    pub(super) fn prepare_for_restores(&self) -> Result<(), Error> {
        const LINE: &str = "hot_standby = off # Added by Muster, for restores of base backups. Muster itself overrides it.\n";
        // Debian keeps this file in /etc, and PostgreSQL does not start without it.
        const HBA: &str = "# Added by Muster, for restores of base backups. Muster itself uses another file.\nlocal all all peer\n";
        let hba = self.layout.data.join("pg_hba.conf");
        if hba.symlink_metadata().is_err() {
            write_durably(&hba, HBA.as_bytes())?;
        }
        let path = self.layout.data.join("postgresql.conf");
        let text = fs::read(&path).map_err(Error::io("read", &path))?;
        if String::from_utf8_lossy(&text).contains(LINE) {
            return Ok(());
        }
        write_durably(&path, &[&text, &b"\n"[..], LINE.as_bytes()].concat())
    }

    /// Returns a failure as a problem: a server that cannot reload its configuration still serves clients.
    pub(super) async fn try_configure(&mut self, directive: &Directive) -> Result<Option<String>, Error> {
        match self.configure(directive).await {
            Ok(()) => Ok(self.settings.problem()),
            Err(Error::Failed(problem)) => Ok(Some(problem)),
            Err(error) => Err(error),
        }
    }

    async fn reload_error(&self) -> Error {
        let cause = match tools::read_parameter(&self.layout, &self.config_path(), "port").await {
            Ok(Err(reason)) => format!("{reason}; correct the file in {}", self.layout.data.display()),
            Ok(Ok(_)) | Err(_) => "see the task's log".to_owned(),
        };
        Error::Failed(format!("PostgreSQL has not reloaded its configuration: {cause}"))
    }
}
