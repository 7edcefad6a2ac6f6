//! Imports systemd service units.

use std::collections::BTreeMap;

use muster_core::spec::file::{
    CommandEntry, EnvEntry, ExecEntry, LimitsEntry, ModeName, Paths, ServiceEntry, TaskEntry,
};
use muster_unit_ocf::unit::load::Found;
use muster_unit_ocf::unit::settings::Settings;
use muster_unit_ocf::unit::values::{self, Specifiers};
use muster_unit_ocf::unit::{sandbox, syntax};

use super::{Imported, Part, main_task, service};

mod command;
mod foreground;
mod lifecycle;
mod preconditions;
mod unsupported;

/// The settings being read, and the notes collected about them.
struct Reader {
    settings: Settings,
    specifiers: Specifiers,
    notes: Vec<String>,
}

/// Converts a unit to a service.
pub fn import(found: &Found) -> Result<Imported, String> {
    let name = &found.name;
    let Some(bare) = name.strip_suffix(".service") else {
        return Err("only .service units run a program; import the service that this unit starts".to_owned());
    };

    let settings = Settings::read(&found.files)?;
    let mut reader = Reader {
        settings,
        specifiers: Specifiers { name: name.clone(), ..Specifiers::default() },
        notes: Vec::new(),
    };
    let about = reader.settings.one("Unit", "Description").map(|text| reader.expanded("Description", &text));
    let kind = reader.one("Type");
    let kind = kind.as_deref();
    let env = reader.environment()?;
    // These check whether a file sets variables, so they must run before the environment settings are consumed.
    let mut command = reader.command(&env)?;
    let before = reader.commands_before(&env)?;
    let reload = reader.reload(kind, &env)?;

    let kept = if kind == Some("forking") { foreground::kept(&command) } else { None };
    let kind = if kept.is_some() { Some("simple") } else { kind };
    if let Some(kept) = kept {
        let why = "the program must stay in the foreground; the command below was changed accordingly";
        reader.note("Type", "forking", why);
        command = kept;
        for (key, value) in foreground::stopped_by(&command) {
            reader.settings.set_default("Service", key, value);
        }
    }

    let exec = ExecEntry { reload, ..reader.exec(command, env) };
    let needs = reader.needs()?;
    let mut tasks = reader.before(before, &exec);
    let health = reader.readiness(kind);
    let restart = reader.restart_when(kind);
    tasks.push(TaskEntry { restart, ..main_task(exec, health) });
    let entry = ServiceEntry {
        stop_timeout: reader.stop_timeout(),
        restart: reader.restarts(),
        task: tasks.into_iter().map(|task| needs.of(task)).collect(),
        ..service(bare, ModeName::Exclusive)?
    };
    reader.rest();

    let mut notes: Vec<String> = about.into_iter().collect();
    notes.push(
        "exclusive: one instance in the whole cluster. For one on every host, set mode = \"everywhere\""
            .to_owned(),
    );
    notes.append(&mut reader.notes);
    Ok(Imported {
        source: found.files.first().map_or(name.clone(), |(path, _)| path.display().to_string()),
        disable: format!("sudo systemctl disable --now {name}        # on every host that has it"),
        notes: Vec::new(),
        services: vec![Part { entry, notes }.checked()],
    })
}

impl Reader {
    fn note(&mut self, key: &str, value: &str, why: &str) {
        self.notes.push(format!("{key}={value}: {why}"));
    }

    /// The value with its specifiers expanded. Host-specific ones are kept, and reported in a note.
    fn expanded(&mut self, key: &str, text: &str) -> String {
        let (value, left) = self.specifiers.expand(text);
        for specifier in left {
            self.note(
                key,
                text,
                &format!("{specifier} differs between hosts; replace it with the intended value"),
            );
        }
        value
    }

    fn one(&mut self, key: &str) -> Option<String> {
        let value = self.settings.one("Service", key)?;
        Some(self.expanded(key, &value))
    }

    fn environment(&mut self) -> Result<BTreeMap<String, String>, String> {
        let mut env = BTreeMap::new();
        for value in self.settings.all("Service", "Environment") {
            for word in syntax::words(&value).map_err(|why| format!("Environment={value}: {why}"))? {
                let text = self.expanded("Environment", &word.text);
                match text.split_once('=') {
                    Some((name, value)) => drop(env.insert(name.to_owned(), value.to_owned())),
                    None => self.note("Environment", &text, "is not NAME=VALUE; systemd ignores it too"),
                }
            }
        }
        Ok(env)
    }

