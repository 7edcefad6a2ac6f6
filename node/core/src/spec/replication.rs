//! The keys of a promotable service, and the commands with which a task takes its role.

use super::file::read::missing;
use super::file::table::table;
use super::file::{CommandEntry, Named};
use super::validate::{SpecError, wrong};
use super::{Driver, Mode, OnQuorumLoss, Restart, ServiceSpec, TaskSpec};
use crate::id::NodeName;

/// The most instances of a promotable service.
pub const MAX_INSTANCES: u32 = 9;
/// The number of instances if none is declared.
pub const DEFAULT_COUNT: u32 = 3;
/// The default of `max_lag`, in bytes.
pub const DEFAULT_MAX_LAG: u64 = 1 << 20;
/// The longest path of a data directory.
const MAX_DATA_PATH_BYTES: usize = 200;
/// In a data directory's path, this stands for the name of the node.
pub const NODE_PLACEHOLDER: &str = "${MUSTER_NODE}";

/// The settings of `mode = "promotable"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replication {
    /// The number of instances, including the primary.
    pub count: u32,
    /// Whether the file omits `count`, which then rises to [`DEFAULT_COUNT`] as hosts join.
    pub grows: bool,
    /// The key `confirmed_by`; see [`Self::confirmed_by`] for the effective value.
    pub confirmations: Confirmations,
    /// The behaviour with fewer standbys than that.
    pub when_alone: WhenAlone,
    /// With `confirmed_by = 0`: how far behind the last primary a standby may be and still be promoted.
    pub max_lag: u64,
}

impl Replication {
    /// The defaults for this number of instances.
    #[must_use]
    pub fn new(count: u32) -> Self {
        Self {
            count,
            grows: false,
            confirmations: Confirmations::Unset,
            when_alone: WhenAlone::Wait,
            max_lag: DEFAULT_MAX_LAG,
        }
    }

    /// The number of standbys that must have a write before it is acknowledged.
    #[must_use]
    pub fn confirmed_by(&self) -> u32 {
        self.confirmations.number().unwrap_or(u32::from(self.count > 1))
    }

    /// The fewest instances with which a stated `confirmed_by` can be met.
    #[must_use]
    pub fn least_count(&self) -> u32 {
        self.confirmations.number().unwrap_or(0).saturating_add(1)
    }

    /// The same settings for another number of instances.
    #[must_use]
    pub fn with_count(self, count: u32) -> Self {
        match self.confirmations {
            Confirmations::AmbiguousZero => Self { count, ..self }.with_bare_number(0),
            Confirmations::Unset | Confirmations::Stated(_) => Self { count, ..self },
        }
    }

    /// The settings with a `confirmed_by` of unknown origin, as versions up to 0.5.0 store and send it. They wrote their default
    /// into that field, so a number that equals the default counts as unset.
    #[must_use]
    pub fn with_bare_number(self, confirmed_by: u32) -> Self {
        let confirmations = match confirmed_by {
            _ if confirmed_by == Self::new(self.count).confirmed_by() => Confirmations::Unset,
            0 => Confirmations::AmbiguousZero,
            _ => Confirmations::Stated(confirmed_by),
        };
        Self { confirmations, ..self }
    }
}

/// The key `confirmed_by`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmations {
    /// The default applies, which depends on the count.
    Unset,
    /// The service file has this value.
    Stated(u32),
    /// An earlier version has stored 0 for several instances. That is either a choice, or the default from when there was one.
    AmbiguousZero,
}

impl Confirmations {
    /// The stored value.
    #[must_use]
    pub fn number(self) -> Option<u32> {
        match self {
            Self::Unset => None,
            Self::Stated(number) => Some(number),
            Self::AmbiguousZero => Some(0),
        }
    }
}

/// The behaviour of a primary that has too few standbys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WhenAlone {
    /// Commits wait for a standby.
    #[default]
    Wait,
    /// Commits continue with fewer confirmations, and fewer instances can succeed the primary.
    GoOn,
}

impl Named for WhenAlone {
    const KEY: &'static str = "when_alone";
    const NAMES: &'static [&'static str] = &["wait", "go-on"];
    const VALUES: &'static [Self] = &[Self::Wait, Self::GoOn];
}

