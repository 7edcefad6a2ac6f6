//! The settings of a database that a file may omit. Those that locate its data are fixed by the first `apply`: from then on, an
//! omitted one has the value that the service already has.

use std::collections::BTreeSet;

use super::engine::{DEFAULT_KEEP_OLD_DATA, Engine, EngineSettings, Listen};
use crate::id::{SecretName, ServiceName, TaskName};
use crate::spec::driver::postgres::{
    DEFAULT_PORT, DERIVED, LISTEN_ADDRESSES, OLDEST_VERSION, Parameter, PostgresEntry, Programs, TlsKey,
};
use crate::spec::file::{Choice, EngineEntry, ModeName, PortEntry, SecretEntry, ServiceEntry, TaskEntry};
use crate::spec::port::HostPort;
use crate::spec::validate::{SpecError, wrong};
use crate::spec::{Driver, Mode, PortSpec, PostgresSpec, ServedBy, ServiceSpec, TaskSpec};

/// A database is published at the sum of this and its own port.
pub const PUBLISH_OFFSET: u16 = 10_000;
/// Stands for "all", which `keep_old_data` of an [`Engine`] cannot express.
const MANY_OLD_DIRECTORIES: u32 = 1000;

/// A setting that a file omits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Omitted {
    /// The number of instances.
    Count,
    /// The port of the server.
    Port,
    /// The service's named ports.
    NamedPorts,
    /// The version of PostgreSQL.
    Version,
    /// The data directory.
    Data,
    /// The number of old data directories to keep.
    KeepOldData,
    /// The lines of `pg_hba.conf`.
    Hba,
    /// The addresses on which the server listens.
    ListenAddresses,
}

/// The defaults that were written into the entry of a database task.
#[derive(Default)]
pub(in crate::spec) struct Filled {
    pub generated: BTreeSet<SecretName>,
    pub omitted: BTreeSet<Omitted>,
}

fn is_database(task: &TaskEntry) -> bool {
    task.postgres.is_some() || task.redis.is_some() || task.valkey.is_some() || task.mariadb.is_some()
}

/// Writes the defaults into a service's entry. They affect only files that would otherwise be refused.
pub(in crate::spec) fn fill(entry: &mut ServiceEntry) -> Result<Filled, SpecError> {
    if let [only] = &mut entry.task[..]
        && only.name.is_none()
    {
        only.name = TaskName::new(if is_database(only) { "server" } else { "main" }).ok();
    }

    let mut filled = Filled::default();
    let has_virtual_ip = entry.task.iter().any(|task| task.vip.is_some() || task.claim.is_some());
    let only_named_port = match (&entry.port[..], entry.task.len()) {
        ([PortEntry { port: Some(HostPort::Fixed(port)), .. }], 1) => Some(*port),
        _ => None,
    };
    let Some((service, task)) = entry.name.as_ref().zip(entry.task.iter_mut().find(|task| is_database(task)))
    else {
        return Ok(filled);
    };
    let is_short = entry.mode.is_none();
    let at = format!("task.{}", task.name.as_ref().map_or("", TaskName::as_str));
    let (port_name, stated_port, default_port) = if let Some(postgres) = &mut task.postgres {
        filled.postgres(postgres, service, &at)?;
        // In a service with `mode`, the other keys have had defaults since the first release.
        if !is_short {
            return Ok(filled);
        }
        filled.postgres_access(postgres, has_virtual_ip);
        ("sql", &mut postgres.port, DEFAULT_PORT)
    } else if let Some(redis) = &mut task.redis {
        filled.engine(redis, Engine::Redis, service, &at)?;
        filled.engine_access(redis, has_virtual_ip);
        ("redis", &mut redis.port, Engine::Redis.default_port())
    } else if let Some(valkey) = &mut task.valkey {
        filled.engine(valkey, Engine::Valkey, service, &at)?;
        filled.engine_access(valkey, has_virtual_ip);
        ("redis", &mut valkey.port, Engine::Valkey.default_port())
    } else {
        let mariadb = task.mariadb.get_or_insert_default();
        filled.engine(mariadb, Engine::MariaDb, service, &at)?;
        filled.engine_access(mariadb, has_virtual_ip);
        ("sql", &mut mariadb.port, Engine::MariaDb.default_port())
    };
    filled.omitted.extend(stated_port.is_none().then_some(Omitted::Port));
    let port = *stated_port.get_or_insert(only_named_port.unwrap_or(default_port));
    if !is_short {
        return Ok(filled);
    }

    entry.mode = Some(Choice(ModeName::Promotable));
    if entry.count.is_none() {
        filled.omitted.insert(Omitted::Count);
    }
    if entry.port.is_empty() {
        filled.omitted.insert(Omitted::NamedPorts);
        entry.port.push(PortEntry {
            name: Some(port_name.to_owned()),
            port: Some(HostPort::Fixed(port)),
            publish: port.checked_add(PUBLISH_OFFSET),
            ..PortEntry::default()
        });
    }
    Ok(filled)
}

