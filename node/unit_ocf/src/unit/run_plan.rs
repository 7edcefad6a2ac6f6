//! Translates a systemd unit into the commands and settings needed to run it without systemd.

mod line;
mod unsupported;

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::spec::SandboxSpec;

use super::load::Found;
use super::reader::Reader;
use super::settings::Settings;
use super::values::{self, Specifiers};
use super::{sandbox, syntax};
pub use line::Line;
pub use unsupported::Unsupported;

/// systemd's default, for a unit that sets none.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(90);
/// The placeholder programs of a unit that has nothing to run.
const PLACEHOLDER_PROGRAMS: [&str; 2] = ["/bin/true", "/usr/bin/true"];
/// The number of ignored settings that a log line names.
const MOST_NAMED: usize = 5;
/// The one capability that can be given to a program.
const LOW_PORTS: &str = "CAP_NET_BIND_SERVICE";

/// How a unit signals that it has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// As soon as its program has been executed.
    Simple,
    /// Its program sends a notification.
    Notify,
    /// The started process exits, and leaves the program running.
    Forking,
    /// The started process exits, and nothing keeps running.
    Oneshot,
}

/// The processes that receive the stop signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillMode {
    /// All processes.
    All,
    /// The main process. The remaining ones are killed.
    Main,
    /// No process: `ExecStop` has to stop them.
    None,
}

/// A directory that is created for the unit's user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory {
    /// The variable with the paths of all directories of its kind.
    pub variable: &'static str,
    /// The parent directory.
    pub base: &'static str,
    /// Its path relative to `base`.
    pub name: String,
    /// Its permissions.
    pub mode: u32,
    /// Whether its contents persist across restarts.
    pub outlasts: bool,
}

/// A per-process resource limit; `None` means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The setting.
    pub key: &'static str,
    pub soft: Option<u64>,
    pub hard: Option<u64>,
}

const LIMITS: [&str; 11] = [
    "LimitNOFILE",
    "LimitNPROC",
    "LimitCORE",
    "LimitMEMLOCK",
    "LimitAS",
    "LimitFSIZE",
    "LimitSTACK",
    "LimitDATA",
    "LimitNICE",
    "LimitRTPRIO",
    "LimitSIGPENDING",
];

const DIRECTORIES: [(&str, &str, &str, &str); 5] = [
    ("RuntimeDirectory", "RuntimeDirectoryMode", "RUNTIME_DIRECTORY", "/run"),
    ("StateDirectory", "StateDirectoryMode", "STATE_DIRECTORY", "/var/lib"),
    ("CacheDirectory", "CacheDirectoryMode", "CACHE_DIRECTORY", "/var/cache"),
    ("LogsDirectory", "LogsDirectoryMode", "LOGS_DIRECTORY", "/var/log"),
    ("ConfigurationDirectory", "ConfigurationDirectoryMode", "CONFIGURATION_DIRECTORY", "/etc"),
];

/// The commands and settings with which a unit is run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunPlan {
    pub name: String,
    pub kind: Kind,
    /// `ExecCondition` and `ExecStartPre`.
    pub before: Vec<Line>,
    pub start: Vec<Line>,
    pub after: Vec<Line>,
    pub reload: Vec<Line>,
    pub stop: Vec<Line>,
    pub after_stop: Vec<Line>,
    pub remain_after_exit: bool,
    pub pid_file: Option<String>,
    pub success: Vec<String>,
    pub start_timeout: Option<Duration>,
    pub stop_timeout: Option<Duration>,
    pub kill_mode: KillMode,
    pub kill_signal: String,
    /// Of `Type=notify-reload`.
    pub reload_signal: Option<String>,
    pub user: Option<String>,
    pub group: Option<String>,
    pub supplementary_groups: Vec<String>,
    /// `RequiresMountsFor`.
    pub required_mounts: Vec<String>,
    pub directory: Option<String>,
    pub umask: u32,
    pub env: BTreeMap<String, String>,
    pub env_files: Vec<String>,
    pub unset_env: Vec<String>,
    pub directories: Vec<Directory>,
    pub limits: Vec<Limit>,
    pub nice: i32,
    pub oom_score_adjust: i32,
    /// Only without a sandbox, which otherwise has the ambient capabilities.
    pub low_ports: bool,
    pub sandbox: SandboxSpec,
    pub guess_main_pid: bool,
    pub ignore_sigpipe: bool,
    /// Whether its commands get `NOTIFY_SOCKET`.
    pub notifies: bool,
    /// `StandardOutput` and `StandardError`, if they name a file.
    pub output: [Option<String>; 2],
    /// The settings that are ignored.
    pub left_out: Vec<String>,
}