/// The values of a task's `only`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Only {
    /// The task runs only with the primary.
    Primary,
}

impl Named for Only {
    const KEY: &'static str = "only";
    const NAMES: &'static [&'static str] = &["primary"];
    const VALUES: &'static [Self] = &[Self::Primary];
}

/// The commands that make an `exec` task replicate.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RoleSpec {
    /// The data directory.
    pub data: String,
    /// The node whose existing data is the first copy.
    pub adopt: Option<NodeName>,
    /// Stops receiving, replays everything, and prints the position.
    pub status: Vec<String>,
    /// Prints the position without changing anything.
    pub position: Vec<String>,
    /// Makes the server the primary.
    pub promote: Vec<String>,
    /// Makes the server replicate from the primary.
    pub follow: Vec<String>,
    /// Tests a connection to another instance. Empty: the connections are not tested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub probe: Vec<String>,
    /// Writes a consistent copy of the primary's data to standard output. Empty: the data is not backed up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dump: Vec<String>,
    /// Fills an empty data directory from such a copy on standard input.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub load: Vec<String>,
    /// Whether a restarted server may have lost writes that it confirmed.
    pub resync_after_restart: bool,
    /// The number of old data directories to keep; `None`: all.
    pub keep_old_data: Option<u32>,
}

table!(
    /// The commands that promote and replicate a database.
    RoleEntry, "role" {
        /// The data directory. The task's user must own its parent. Required.
        data: Option<String>,
        /// The node whose existing data is the first copy. Default: start with an empty database.
        adopt: Option<NodeName>,
        /// The command that stops replication and prints the position, for an election. Required.
        status: Option<CommandEntry>,
        /// The command that prints the position and changes nothing. Required.
        position: Option<CommandEntry>,
        /// The command that makes the server the primary. Required.
        promote: Option<CommandEntry>,
        /// The command that makes the server replicate from the primary. Required.
        follow: Option<CommandEntry>,
        /// The command that tests a connection to another instance. Default: none, and the failover readiness is unknown.
        probe: Option<CommandEntry>,
        /// The command that writes a backup to standard output. Default: none, and the data is not backed up.
        dump: Option<CommandEntry>,
        /// The command that fills an empty data directory from the output of `dump`.
        load: Option<CommandEntry>,
        /// Whether a restart can lose writes that a standby has confirmed. Default: false.
        resync_after_restart: bool,
        /// The number of old data directories to keep. Default: all.
        keep_old_data: Option<u32>,
    }
);

impl RoleEntry {
    pub(super) fn read(self, at: &str) -> Result<RoleSpec, SpecError> {
        let command = |key: &str, command: Option<CommandEntry>| {
            let remedy = "a role needs the commands status, position, promote and follow";
            command.map(|command| command.0).ok_or_else(|| missing(format!("{at}.{key}"), remedy))
        };
        Ok(RoleSpec {
            data: self
                .data
                .ok_or_else(|| missing(format!("{at}.data"), "add the path of the data directory"))?,
            adopt: self.adopt,
            status: command("status", self.status)?,
            position: command("position", self.position)?,
            promote: command("promote", self.promote)?,
            follow: command("follow", self.follow)?,
            probe: self.probe.map(|probe| probe.0).unwrap_or_default(),
            dump: self.dump.map(|dump| dump.0).unwrap_or_default(),
            load: self.load.map(|load| load.0).unwrap_or_default(),
            resync_after_restart: self.resync_after_restart,
            keep_old_data: self.keep_old_data,
        })
    }
}

impl From<&RoleSpec> for RoleEntry {
    fn from(role: &RoleSpec) -> Self {
        let command = |command: &Vec<String>| Some(CommandEntry(command.clone()));
        let optional = |words: &Vec<String>| if words.is_empty() { None } else { command(words) };
        Self {
            data: Some(role.data.clone()),
            adopt: role.adopt.clone(),
            status: command(&role.status),
            position: command(&role.position),
            promote: command(&role.promote),
            follow: command(&role.follow),
            probe: optional(&role.probe),
            dump: optional(&role.dump),
            load: optional(&role.load),
            resync_after_restart: role.resync_after_restart,
            keep_old_data: role.keep_old_data,
        }
    }
}

