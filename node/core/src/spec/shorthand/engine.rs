//! The `redis`, `valkey` and `mariadb` tasks. Each stands for an `exec` task with the role commands that Muster ships.
//!
//! Only the settings are stored. Each agent derives the commands from them, so a later version can change those.

use std::collections::BTreeMap;

use crate::id::{NodeName, SecretName};
use crate::spec::clients::port_option;
use crate::spec::file::table::table;
use crate::spec::file::{Choice, Named, SecretEntry, TaskEntry};
use crate::spec::validate::{SpecError, wrong};
use crate::spec::{Driver, ExecSpec, RoleSpec, TaskSpec};

/// The directory in which the packages install the role scripts.
const SCRIPTS: &str = "/usr/lib/muster/roles";
/// Each failover leaves a full copy behind, so the number is limited by default.
pub(super) const DEFAULT_KEEP_OLD_DATA: u32 = 2;
/// The prefixes of MariaDB's options that the private server of a restore needs too.
const LOAD_OPTIONS: [&str; 3] = ["--defaults-", "--no-defaults", "--plugin"];

/// Makes a script's server listen only on loopback and on the addresses that the cluster uses.
const LISTEN_VARIABLE: &str = "LISTEN_ON_CLUSTER";

/// The values of `listen`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listen {
    /// Loopback, the node's advertised address and its service addresses.
    Cluster,
    All,
}

impl Named for Listen {
    const KEY: &'static str = "listen";
    const NAMES: &'static [&'static str] = &["cluster", "all"];
    const VALUES: &'static [Self] = &[Self::Cluster, Self::All];
}

impl Listen {
    pub(super) fn of(exec: &ExecSpec) -> Self {
        if exec.env.contains_key(LISTEN_VARIABLE) { Self::Cluster } else { Self::All }
    }
}

/// A database with role commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// The script runs Valkey on a host without Redis.
    Redis,
    Valkey,
    MariaDb,
}

impl Engine {
    /// The name of its table in a file, and of its directory below `/var/lib`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Valkey => "valkey",
            Self::MariaDb => "mariadb",
        }
    }

    fn script(self) -> &'static str {
        match self {
            Self::Redis | Self::Valkey => "redis",
            Self::MariaDb => "mariadb",
        }
    }

    fn default_user(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Valkey => "valkey",
            Self::MariaDb => "mysql",
        }
    }

    pub(super) fn default_port(self) -> u16 {
        match self {
            Self::Redis | Self::Valkey => 6379,
            Self::MariaDb => 3306,
        }
    }

    pub(crate) fn password_variable(self) -> &'static str {
        match self {
            Self::Redis | Self::Valkey => super::variables::REDIS_PASSWORD,
            Self::MariaDb => "MARIADB_REPLICATION_PASSWORD",
        }
    }
}

table!(
    /// A replicated Redis, Valkey or MariaDB server.
    EngineEntry, "database" {
        /// The secret with the password of Redis' default user, or of MariaDB's replication account. Default: a generated one.
        password: Option<SecretEntry>,
        /// The TCP port of the server. Default: 6379 or 3306.
        port: Option<u16>,
        /// The data directory. `user` must own its parent. Default: `SERVICE` in `/var/lib/redis`, `valkey` or `mariadb`.
        data: Option<String>,
        /// The operating system user. Default: `redis`, `valkey` or `mysql`.
        user: Option<String>,
        /// The addresses of the server, unless `options` names some. Default: `cluster`, or `all` with a virtual IP.
        listen: Option<Choice<Listen>>,
        /// Further arguments of the server, such as `["--maxmemory", "1gb"]`.
        options: Vec<String>,
        /// The node whose existing data is the first copy. Default: start with an empty database.
        adopt: Option<NodeName>,
        /// The number of old data directories to keep. Default: 2.
        keep_old_data: Option<u32>,
        /// MariaDB: a database that is created with the first copy, and an account with all privileges on it. Default: none.
        database: Option<AccountEntry>,
    }
);

table!(
    /// A database of MariaDB, and its account.
    AccountEntry, "database of MariaDB" {
        /// The name of the database. Required.
        name: Option<String>,
        /// The name of the account. Default: the database's name.
        user: Option<String>,
        /// The secret with the account's password, which is set at each promotion. Required.
        password: Option<SecretEntry>,
    }
);