impl Filled {
    fn postgres(
        &mut self,
        entry: &mut PostgresEntry,
        service: &ServiceName,
        at: &str,
    ) -> Result<(), SpecError> {
        if entry.version.is_none() && entry.bin.is_none() {
            entry.version = Some(OLDEST_VERSION);
            self.omitted.insert(Omitted::Version);
        }
        self.data(&mut entry.data, "postgresql", service);

        let at = format!("{at}.postgres");
        self.password(&mut entry.password, &format!("{service}-replication"), &at)?;
        if entry.tls == Some(TlsKey::Enabled(true)) {
            let mut authority = None;
            self.secret(&mut authority, &format!("{service}-tls"), &at)?;
            entry.tls = authority.map(TlsKey::issued_by);
        }
        for (name, database) in &mut entry.databases {
            let at = format!("{at}.databases.{}", name.escape_debug());
            self.password(&mut database.password, &format!("{service}-{name}-password"), &at)?;
            if let Some(alternate) = &mut database.alternate_password {
                self.secret(&mut alternate.secret, &format!("{service}-{name}-alt-password"), &at)?;
            }
        }
        Ok(())
    }

    fn postgres_access(&mut self, entry: &mut PostgresEntry, has_virtual_ip: bool) {
        if entry.hba.is_empty() {
            entry.hba.push(DERIVED.to_owned());
            self.omitted.insert(Omitted::Hba);
        }
        if entry.keep_old_data.is_none() {
            entry.keep_old_data = Some(DEFAULT_KEEP_OLD_DATA);
            self.omitted.insert(Omitted::KeepOldData);
        }
        // A virtual IP is added after the server has started, so the server must listen on all addresses.
        if !has_virtual_ip && !entry.parameters.keys().any(|name| name.eq_ignore_ascii_case(LISTEN_ADDRESSES))
        {
            entry.parameters.insert(LISTEN_ADDRESSES.to_owned(), Parameter(DERIVED.to_owned()));
            self.omitted.insert(Omitted::ListenAddresses);
        }
    }

    fn engine(
        &mut self,
        entry: &mut EngineEntry,
        engine: Engine,
        service: &ServiceName,
        at: &str,
    ) -> Result<(), SpecError> {
        self.data(&mut entry.data, engine.name(), service);
        self.omitted.extend(entry.keep_old_data.is_none().then_some(Omitted::KeepOldData));
        self.password(&mut entry.password, &format!("{service}-password"), &format!("{at}.{}", engine.name()))
    }

    fn engine_access(&mut self, entry: &mut EngineEntry, has_virtual_ip: bool) {
        if entry.listen.is_some() {
            return;
        }
        if has_virtual_ip {
            entry.listen = Some(Choice(Listen::All));
        } else {
            entry.listen = Some(Choice(Listen::Cluster));
            self.omitted.insert(Omitted::ListenAddresses);
        }
    }

    fn data(&mut self, data: &mut Option<String>, directory: &str, service: &ServiceName) {
        if data.is_none() {
            *data = Some(format!("/var/lib/{directory}/{service}"));
            self.omitted.insert(Omitted::Data);
        }
    }

    fn password(&mut self, entry: &mut Option<SecretEntry>, name: &str, at: &str) -> Result<(), SpecError> {
        self.secret(&mut entry.get_or_insert_default().secret, name, at)
    }

    fn secret(&mut self, secret: &mut Option<SecretName>, name: &str, at: &str) -> Result<(), SpecError> {
        if secret.is_none() {
            let problem = "is missing, and no valid secret name can be derived";
            let invalid =
                |_| wrong(format!("{at}.password"), problem, "add password = { secret = \"NAME\" }");
            let name = SecretName::new(name).map_err(invalid)?;
            self.generated.insert(name.clone());
            *secret = Some(name);
        }
        Ok(())
    }
}

impl PostgresSpec {
    /// A shortened file neither admits further clients nor locks any out, and deletes no old data.
    fn inherit(&mut self, previous: &Self, omitted: &BTreeSet<Omitted>) {
        if omitted.contains(&Omitted::Data) {
            self.data.clone_from(&previous.data);
        }
        if omitted.contains(&Omitted::KeepOldData) {
            self.keep_old_data = previous.keep_old_data;
        }
        if omitted.contains(&Omitted::Hba) {
            self.settings.hba.clone_from(&previous.settings.hba);
        }
        if omitted.contains(&Omitted::ListenAddresses) {
            let earlier = previous.settings.parameters.iter();
            let earlier = earlier.filter(|(name, _)| name.eq_ignore_ascii_case(LISTEN_ADDRESSES));
            self.settings.parameters.remove(LISTEN_ADDRESSES);
            self.settings.parameters.extend(earlier.map(|(name, value)| (name.clone(), value.clone())));
        }
    }
}

impl TaskSpec {
    fn edit_engine(&mut self, edit: impl FnOnce(&mut EngineSettings)) {
        if let Some(mut settings) = EngineSettings::of(self) {
            edit(&mut settings);
            let (driver, role) = settings.expand();
            self.driver = driver;
            self.role = Some(role);
        }
    }

