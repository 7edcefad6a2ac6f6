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
    source.choice("SystemCallErrorNumber", |it| &mut it.system_call_error_number);
    source.choice("SystemCallArchitectures", |it| &mut it.system_call_architectures);
    source.list("ReadWritePaths", |it| &mut it.read_write_paths);
    source.list("ReadOnlyPaths", |it| &mut it.read_only_paths);
    source.list("InaccessiblePaths", |it| &mut it.inaccessible_paths);
    source.list("ExecPaths", |it| &mut it.exec_paths);
    source.list("NoExecPaths", |it| &mut it.no_exec_paths);
    source.list("BindPaths", |it| &mut it.bind_paths);
    source.list("BindReadOnlyPaths", |it| &mut it.bind_read_only_paths);
    source.list("AmbientCapabilities", |it| &mut it.ambient_capabilities);
    source.list("SystemCallFilter", |it| &mut it.system_call_filter);
    source.bounding_set();
    source.list("RestrictAddressFamilies", |it| it.restrict_address_families.get_or_insert_default());
    source.sandbox
}

impl Source<'_> {
    /// Makes a change if its result is valid; otherwise puts the setting back.
    fn attempt(&mut self, key: &str, value: &str, change: impl FnOnce(&mut SandboxSpec)) {
        let mut alone = self.sandbox.clone();
        change(&mut alone);
        if alone.check("").is_ok() {
            self.sandbox = alone;
        } else {
            self.settings.put_back("Service", key, value);
        }
    }

    fn flag(&mut self, key: &str, field: fn(&mut SandboxSpec) -> &mut bool) {
        let Some(value) = self.settings.one("Service", key) else { return };
        // Later versions of systemd have stricter variants, which include the plain setting.
        let is_variant = matches!(value.as_str(), "disconnected" | "strict");
        *field(&mut self.sandbox) = values::truth(&value) || is_variant;
        if !values::truth(&value) && !values::is_false(&value) {
            self.settings.put_back("Service", key, &value);
        }
    }

    fn choice(&mut self, key: &str, field: fn(&mut SandboxSpec) -> &mut Option<String>) {
        let all = self.settings.all("Service", key);
        let value = if key == "SystemCallArchitectures" {
            all.join(" ")
        } else {
            all.last().cloned().unwrap_or_default()
        };
        let is_switch = key.starts_with("Protect");
        if value.is_empty() || (is_switch && (values::is_false(&value) || value == "default")) {
            return;
        }
        let chosen = if is_switch && values::truth(&value) { "yes" } else { &value };
        self.attempt(key, &value, |sandbox| *field(sandbox) = Some(chosen.to_owned()));
    }

    /// A `~` at the start of a line applies to each of its words.
    fn list(&mut self, key: &str, field: fn(&mut SandboxSpec) -> &mut Vec<String>) {
        for value in self.settings.all("Service", key) {
            if key == "RestrictAddressFamilies" && value == "none" {
                field(&mut self.sandbox).clear();
                continue;
            }
            let (sign, rest) = value.strip_prefix('~').map_or(("", value.as_str()), |rest| ("~", rest));
            let Ok(words) = syntax::words(rest) else {
                self.settings.put_back("Service", key, &value);
                continue;
            };
            for word in words {
                let (text, unknown) = self.specifiers.expand(&word.text);
                // '+' means relative to RootDirectory, which is always '/' here.
                let entry = match text.split_once("+/") {
                    Some((optional @ ("" | "-"), path)) => format!("{optional}/{path}"),
                    _ => format!("{sign}{text}"),
                };
                if unknown.is_empty() {
                    self.attempt(key, &entry, |sandbox| field(sandbox).push(entry.clone()));
                } else {
                    self.settings.put_back("Service", key, &entry);
                }
            }
        }
    }

    /// An empty value means no capabilities, and `~` alone means all of them.
    fn bounding_set(&mut self) {
        const KEY: &str = "CapabilityBoundingSet";
        let is_declared = self.settings.has(KEY);
        let lines = self.settings.all("Service", KEY);
        let reset = lines.iter().rposition(|line| line == "~");
        let lines = lines.get(reset.map_or(0, |at| at + 1)..).unwrap_or_default();
        if is_declared && lines.is_empty() && reset.is_none() {
            self.sandbox.capability_bounding_set = Some(Vec::new());
        }
        lines.iter().for_each(|line| self.settings.put_back("Service", KEY, line));
        self.list(KEY, |it| it.capability_bounding_set.get_or_insert_default());
    }
}