impl RunPlan {
    /// Builds the plan of a unit. `host`: [`values::of_this_host`].
    ///
    /// # Errors
    /// The first setting that prevents Muster from running the unit.
    pub fn read(found: &Found, host: BTreeMap<char, String>) -> Result<Self, Unsupported> {
        Self::read_with(found, host, true)
    }

    /// The same. Unless `is_sandboxed`, the sandbox settings are among those that are ignored.
    ///
    /// # Errors
    /// The first setting that prevents Muster from running the unit.
    pub fn read_with(
        found: &Found,
        host: BTreeMap<char, String>,
        is_sandboxed: bool,
    ) -> Result<Self, Unsupported> {
        let name = found.name.clone();
        let settings = Settings::read(&found.files).map_err(Unsupported::of_file)?;
        let mut reader = Reader { settings, specifiers: Specifiers { name: name.clone(), host } };
        unsupported::check(&mut reader)?;

        let take_sandbox = || sandbox::take(&mut reader.settings, &reader.specifiers);
        let sandbox = is_sandboxed.then(take_sandbox).unwrap_or_default();
        let (kind, reloads) = kind(&mut reader)?;
        let mut before = line::read(&mut reader, "ExecCondition")?;
        before.extend(line::read(&mut reader, "ExecStartPre")?);
        let start = start_lines(&mut reader, kind)?;
        let reload_signal = reader.one("ReloadSignal")?.unwrap_or_else(|| "SIGHUP".to_owned());
        let default_start = if kind == Kind::Oneshot { None } else { Some(DEFAULT_TIMEOUT) };

        let mut work = Self {
            name,
            kind,
            before,
            start,
            after: line::read(&mut reader, "ExecStartPost")?,
            reload: line::read(&mut reader, "ExecReload")?,
            stop: line::read(&mut reader, "ExecStop")?,
            after_stop: line::read(&mut reader, "ExecStopPost")?,
            remain_after_exit: reader.is_true("RemainAfterExit")?,
            pid_file: reader.one("PIDFile")?.map(|path| absolute("/run", path)),
            success: reader.list("SuccessExitStatus")?,
            start_timeout: reader.time("TimeoutStartSec", default_start)?,
            stop_timeout: reader.time("TimeoutStopSec", Some(DEFAULT_TIMEOUT))?,
            kill_mode: kill_mode(&mut reader)?,
            kill_signal: reader.one("KillSignal")?.unwrap_or_else(|| "SIGTERM".to_owned()),
            reload_signal: reloads.then_some(reload_signal),
            user: reader.one("User")?,
            group: reader.one("Group")?,
            supplementary_groups: reader.list("SupplementaryGroups")?,
            required_mounts: required_mounts(&mut reader),
            directory: reader.one("WorkingDirectory")?,
            umask: reader.mode("UMask")?.unwrap_or(0o022),
            env: environment(&mut reader)?,
            env_files: reader.all("EnvironmentFile")?,
            unset_env: reader.list("UnsetEnvironment")?,
            directories: directories(&mut reader)?,
            limits: limits(&mut reader)?,
            nice: reader.number("Nice")?.unwrap_or_default(),
            oom_score_adjust: reader.number("OOMScoreAdjust")?.unwrap_or_default(),
            low_ports: !is_sandboxed && low_ports(&mut reader)?,
            sandbox,
            guess_main_pid: !reader.one("GuessMainPID")?.is_some_and(|text| values::is_false(&text)),
            ignore_sigpipe: !reader.one("IgnoreSIGPIPE")?.is_some_and(|text| values::is_false(&text)),
            notifies: reader.one("NotifyAccess")?.is_some_and(|text| text != "none") || kind == Kind::Notify,
            output: output(&mut reader)?,
            left_out: Vec::new(),
        };

        if reader.is_true("PermissionsStartOnly")? {
            work.apply_permissions_start_only();
        }
        work.left_out = unsupported::left_out(&mut reader.settings);
        Ok(work)
    }

