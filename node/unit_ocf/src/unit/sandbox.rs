//! Reads the sandbox settings of a unit (systemd.exec(5)).

use muster_core::spec::SandboxSpec;

use super::settings::Settings;
use super::syntax;
use super::values::{self, Specifiers};

struct Source<'a> {
    settings: &'a mut Settings,
    specifiers: &'a Specifiers,
    sandbox: SandboxSpec,
}

/// Takes the sandbox out of the settings. A value that is invalid or not supported stays in them, so that it is reported
/// with the other ignored settings.
pub fn take(settings: &mut Settings, specifiers: &Specifiers) -> SandboxSpec {
    let mut source = Source { settings, specifiers, sandbox: SandboxSpec::default() };
    source.flag("NoNewPrivileges", |it| &mut it.no_new_privileges);
    source.flag("PrivateTmp", |it| &mut it.private_tmp);
    source.flag("PrivateUsers", |it| &mut it.private_users);
    source.flag("PrivateDevices", |it| &mut it.private_devices);
    source.flag("ProtectKernelTunables", |it| &mut it.protect_kernel_tunables);
    source.flag("ProtectKernelModules", |it| &mut it.protect_kernel_modules);
    source.flag("ProtectKernelLogs", |it| &mut it.protect_kernel_logs);
    source.flag("ProtectControlGroups", |it| &mut it.protect_control_groups);
    source.flag("ProtectClock", |it| &mut it.protect_clock);
    source.flag("ProtectHostname", |it| &mut it.protect_hostname);
    source.flag("RestrictNamespaces", |it| &mut it.restrict_namespaces);
    source.flag("RestrictRealtime", |it| &mut it.restrict_realtime);
    source.flag("RestrictSUIDSGID", |it| &mut it.restrict_suid_sgid);
    source.flag("LockPersonality", |it| &mut it.lock_personality);
    source.flag("MemoryDenyWriteExecute", |it| &mut it.memory_deny_write_execute);
    source.choice("ProtectSystem", |it| &mut it.protect_system);
    source.choice("ProtectHome", |it| &mut it.protect_home);
    source.choice("ProtectProc", |it| &mut it.protect_proc);
    source.choice("ProcSubset", |it| &mut it.proc_subset);
    source.choice("SystemCallErrorNumber", |it| &mut it.system_call_error_number);
    source.architectures();
    source.paths("ReadWritePaths", |it| &mut it.read_write_paths);
    source.paths("ReadOnlyPaths", |it| &mut it.read_only_paths);
    source.paths("InaccessiblePaths", |it| &mut it.inaccessible_paths);
    source.paths("ExecPaths", |it| &mut it.exec_paths);
    source.paths("NoExecPaths", |it| &mut it.no_exec_paths);
    source.paths("BindPaths", |it| &mut it.bind_paths);
    source.paths("BindReadOnlyPaths", |it| &mut it.bind_read_only_paths);
    source.selection("AmbientCapabilities", |it| &mut it.ambient_capabilities);
    source.selection("SystemCallFilter", |it| &mut it.system_call_filter);
    source.selection("CapabilityBoundingSet", |it| it.capability_bounding_set.get_or_insert_default());
    source.selection("RestrictAddressFamilies", |it| it.restrict_address_families.get_or_insert_default());
    source.sandbox
}