impl TaskSpec {
    /// Whether it runs the database of a promotable service.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.role.is_some() || self.driver.as_postgres().is_some()
    }

    /// The secrets whose values stay as they were at its start. Those of files and of the `postgres` driver follow a change.
    #[must_use]
    pub fn secrets_read_at_start(&self) -> Vec<&crate::id::SecretName> {
        if self.driver.as_postgres().is_some() { Vec::new() } else { self.driver.secrets() }
    }

    /// The task without the settings that reach it while it runs.
    #[must_use]
    pub fn without_live_settings(&self) -> std::borrow::Cow<'_, Self> {
        if !self.is_replicated() && !self.files.iter().any(super::FileSpec::is_live) {
            return std::borrow::Cow::Borrowed(self);
        }
        let mut task = self.clone();
        task.shorthand.engine = None;
        task.files.iter_mut().for_each(super::FileSpec::clear_live_settings);
        task.role.iter_mut().for_each(|role| (role.adopt, role.dump, role.load) = Default::default());
        if let Driver::Postgres(postgres) = &mut task.driver {
            let has_extensions =
                !postgres.settings.extensions.is_empty() || !postgres.settings.owners.is_empty();
            (postgres.settings, postgres.adopt) = Default::default();
            // Only the presence of these keys counts, because a runner of an earlier release would ignore them.
            if has_extensions {
                postgres.settings.extensions.entry(String::new()).or_default();
            }
            for passwords in [&mut postgres.databases, &mut postgres.alternate_passwords] {
                if !passwords.is_empty() {
                    *passwords = [(String::new(), postgres.password.clone())].into();
                }
            }
        }
        std::borrow::Cow::Owned(task)
    }
}

impl ServiceSpec {
    /// The task that runs the database of a promotable service.
    #[must_use]
    pub fn replicated_task(&self) -> Option<&TaskSpec> {
        self.tasks.iter().find(|task| task.is_replicated())
    }

    /// The data directory of a promotable service.
    #[must_use]
    pub fn data_directory(&self) -> Option<&str> {
        let task = self.replicated_task()?;
        match &task.role {
            Some(role) => Some(&role.data),
            None => Some(&task.driver.as_postgres()?.data),
        }
    }

    /// Whether it has [`Confirmations::AmbiguousZero`].
    #[must_use]
    pub fn has_ambiguous_zero(&self) -> bool {
        matches!(self.mode, Mode::Promotable(Replication { confirmations: Confirmations::AmbiguousZero, .. }))
    }

    /// Gives [`Confirmations::AmbiguousZero`] the meaning that loses no commit.
    pub(crate) fn resolve_ambiguous_zero(&mut self) {
        if let Mode::Promotable(replication) = &mut self.mode
            && replication.confirmations == Confirmations::AmbiguousZero
        {
            replication.confirmations = Confirmations::Unset;
        }
    }

    /// The node whose existing data is the first copy.
    #[must_use]
    pub fn adopted_node(&self) -> Option<&NodeName> {
        let task = self.replicated_task()?;
        let of_role = task.role.as_ref().and_then(|role| role.adopt.as_ref());
        of_role.or_else(|| task.driver.as_postgres()?.adopt.as_ref())
    }
}

/// Checks the path of a data directory. Old data is moved to siblings of it, so it must have a parent.
pub(super) fn check_data_path(at: &str, path: &str) -> Result<(), SpecError> {
    let plain = path.replace(NODE_PLACEHOLDER, "node");
    let parts: Vec<&str> = plain.split('/').skip(1).collect();
    let is_usable = path.starts_with('/')
        && path.len() <= MAX_DATA_PATH_BYTES
        && parts.len() >= 2
        && parts.iter().all(|part| !["", ".", ".."].contains(part))
        && plain.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@".contains(c));
    if is_usable {
        return Ok(());
    }
    Err(wrong(
        format!("{at}.data"),
        format!("{path:?} is not a usable data directory"),
        "use an absolute path with at least two components and at most 200 letters, digits and ._-+@, without a trailing slash",
    ))
}