/// The variables that pass an [`Account`] to the script, as in MariaDB's container image.
const ACCOUNT_VARIABLES: [&str; 3] = ["MARIADB_DATABASE", "MARIADB_USER", "MARIADB_PASSWORD"];
/// The limit of a database's name.
const MAX_ACCOUNT_NAME_BYTES: usize = 64;

/// A database of MariaDB, and its account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub database: String,
    pub user: String,
    pub password: SecretName,
}

impl Account {
    fn read(entry: AccountEntry, engine: Engine, at: &str) -> Result<Self, SpecError> {
        let fail = |problem, remedy| Err(wrong(format!("{at}.database"), problem, remedy));
        if engine != Engine::MariaDb {
            return fail("applies only to mariadb", "remove it");
        }
        let Some((database, password)) = entry.name.zip(entry.password.and_then(|it| it.secret)) else {
            return fail("is incomplete", "write { name = \"shop\", password = { secret = \"NAME\" } }");
        };

        let user = entry.user.unwrap_or_else(|| database.clone());
        let is_valid = |name: &str| {
            (1..=MAX_ACCOUNT_NAME_BYTES).contains(&name.len())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
                && !["root", "mysql", "muster"].contains(&name)
        };
        if !is_valid(&database) || !is_valid(&user) {
            return fail(
                "has an invalid or reserved name",
                "use letters, digits, '_' and '-', and not root, mysql or muster",
            );
        }
        Ok(Self { database, user, password })
    }

    fn of(exec: &ExecSpec) -> Option<Self> {
        let [database, user, password] = ACCOUNT_VARIABLES;
        Some(Self {
            database: exec.env.get(database)?.clone(),
            user: exec.env.get(user)?.clone(),
            password: exec.secrets.get(password)?.clone(),
        })
    }

    fn add_to(&self, exec: &mut ExecSpec) {
        let [database, user, password] = ACCOUNT_VARIABLES.map(str::to_owned);
        exec.env.extend([(database, self.database.clone()), (user, self.user.clone())]);
        exec.secrets.insert(password, self.password.clone());
    }
}

/// The settings of a task with an [`Engine`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineSettings {
    pub engine: Engine,
    pub password: SecretName,
    pub port: u16,
    pub data: String,
    /// `None`: the user of the distribution's package.
    pub user: Option<String>,
    pub listen: Listen,
    pub options: Vec<String>,
    pub adopt: Option<NodeName>,
    /// `None`: the default.
    pub keep_old_data: Option<u32>,
    pub account: Option<Account>,
}

impl EngineSettings {
    /// The task's driver and role commands.
    #[must_use]
    pub fn expand(&self) -> (Driver, Box<RoleSpec>) {
        let script = format!("{SCRIPTS}/{}", self.engine.script());
        let verb = |verb: &str| vec![script.clone(), verb.to_owned()];

        // A configuration file must be the first argument.
        let mut command = verb("server");
        command.extend(self.options.iter().cloned());
        let mut load = verb("load");
        match self.engine {
            Engine::Redis | Engine::Valkey => command.extend(["--port".to_owned(), self.port.to_string()]),
            Engine::MariaDb => {
                // The distributions' option files bind the server to the loopback address.
                let stated =
                    self.options.iter().rfind(|it| it.replace('_', "-").starts_with("--bind-address="));
                command.push(stated.map_or("--bind-address=*", String::as_str).to_owned());
                command.push(format!("--port={}", self.port));

                let is_needed =
                    |option: &&String| LOAD_OPTIONS.iter().any(|prefix| option.starts_with(prefix));
                load.extend(self.options.iter().filter(is_needed).cloned());
            }
        }

        let mut env = BTreeMap::new();
        if self.listen == Listen::Cluster {
            env.insert(LISTEN_VARIABLE.to_owned(), "1".to_owned());
        }
        if self.engine == Engine::Valkey {
            env.insert("REDIS_SERVER".to_owned(), "valkey-server".to_owned());
        }

        let mut exec = ExecSpec {
            command,
            env,
            user: Some(self.user.as_deref().unwrap_or(self.engine.default_user()).to_owned()),
            secrets: [(self.engine.password_variable().to_owned(), self.password.clone())].into(),
            ..ExecSpec::default()
        };
        if let Some(account) = &self.account {
            account.add_to(&mut exec);
        }

        let role = RoleSpec {
            data: self.data.clone(),
            adopt: self.adopt.clone(),
            status: verb("status"),
            position: verb("position"),
            promote: verb("promote"),
            follow: verb("follow"),
            probe: verb("probe"),
            dump: verb("dump"),
            load,
            resync_after_restart: true,
            keep_old_data: self.keep_old_data.or(Some(DEFAULT_KEEP_OLD_DATA)),
        };
        (Driver::Exec(exec), Box::new(role))
    }