    /// The commands that run until the unit has started, with the variables that the unit itself sets expanded.
    pub fn commands(&self) -> impl Iterator<Item = Vec<String>> {
        let lines = self.before.iter().chain(&self.start).chain(&self.after);
        lines.map(move |line| {
            let arguments = line.arguments(&self.env).into_iter().skip(1);
            std::iter::once(line.program.clone()).chain(arguments).collect()
        })
    }

    /// Whether the unit supports a reload.
    #[must_use]
    pub fn reloads(&self) -> bool {
        !self.reload.is_empty() || self.reload_signal.is_some()
    }

    /// The ignored settings, or the first few of many.
    #[must_use]
    pub fn ignored_summary(&self) -> String {
        match self.left_out.split_at_checked(MOST_NAMED) {
            Some((first, more)) if more.len() > 1 => {
                format!(
                    "{} and {} more, listed by 'musterctl service validate'",
                    first.join(", "),
                    more.len()
                )
            }
            _ => self.left_out.join(", "),
        }
    }

    /// Applies `PermissionsStartOnly`, the legacy equivalent of `+` before all commands except the main program's.
    fn apply_permissions_start_only(&mut self) {
        let others =
            [&mut self.before, &mut self.after, &mut self.reload, &mut self.stop, &mut self.after_stop];
        others.into_iter().flatten().for_each(|line| (line.as_root, line.is_unconfined) = (true, true));
    }
}

fn start_lines(reader: &mut Reader, kind: Kind) -> Result<Vec<Line>, Unsupported> {
    let start = line::read(reader, "ExecStart")?;
    if start.is_empty() {
        return Err(Unsupported::new("ExecStart", "", "it runs no program"));
    }
    if start.len() > 1 && kind != Kind::Oneshot {
        return Err(Unsupported::new(
            "ExecStart",
            "",
            "only a unit with Type=oneshot may have more than one",
        ));
    }
    if start.iter().all(|line| PLACEHOLDER_PROGRAMS.contains(&line.program.as_str())) {
        let why = "the unit only groups other units, such as postgresql@15-main.service: use one of those";
        return Err(Unsupported::new("ExecStart", "/bin/true", why));
    }
    Ok(start)
}

/// A path that cannot be read stays among the ignored settings.
fn required_mounts(reader: &mut Reader) -> Vec<String> {
    const KEY: &str = "RequiresMountsFor";
    let mut paths = Vec::new();
    for line in reader.settings.all("Unit", KEY) {
        let expanded = |word: &syntax::Word| reader.expanded(KEY, &word.text).ok();
        let words: Option<Vec<String>> =
            syntax::words(&line).ok().and_then(|words| words.iter().map(expanded).collect());
        match words.filter(|words| words.iter().all(|path| path.starts_with('/'))) {
            Some(words) => paths.extend(words),
            None => reader.settings.put_back("Unit", KEY, &line),
        }
    }
    paths
}

/// Standard error follows standard output unless it is set. Output that does not go to a file goes to the task's log.
fn output(reader: &mut Reader) -> Result<[Option<String>; 2], Unsupported> {
    let output = reader.one("StandardOutput")?;
    let error = reader.one("StandardError")?.filter(|target| target != "inherit").or_else(|| output.clone());
    let is_file =
        |target: &String| ["file:/", "append:/", "truncate:/"].iter().any(|how| target.starts_with(how));
    Ok([output.filter(is_file), error.filter(is_file)])
}