impl Source<'_> {
    /// Makes a change if its result is valid, and returns whether it did; otherwise puts the setting back.
    fn attempt(&mut self, key: &str, value: &str, change: impl FnOnce(&mut SandboxSpec)) -> bool {
        let mut changed = self.sandbox.clone();
        change(&mut changed);
        let is_valid = changed.check("").is_ok();
        if is_valid {
            self.sandbox = changed;
        } else {
            self.settings.put_back("Service", key, value);
        }
        is_valid
    }

    /// As in systemd, an invalid value leaves the earlier one in force.
    fn flag(&mut self, key: &str, field: fn(&mut SandboxSpec) -> &mut bool) {
        for value in self.settings.all("Service", key) {
            let flag = field(&mut self.sandbox);
            let is_true = values::truth(&value) || (key, value.as_str()) == ("PrivateUsers", "self");
            if is_true || values::is_false(&value) {
                *flag = is_true;
                continue;
            }
            match (key, value.as_str()) {
                // Later versions of systemd have stricter variants, which include the plain setting.
                ("PrivateTmp", "disconnected") | ("ProtectControlGroups", "strict") => *flag = true,
                // These allow something that the plain setting forbids.
                ("RestrictNamespaces", _) | (_, "private" | "identity" | "full") => *flag = false,
                _ => {}
            }
            self.settings.put_back("Service", key, &value);
        }
    }

    fn choice(&mut self, key: &str, field: fn(&mut SandboxSpec) -> &mut Option<String>) {
        let is_switch = matches!(key, "ProtectSystem" | "ProtectHome");
        for value in self.settings.all("Service", key) {
            let chosen = match (key, value.as_str()) {
                ("ProtectProc", "default") | ("ProcSubset", "all") => None,
                _ if is_switch && values::is_false(&value) => None,
                _ if is_switch && values::truth(&value) => Some("yes".to_owned()),
                _ => Some(value.clone()),
            };
            self.attempt(key, &value, |sandbox| *field(sandbox) = chosen);
        }
    }

    fn architectures(&mut self) {
        const KEY: &str = "SystemCallArchitectures";
        let all = self.settings.all("Service", KEY).join(" ");
        if all.split_whitespace().any(|name| name != "native") {
            self.settings.put_back("Service", KEY, &all);
        } else if !all.is_empty() {
            self.sandbox.system_call_architectures = Some("native".to_owned());
        }
    }

    /// The words of a line with their specifiers replaced. Those that cannot be read are put back.
    fn words(&mut self, key: &str, line: &str) -> Vec<String> {
        let Ok(words) = syntax::words(line) else {
            self.settings.put_back("Service", key, line);
            return Vec::new();
        };
        let expanded = words.iter().map(|word| self.specifiers.expand(&word.text));
        let (known, unknown): (Vec<_>, Vec<_>) = expanded.partition(|(_, left)| left.is_empty());
        unknown.iter().for_each(|(text, _)| self.settings.put_back("Service", key, text));
        known.into_iter().map(|(text, _)| text).collect()
    }

    fn paths(&mut self, key: &str, field: fn(&mut SandboxSpec) -> &mut Vec<String>) {
        for line in self.settings.all("Service", key) {
            for word in self.words(key, &line) {
                // '+' means relative to RootDirectory, which is always '/' here.
                let entry = match word.split_once("+/") {
                    Some((optional @ ("" | "-"), path)) => format!("{optional}/{path}"),
                    _ => word,
                };
                self.attempt(key, &entry, |sandbox| field(sandbox).push(entry.clone()));
            }
        }
    }

    /// Reads an allow list or a deny list. A `~` at the start of a line applies to each of its words. The first line decides
    /// the kind of the list, even if it has no valid word: an allow list must never turn into a deny list.
    fn selection(&mut self, key: &str, field: fn(&mut SandboxSpec) -> &mut Vec<String>) {
        let mut lines = self.settings.all("Service", key);
        let restarts = |line: &String| {
            matches!(
                (key, line.as_str()),
                ("CapabilityBoundingSet", "~") | ("RestrictAddressFamilies", "none")
            )
        };
        if let Some(at) = lines.iter().rposition(restarts) {
            lines = lines.split_off(at + 1);
            if lines.is_empty() && key == "RestrictAddressFamilies" {
                field(&mut self.sandbox).clear();
            }
        }
        let Some(is_deny_list) = lines.first().map(|line| line.starts_with('~')) else { return };
        if !is_deny_list {
            field(&mut self.sandbox).clear();
        }
        let mut has_entries = false;
        for line in &lines {
            let (sign, rest) = line.strip_prefix('~').map_or(("", line.as_str()), |rest| ("~", rest));
            // Nothing can be removed from an empty list.
            if !has_entries && line.starts_with('~') != is_deny_list {
                continue;
            }
            for word in self.words(key, rest) {
                let entry = format!("{sign}{word}");
                has_entries |= self.attempt(key, &entry, |sandbox| field(sandbox).push(entry.clone()));
            }
        }
        // An empty filter would allow all system calls.
        if key == "SystemCallFilter" && !is_deny_list && !has_entries {
            field(&mut self.sandbox).push("@default".to_owned());
        }
    }
}