/// Checks the keys that belong to promotable services.
pub(super) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    let Mode::Promotable(replication) = spec.mode else {
        let Some(task) = spec.tasks.iter().find(|task| task.is_replicated() || task.only_primary) else {
            return Ok(());
        };
        let key = if task.only_primary {
            "only"
        } else if task.role.is_some() {
            "role"
        } else {
            "postgres"
        };
        let path = format!("task.{}.{key}", task.name);
        return Err(wrong(path, "applies only to promotable services", "add mode = \"promotable\""));
    };
    let count = replication.count;
    let confirmed_by = replication.confirmed_by();
    if !(1..=MAX_INSTANCES).contains(&count) {
        return Err(wrong(
            "count",
            format!("{count} is out of range"),
            "use 1 to 9 for a promotable service",
        ));
    }
    if confirmed_by >= count {
        let problem = format!("is {confirmed_by}, but {count} instances include only {} standbys", count - 1);
        return Err(wrong("confirmed_by", problem, "lower it, or raise count"));
    }
    if spec.on_quorum_loss != OnQuorumLoss::Continue {
        let problem = "has no effect: without quorum the primary always stops and standbys continue";
        return Err(wrong("on_quorum_loss", problem, "remove it"));
    }
    let unsupported = [
        ("update.max_parallel", spec.update.max_parallel != 1),
        ("placement.with", !spec.placement.with.is_empty()),
    ];
    if let Some((key, _)) = unsupported.into_iter().find(|(_, is_set)| *is_set) {
        return Err(wrong(key, "is not supported for promotable services", "remove it"));
    }
    check_tasks(&spec.tasks)
}

/// The database comes first, so that its exit stops every other task, and the tasks of the primary come last.
fn check_tasks(tasks: &[TaskSpec]) -> Result<(), SpecError> {
    let Some(database) = tasks.iter().position(TaskSpec::is_replicated) else {
        let remedy = "add [service.task.postgres], or [service.task.role] to an exec task";
        return Err(wrong("task", "a promotable service needs a task that replicates", remedy));
    };
    for (index, task) in tasks.iter().enumerate() {
        let refuse = |key: &str, problem: &str, remedy| {
            Err(wrong(format!("task.{}{key}", task.name), problem, remedy))
        };
        let follows_primary_task = tasks[..index].iter().any(|earlier| earlier.only_primary);
        if !task.mounts.is_empty() {
            return refuse(
                ".mounts",
                "is not supported for promotable services",
                "mount it on the host and use requires_mount",
            );
        } else if task.driver.as_container().is_some() {
            return refuse(".container", "is not supported for promotable services", "use an exec task");
        } else if index < database && (task.restart != Restart::Once || task.only_primary) {
            return refuse("", "comes before the database", "move it after the database, or add once = true");
        } else if index > database && task.is_replicated() {
            return refuse("", "is a second database", "use one service for each database");
        } else if index == database && (task.restart != Restart::Always || task.only_primary) {
            return refuse(
                "",
                "runs the database, so it must always run on every instance",
                "remove once, restart and only",
            );
        } else if follows_primary_task && !task.only_primary {
            return refuse(
                "",
                "comes after a task with only = \"primary\"",
                "list the tasks of the primary last",
            );
        }
    }
    let task = &tasks[database];
    task.role.as_ref().map_or(Ok(()), |role| check_role(task, role))
}

fn check_role(task: &TaskSpec, role: &RoleSpec) -> Result<(), SpecError> {
    let at = format!("task.{}.role", task.name);
    if task.driver.as_exec().is_none() {
        return Err(wrong(at, "applies only to exec tasks", "remove it, or use [service.task.exec]"));
    }
    let commands = [
        ("status", &role.status),
        ("position", &role.position),
        ("promote", &role.promote),
        ("follow", &role.follow),
    ];
    let is_unusable =
        |command: &[String]| command.is_empty() || command.iter().any(|word| word.contains('\0'));
    if role.dump.is_empty() != role.load.is_empty() {
        return Err(wrong(at, "has only one of dump and load", "add the other command"));
    }
    let optional = [("probe", &role.probe), ("dump", &role.dump), ("load", &role.load)]
        .into_iter()
        .filter(|(_, command)| !command.is_empty());
    if let Some((key, _)) = commands.into_iter().chain(optional).find(|(_, command)| is_unusable(command)) {
        return Err(wrong(
            format!("{at}.{key}"),
            "is empty or contains a NUL character",
            "write it as [\"/path/program\", \"argument\"]",
        ));
    }
    check_data_path(&at, &role.data)
}
