//! Translates the settings of a sandbox into rules for paths.

use std::path::{Path, PathBuf};

use muster_core::spec::SandboxSpec;

const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];
const KERNEL_TUNABLES: [&str; 13] = [
    "/proc/acpi",
    "/proc/apm",
    "/proc/asound",
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/latency_stats",
    "/proc/mtrr",
    "/proc/scsi",
    "/proc/sys",
    "/proc/sysrq-trigger",
    "/proc/timer_stats",
    "/sys",
];

/// The effect at a path. For one path, the mounts are made in this order, and the first of two opposite rules applies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    Inaccessible,
    Bind {
        source: PathBuf,
        is_recursive: bool,
    },
    /// An empty file system.
    Empty,
    /// A directory of the scratch file system, with this name.
    Temporary(&'static str),
    Devices,
    /// A `/proc` with these options.
    Processes(String),
    ReadOnly,
    /// As on the host.
    Writable,
    NoExec,
    /// As on the host.
    Exec,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rule {
    pub path: PathBuf,
    pub effect: Effect,
    /// Whether it is skipped if the path does not exist.
    pub is_optional: bool,
}

#[derive(Default)]
struct Rules(Vec<Rule>);

impl Rules {
    fn add(&mut self, path: &str, effect: Effect, is_optional: bool) {
        self.0.push(Rule { path: resolved(Path::new(path)), effect, is_optional });
    }

    fn implied(&mut self, is_set: bool, paths: &[&str], effect: &Effect) {
        if !is_set {
            return;
        }
        for path in paths {
            self.add(path, effect.clone(), true);
        }
    }

    fn declared(&mut self, paths: &[String], effect: &Effect) {
        for path in paths {
            self.add(path.strip_prefix('-').unwrap_or(path), effect.clone(), path.starts_with('-'));
        }
    }

    fn binds(&mut self, entries: &[String], access: &Effect) {
        for entry in entries {
            let mut parts = entry.strip_prefix('-').unwrap_or(entry).split(':');
            let source = parts.next().unwrap_or_default();
            if entry.starts_with('-') && !Path::new(source).exists() {
                continue;
            }
            let target = parts.next().unwrap_or(source);
            let is_recursive = parts.next() != Some("norbind");
            self.add(target, Effect::Bind { source: source.into(), is_recursive }, false);
            self.add(target, access.clone(), false);
        }
    }
}

/// The path without symbolic links, as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => resolved(parent).join(name),
        _ => path.to_owned(),
    })
}

/// The rules, each parent before its children. `writable` are the task's own directories.
pub(super) fn rules(sandbox: &SandboxSpec, writable: &[String]) -> Vec<Rule> {
    use Effect::{Empty, Exec, Inaccessible, NoExec, ReadOnly, Writable};
    let mut rules = Rules::default();
    let system = sandbox.protect_system.as_deref();
    let home = sandbox.protect_home.as_deref();
    rules.implied(matches!(system, Some("yes" | "full")), &["/usr", "/boot", "/efi"], &ReadOnly);
    rules.implied(system == Some("full"), &["/etc"], &ReadOnly);
    rules.implied(system == Some("strict"), &["/"], &ReadOnly);
    rules.implied(system == Some("strict"), &["/proc", "/sys", "/dev"], &Writable);
    rules.implied(system == Some("strict"), &HOMES, &Writable);
    rules.implied(home == Some("yes"), &HOMES, &Inaccessible);
    rules.implied(home == Some("tmpfs"), &HOMES, &Empty);
    rules.implied(matches!(home, Some("tmpfs" | "read-only")), &HOMES, &ReadOnly);
    rules.implied(sandbox.private_tmp, &["/tmp"], &Effect::Temporary("tmp"));
    rules.implied(sandbox.private_tmp, &["/var/tmp"], &Effect::Temporary("var-tmp"));
    rules.implied(sandbox.private_tmp, &["/tmp", "/var/tmp"], &Writable);
    rules.implied(sandbox.private_devices, &["/dev"], &Effect::Devices);
    let tunables = sandbox.protect_kernel_tunables;
    rules.implied(tunables, &KERNEL_TUNABLES, &ReadOnly);
    rules.implied(tunables, &["/sys/fs/cgroup", "/sys/fs/selinux"], &Writable);
    rules.implied(tunables, &["/proc/kallsyms", "/proc/kcore"], &Inaccessible);
    rules.implied(sandbox.protect_kernel_modules, &["/lib/modules", "/usr/lib/modules"], &Inaccessible);
    rules.implied(sandbox.protect_kernel_logs, &["/proc/kmsg", "/dev/kmsg"], &Inaccessible);
    rules.implied(sandbox.protect_control_groups, &["/sys/fs/cgroup"], &ReadOnly);
    rules.implied(
        sandbox.protect_hostname,
        &["/proc/sys/kernel/hostname", "/proc/sys/kernel/domainname"],
        &ReadOnly,
    );
    let options = [("hidepid", &sandbox.protect_proc), ("subset", &sandbox.proc_subset)];
    let options: Vec<String> =
        options.iter().filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?))).collect();
    if !options.is_empty() {
        rules.add("/proc", Effect::Processes(options.join(",")), false);
    }
    rules.declared(&sandbox.read_write_paths, &Writable);
    rules.declared(&sandbox.read_only_paths, &ReadOnly);
    rules.declared(&sandbox.inaccessible_paths, &Inaccessible);
    rules.declared(&sandbox.exec_paths, &Exec);
    rules.declared(&sandbox.no_exec_paths, &NoExec);
    rules.binds(&sandbox.bind_paths, &Writable);
    rules.binds(&sandbox.bind_read_only_paths, &ReadOnly);
    if !rules.0.is_empty() {
        rules.declared(writable, &Writable);
    }
    let mut rules = rules.0;
    rules.sort();
    rules.dedup_by(|later, first| (&later.path, &later.effect) == (&first.path, &first.effect));
    let hidden: Vec<PathBuf> =
        rules.iter().filter(|rule| rule.effect == Inaccessible).map(|rule| rule.path.clone()).collect();
    rules.retain(|rule| {
        !hidden
            .iter()
            .any(|path| rule.path.starts_with(path) && (rule.path != *path || rule.effect != Inaccessible))
    });
    rules
}

/// Whether `restriction` applies to a mount point, given that `exception` lifts it. The longest path decides.
pub(super) fn applies(rules: &[Rule], point: &Path, restriction: &Effect, exception: &Effect) -> bool {
    let relevant = rules.iter().filter(|rule| [restriction, exception].contains(&&rule.effect));
    let nearest = relevant
        .filter(|rule| point.starts_with(&rule.path))
        .max_by_key(|rule| (rule.path.as_os_str().len(), rule.effect == *restriction));
    nearest.is_some_and(|rule| rule.effect == *restriction)
}