    /// Takes the settings that the file omits from the task that it replaces.
    fn inherit(&mut self, previous: &Self) {
        let omitted = self.shorthand.omitted.clone();
        let mut generated = std::mem::take(&mut self.shorthand.generated);
        let mut keep_password = |own: &mut SecretName, previous: Option<&SecretName>| {
            if let Some(previous) = previous
                && previous != own
                && generated.remove(own)
            {
                own.clone_from(previous);
            }
        };

        if let Driver::Postgres(own) = &mut self.driver
            && let Some(previous) = previous.driver.as_postgres()
        {
            if self.shorthand.omitted.remove(&Omitted::Version) {
                own.programs = previous.programs.clone();
            }
            own.inherit(previous, &omitted);
            keep_password(&mut own.password, Some(&previous.password));
            if let Some(authority) = &mut own.tls_authority {
                keep_password(authority, previous.tls_authority.as_ref());
            }
            for (name, password) in &mut own.databases {
                keep_password(password, previous.databases.get(name));
            }
            for (name, password) in &mut own.alternate_passwords {
                keep_password(password, previous.alternate_passwords.get(name));
            }
        } else if let Some((exec, role)) = previous.driver.as_exec().zip(previous.role.as_ref()) {
            self.edit_engine(|own| {
                if omitted.contains(&Omitted::Data) {
                    own.data.clone_from(&role.data);
                }
                if omitted.contains(&Omitted::KeepOldData) {
                    own.keep_old_data = role.keep_old_data.or(Some(MANY_OLD_DIRECTORIES));
                }
                if omitted.contains(&Omitted::ListenAddresses) {
                    own.listen = Listen::of(exec);
                }
                keep_password(&mut own.password, exec.secrets.get(own.engine.password_variable()));
            });
        }
        self.shorthand.generated = generated;
    }
}

impl ServiceSpec {
    fn database_mut(&mut self) -> Option<&mut TaskSpec> {
        self.tasks.iter_mut().find(|task| task.is_replicated())
    }

    /// Whether the file has omitted a setting that has no final value yet.
    #[must_use]
    pub fn omits(&self, setting: Omitted) -> bool {
        self.replicated_task().is_some_and(|task| task.shorthand.omitted.contains(&setting))
    }

    /// Whether any free port would do for the server, because nothing in the file refers to it.
    pub(crate) fn has_provisional_port(&self) -> bool {
        self.omits(Omitted::Port) && self.omits(Omitted::NamedPorts)
    }

    /// Gives the settings that the file omits the values of the spec that this one replaces.
    pub(crate) fn inherit(&mut self, previous: &Self) {
        let Some((earlier, task)) = previous.replicated_task().zip(self.database_mut()) else { return };
        task.inherit(earlier);

        // The port of a server with role commands may be in its configuration file.
        let of_primary = previous.named_ports.iter().filter(|port| port.served_by == ServedBy::Primary);
        let earlier_port = earlier.server_port().or(of_primary.filter_map(PortSpec::fixed).next());
        let is_usable = |port: &u16| self.omits(Omitted::NamedPorts) || self.ports.contains(port);
        if let Some(port) = earlier_port.filter(|port| self.omits(Omitted::Port) && is_usable(port)) {
            self.set_server_port(port);
        }

        let keeps_port = self.replicated_task().and_then(TaskSpec::server_port) == earlier_port;
        if self.omits(Omitted::NamedPorts) && keeps_port && !previous.named_ports.is_empty() {
            self.named_ports.clone_from(&previous.named_ports);
            self.ports.extend(previous.named_ports.iter().filter_map(PortSpec::fixed));
        }
        if self.omits(Omitted::Count)
            && let Mode::Promotable(earlier) = previous.mode
        {
            self.set_count(earlier.count);
        }
    }

    /// Changes the port of the server, and the named port that was derived from it.
    pub(crate) fn set_server_port(&mut self, port: u16) {
        let Some(task) = self.database_mut() else { return };
        let provisional = task.server_port();
        task.shorthand.omitted.remove(&Omitted::Port);
        task.edit_engine(|settings| settings.port = port);
        if let Driver::Postgres(postgres) = &mut task.driver {
            postgres.port = port;
        }

        if !self.omits(Omitted::NamedPorts) {
            return;
        }
        self.ports.retain(|own| Some(*own) != provisional);
        self.ports.insert(port);
        for named in &mut self.named_ports {
            named.port = port;
            named.publish = port.checked_add(PUBLISH_OFFSET);
        }
    }

    pub(crate) fn set_count(&mut self, count: u32) {
        if let Mode::Promotable(replication) = &mut self.mode {
            *replication = replication.with_count(count);
        }
    }

    pub(crate) fn set_postgres_version(&mut self, version: u32) {
        if let Some(Driver::Postgres(postgres)) = self.database_mut().map(|task| &mut task.driver) {
            postgres.programs = Programs::new(Some(version), String::new());
        }
    }
}