    /// The inverse of [`Self::expand`], for a task that was declared in this form.
    #[must_use]
    pub fn of(task: &TaskSpec) -> Option<Self> {
        let engine = task.shorthand.engine?;
        let exec = task.driver.as_exec()?;
        let role = task.role.as_ref()?;
        // Two words precede the options, and two follow them.
        let options = exec.command.get(2..exec.command.len().checked_sub(2)?)?;
        Some(Self {
            engine,
            password: exec.secrets.get(engine.password_variable())?.clone(),
            port: port_option(&exec.command)?.1,
            data: role.data.clone(),
            user: exec.user.clone().filter(|user| user != engine.default_user()),
            listen: Listen::of(exec),
            options: options.to_vec(),
            adopt: role.adopt.clone(),
            keep_old_data: role.keep_old_data.filter(|count| *count != DEFAULT_KEEP_OLD_DATA),
            account: Account::of(exec),
        })
    }

    /// Takes the table of an [`Engine`] out of a task's entry. Its password and directory have been filled in.
    pub(in crate::spec) fn read(task: &mut TaskEntry, at: &str) -> Result<Option<Self>, SpecError> {
        let (engine, entry) = match (task.redis.take(), task.valkey.take(), task.mariadb.take()) {
            (None, None, None) => return Ok(None),
            (Some(entry), None, None) => (Engine::Redis, entry),
            (None, Some(entry), None) => (Engine::Valkey, entry),
            (None, None, Some(entry)) => (Engine::MariaDb, entry),
            _ => {
                return Err(wrong(at, "has more than one driver table", "use a separate service for each"));
            }
        };
        let path = format!("{at}.{}", engine.name());
        if task.role.is_some() || Driver::read(at, task).map_or_else(|error| error.path != at, |_| true) {
            return Err(wrong(
                path,
                "already provides the driver and the role commands",
                "remove the other table",
            ));
        }
        if entry.options.iter().any(|word| word == "--port" || word.starts_with("--port=")) {
            return Err(wrong(format!("{path}.options"), "sets the port", "use the key port"));
        }

        let account = entry.database.map(|database| Account::read(database, engine, &path)).transpose()?;
        let password = entry.password.and_then(|password| password.secret);
        let (password, data) =
            password.zip(entry.data).ok_or_else(|| wrong(path, "is incomplete", "add password and data"))?;
        Ok(Some(Self {
            engine,
            password,
            port: entry.port.unwrap_or(engine.default_port()),
            data,
            user: entry.user,
            listen: entry.listen.map_or(Listen::All, |choice| choice.0),
            options: entry.options,
            adopt: entry.adopt,
            keep_old_data: entry.keep_old_data,
            account,
        }))
    }

    /// Replaces the driver and the role commands in a task's entry.
    pub(in crate::spec) fn print(self, task: &mut TaskEntry) {
        let entry = EngineEntry {
            password: Some(SecretEntry { secret: Some(self.password) }),
            port: (self.port != self.engine.default_port()).then_some(self.port),
            data: Some(self.data),
            user: self.user,
            listen: Some(Choice(self.listen)),
            options: self.options,
            adopt: self.adopt,
            keep_old_data: self.keep_old_data,
            database: self.account.map(|Account { database, user, password }| AccountEntry {
                name: Some(database),
                user: Some(user),
                password: Some(SecretEntry { secret: Some(password) }),
            }),
        };
        task.exec = None;
        task.role = None;
        match self.engine {
            Engine::Redis => task.redis = Some(entry),
            Engine::Valkey => task.valkey = Some(entry),
            Engine::MariaDb => task.mariadb = Some(entry),
        }
    }
}