    fn exec(&mut self, command: Vec<String>, env: BTreeMap<String, String>) -> ExecEntry {
        let directory = self.one("WorkingDirectory").and_then(|text| {
            let path = text.trim_start_matches('-').to_owned();
            if path.starts_with('/') {
                return Some(path);
            }
            self.note("WorkingDirectory", &text, "specify the directory as an absolute path");
            None
        });
        let mut sandbox = sandbox::take(&mut self.settings, &self.specifiers);
        // This capability alone needs no sandbox.
        let low_ports = sandbox.ambient_capabilities == ["CAP_NET_BIND_SERVICE"];
        if low_ports {
            sandbox.ambient_capabilities.clear();
        }
        if sandbox.protect_system.as_deref() == Some("strict") {
            sandbox.read_write_paths.extend(self.further_directories());
        }
        ExecEntry {
            sandbox,
            command: CommandEntry(command),
            user: self.one("User"),
            group: self.one("Group"),
            directory,
            runtime_directory: self.own_directory("RuntimeDirectory"),
            state_directory: self.own_directory("StateDirectory"),
            low_ports,
            umask: self.one("UMask"),
            kill_mode: self.kill_mode(),
            env_file: self.env_files(),
            stop_signal: self.stop_signal(),
            env: env.into_iter().map(|(name, value)| (name, EnvEntry::Text(value))).collect(),
            limits: self.limits(),
            ..ExecEntry::default()
        }
    }

    fn env_files(&mut self) -> Paths {
        let files = self.settings.all("Service", "EnvironmentFile");
        Paths(files.iter().map(|file| self.expanded("EnvironmentFile", file)).collect())
    }

    /// One directory that the program's user owns.
    fn own_directory(&mut self, key: &str) -> Option<String> {
        let all = self.settings.all("Service", key).join(" ");
        let mut names = all.split_whitespace();
        let first = names.next()?.to_owned();
        for more in names {
            self.note(key, more, "only one such directory is supported; create this one on every host");
        }
        Some(self.expanded(key, &first))
    }

    /// The directories that systemd keeps writable and for which a task has no key.
    fn further_directories(&self) -> Vec<String> {
        let kinds = [
            ("RuntimeDirectory", "/run", 1),
            ("StateDirectory", "/var/lib", 1),
            ("LogsDirectory", "/var/log", 0),
            ("CacheDirectory", "/var/cache", 0),
        ];
        let mut settings = self.settings.clone();
        let mut paths = Vec::new();
        for (key, base, with_key) in kinds {
            let names = self.specifiers.expand(&settings.all("Service", key).join(" ")).0;
            paths.extend(names.split_whitespace().skip(with_key).map(|name| format!("-{base}/{name}")));
        }
        paths
    }

    fn limits(&mut self) -> LimitsEntry {
        LimitsEntry {
            open_files: self.limit("LimitNOFILE"),
            processes: self.limit("LimitNPROC"),
            core_bytes: self.limit("LimitCORE"),
            address_space_bytes: self.limit("LimitAS"),
            locked_memory_bytes: self.limit("LimitMEMLOCK"),
            memory_max: self.amount("MemoryMax"),
            cpu_max: self.amount("CPUQuota"),
        }
    }

    /// A resource limit for all processes together.
    fn amount<T: std::str::FromStr>(&mut self, key: &str) -> Option<T> {
        let text = self.one(key)?;
        let amount = text.parse().ok();
        if amount.is_none() && text != "infinity" {
            self.note(key, &text, "this value is not supported as a limit");
        }
        amount
    }

    fn limit(&mut self, key: &str) -> Option<u64> {
        let text = self.one(key)?;
        let soft = text.split(':').next().unwrap_or_default();
        let limit = values::size(soft);
        if limit.is_none() {
            self.note(key, &text, "a limit must be a number; the system default applies");
        } else if soft != text {
            self.note(key, &text, "separate soft and hard limits are not supported; the lower one is used");
        }
        limit
    }

    /// Reports the settings that were not consumed, on one line per reason.
    fn rest(&mut self) {
        let mut settings: Vec<(&str, String)> = Vec::new();
        for (section, key, values) in self.settings.rest() {
            for value in values {
                let why = unsupported::why_not(&section, &key, &value);
                match settings.iter_mut().find(|(known, _)| *known == why) {
                    Some((_, named)) => named.push_str(&format!(", {key}={value}")),
                    None => settings.push((why, format!("{key}={value}"))),
                }
            }
        }
        self.notes.extend(settings.into_iter().map(|(why, named)| format!("{named}: {why}")));
    }
}