/// Also returns whether the unit reloads on a signal.
fn kind(reader: &mut Reader) -> Result<(Kind, bool), Unsupported> {
    const KEY: &str = "Type";
    let text = reader.one(KEY)?;
    let bus_name = reader.one("BusName")?;
    Ok(match text.as_deref() {
        None if bus_name.is_none() => (Kind::Simple, false),
        Some("simple" | "exec" | "idle") => (Kind::Simple, false),
        Some("notify") => (Kind::Notify, false),
        Some("notify-reload") => (Kind::Notify, true),
        Some("forking") => (Kind::Forking, false),
        Some("oneshot") => (Kind::Oneshot, false),
        None | Some("dbus") => {
            let why = "the unit is ready once it acquires its D-Bus name, which Muster does not monitor; set \
                Type=simple in a drop-in, or Type=notify if the program supports it";
            return Err(Unsupported::new(KEY, "dbus", why));
        }
        Some(other) => return Err(Unsupported::new(KEY, other, "this type is not supported")),
    })
}

fn kill_mode(reader: &mut Reader) -> Result<KillMode, Unsupported> {
    Ok(match reader.one("KillMode")?.as_deref() {
        None | Some("control-group") => KillMode::All,
        Some("mixed" | "process") => KillMode::Main,
        Some("none") => KillMode::None,
        Some(other) => return Err(Unsupported::new("KillMode", other, "this mode is not supported")),
    })
}

fn environment(reader: &mut Reader) -> Result<BTreeMap<String, String>, Unsupported> {
    let mut env = BTreeMap::new();
    for value in reader.settings.all("Service", "Environment") {
        let words = syntax::words(&value).map_err(|why| Unsupported::new("Environment", &value, &why))?;
        for word in words {
            let text = reader.expanded("Environment", &word.text)?;
            // systemd also skips an entry without '='.
            env.extend(text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
    }
    Ok(env)
}

fn directories(reader: &mut Reader) -> Result<Vec<Directory>, Unsupported> {
    let mut all = Vec::new();
    let is_preserved =
        reader.one("RuntimeDirectoryPreserve")?.is_some_and(|text| text == "restart" || values::truth(&text));
    for (key, mode_key, variable, base) in DIRECTORIES {
        let outlasts = is_preserved || key != "RuntimeDirectory";
        let mode = reader.mode(mode_key)?.unwrap_or(0o755);
        for name in reader.list(key)? {
            // The part after the colon is an alias.
            let bare = name.split(':').next().unwrap_or_default();
            if bare.is_empty()
                || bare.starts_with('/')
                || bare.split('/').any(|part| matches!(part, "." | ".."))
            {
                return Err(Unsupported::new(key, &name, "not a valid directory name"));
            }
            all.push(Directory { variable, base, name: bare.to_owned(), mode, outlasts });
        }
    }
    Ok(all)
}

fn limits(reader: &mut Reader) -> Result<Vec<Limit>, Unsupported> {
    let mut all = Vec::new();
    for key in LIMITS {
        let Some(text) = reader.one(key)? else { continue };
        let number = |text: &str| values::size(text).map(Some).or((text == "infinity").then_some(None));
        let (soft, hard) = text.split_once(':').unwrap_or((&text, &text));
        match number(soft).zip(number(hard)) {
            Some((soft, hard)) => all.push(Limit { key, soft, hard }),
            // systemd ignores it too.
            None => reader.settings.put_back("Service", key, &text),
        }
    }
    Ok(all)
}

fn low_ports(reader: &mut Reader) -> Result<bool, Unsupported> {
    let all = reader.list("AmbientCapabilities")?;
    if let Some(other) = all.iter().find(|name| *name != LOW_PORTS) {
        // Keep it among the ignored settings.
        reader.settings.set_default("Service", "AmbientCapabilities", other);
    }
    Ok(all.iter().any(|name| name == LOW_PORTS))
}

fn absolute(base: &str, path: String) -> String {
    if path.starts_with('/') { path } else { format!("{base}/{path}") }
}

#[cfg(test)]
mod tests;
