//! Detects commands that delegate their work. `docker run`, `systemctl start` and `ssh` are killed when the lease expires, like
//! any task, but the work that they started belongs to a daemon or another host and keeps running. For an exclusive service
//! that means split brain, so such a command is rejected unless the service declares that the operator fences that work.
//!
//! The same holds for programs that configure the kernel, such as `rpc.nfsd`, and for containers that get an engine's socket.
//!
//! The check only catches honest mistakes: it does not detect a call inside a separate script file.

mod sockets;

use super::validate::SpecError;
use super::{ServiceSpec, TaskSpec};

/// The maximum nesting depth of shells and wrappers that is examined.
const MAX_DEPTH: usize = 8;
/// The maximum number of a wrapper's arguments that are searched for the wrapped program: `sudo -u root env A=b …`.
const MAX_OPTIONS: usize = 32;
/// The maximum number of arguments, excluding options, that are searched for a subcommand.
const MAX_VERB: usize = 3;

/// A program that delegates its work, the subcommands that do so, and the receiver of the work.
struct Delegate {
    program: &'static str,
    /// Any of these arguments matches. If empty, the program always delegates.
    verbs: &'static [&'static str],
    to: &'static str,
}

const fn of(program: &'static str, verbs: &'static [&'static str], to: &'static str) -> Delegate {
    Delegate { program, verbs, to }
}

const START: &[&str] = &["start", "restart", "reload-or-restart", "try-restart"];
const CONTAINER: &[&str] = &["run", "start", "restart", "exec", "up", "deploy", "create", "unpause"];
/// `systemctl enable --now`.
const NOW: &str = "--now";
const ENGINE: &str = "the container engine's daemon";
const ELSEWHERE: &str = "another host";
pub(super) const KERNEL: &str = "the kernel";

const DELEGATES: &[Delegate] = &[
    of("docker", CONTAINER, ENGINE),
    of("docker-compose", CONTAINER, ENGINE),
    of("nerdctl", CONTAINER, ENGINE),
    of("ctr", CONTAINER, ENGINE),
    of("podman-remote", CONTAINER, ENGINE),
    of("systemctl", &["start", "restart", "reload-or-restart", "try-restart", "isolate", NOW], "systemd"),
    of("systemd-run", &[], "systemd"),
    of("machinectl", &["start", "shell"], "systemd"),
    of("service", START, "the init system"),
    of("rc-service", START, "the init system"),
    of("supervisorctl", START, "supervisord"),
    of("virsh", &["start", "create", "restore", "resume", "reboot"], "libvirt's daemon"),
    of("qm", &["start", "resume"], "the hypervisor"),
    of("pct", &["start"], "the hypervisor"),
    of("xl", &["create", "restore", "unpause"], "the hypervisor"),
    of("lxc", &["start", "launch", "restart", "exec"], "the container daemon"),
    of("incus", &["start", "launch", "restart", "exec"], "the container daemon"),
    of("kubectl", &["apply", "create", "run", "scale", "rollout", "exec"], "Kubernetes"),
    of("nomad", &["run", "start"], "Nomad"),
    of("at", &[], "the at daemon"),
    of("batch", &[], "the at daemon"),
    of("ssh", &[], ELSEWHERE),
    of("rsh", &[], ELSEWHERE),
    of("ansible", &[], ELSEWHERE),
    of("ansible-playbook", &[], ELSEWHERE),
];

/// Programs that start a server in the kernel, or make it write to shared storage or answer at an address.
const KERNEL_SERVERS: &[Delegate] = &[
    of("rpc.nfsd", &[], KERNEL),
    of("nfsdctl", &["autostart", "threads"], KERNEL),
    of("exportfs", &[], KERNEL),
    of("ksmbd.mountd", &[], KERNEL),
    of("targetctl", &["restore"], KERNEL),
    of("targetcli", &["restoreconfig", "create"], KERNEL),
    of("nvmetcli", &["restore"], KERNEL),
    of("drbdadm", &["primary"], KERNEL),
    of("drbdsetup", &["primary"], KERNEL),
    of("wg-quick", &["up"], KERNEL),
    of("keepalived", &[], KERNEL),
    of("ldirectord", &[], KERNEL),
];

/// The directories of those programs. A program of the same name elsewhere is treated as a different one.
const SYSTEM_DIRECTORIES: &[&str] =
    &["/bin/", "/sbin/", "/usr/bin/", "/usr/sbin/", "/usr/local/bin/", "/usr/local/sbin/", "/snap/bin/"];

/// Programs that only execute the command that follows them.
const WRAPPERS: &[&str] = &[
    "sudo", "doas", "env", "nice", "ionice", "chrt", "taskset", "nohup", "setsid", "stdbuf", "timeout",
    "exec", "command", "time", "runuser", "setpriv", "numactl", "then", "do", "else", "!", "{",
];
pub(super) const SHELLS: &[&str] = &["sh", "bash", "dash", "ash", "ksh", "zsh", "busybox"];

/// Checks that an exclusive service does not delegate its work.
///
/// # Errors
/// Names the task whose command delegates.
pub fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    if !applies_to(spec) {
        return Ok(());
    }
    spec.tasks.iter().try_for_each(|task| {
        let at = table_of(task);
        task.driver.check_own_work(&at)?;
        task.driver.as_container().map_or(Ok(()), |container| sockets::check(container, &at))
    })
}

/// Warnings about tasks that [`check`] accepts, but whose work is not known to stop with the lease.
pub(super) fn warnings(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let tasks = if applies_to(spec) { spec.tasks.as_slice() } else { &[] };
    tasks.iter().filter_map(|task| {
        let at = table_of(task);
        task.driver.own_work_warning(&at).or_else(|| sockets::warning(task.driver.as_container()?, &at))
    })
}

/// Whether all work of the service must stop with its tasks.
#[must_use]
pub fn applies_to(spec: &ServiceSpec) -> bool {
    spec.mode.needs_lease() && !spec.fenced_by_operator
}

fn table_of(task: &TaskSpec) -> String {
    format!("task.{}.{}", task.name, task.driver.name())
}

/// The call in a command that delegates the work, and the receiver.
#[must_use]
pub fn delegated_call(command: &[String]) -> Option<(String, &'static str)> {
    find(DELEGATES, command)
}

/// The call in a command that delegates the work to the kernel. Unlike other delegated work, a clean-up command can undo it.
#[must_use]
pub fn kernel_work(command: &[String]) -> Option<String> {
    find(KERNEL_SERVERS, command).map(|(call, _)| call)
}

fn find(known: &[Delegate], command: &[String]) -> Option<(String, &'static str)> {
    let words: Vec<&str> = command.iter().map(String::as_str).collect();
    delegated(known, &words, MAX_DEPTH)
}

/// Refuses a command with [`delegated_call`], or with [`kernel_work`] that no clean-up command undoes.
pub(super) fn check_command(command: &[String], has_clean_up: bool, at: &str) -> Result<(), SpecError> {
    if let Some((call, to)) = delegated_call(command) {
        return Err(refusal(
            at.to_owned(),
            &format!("'{call}' delegates its work to {to}"),
            "run the program directly in the task, in the foreground; or, if you fence the delegated work yourself, \
             set fenced_by_operator = true",
        ));
    }
    if has_clean_up {
        return Ok(());
    }

    let Some(call) = kernel_work(command) else { return Ok(()) };
    Err(refusal(
        at.to_owned(),
        &format!("'{call}' delegates its work to {KERNEL}"),
        "add a clean_up command that undoes it; or, if you fence the host yourself, set fenced_by_operator = true",
    ))
}

/// The error for work that outlives its task. `cause` has the form "'ssh' delegates its work to another host".
#[must_use]
pub fn refusal(path: String, cause: &str, remedy: &'static str) -> SpecError {
    let problem = format!(
        "{cause}, where it continues after this host loses its lease: an exclusive service could run twice"
    );
    SpecError { path, problem, remedy }
}

/// The call that delegates work, and the receiver. `depth` is the number of nested shells and wrappers still to examine.
fn delegated(known: &[Delegate], words: &[&str], depth: usize) -> Option<(String, &'static str)> {
    let (program, arguments) = words.split_first()?;
    if !WRAPPERS.contains(&base_name(program)) {
        return handed_over(known, words, depth);
    }
    let depth = depth.checked_sub(1)?;
    // Options and assignments come first. The word after an option may be its value or the program.
    let mut may_be_value = false;
    for (at, word) in arguments.iter().enumerate().take(MAX_OPTIONS) {
        if word.starts_with('-') {
            may_be_value = !word.contains('=') && *word != "--";
        } else if is_assignment(word) || word.starts_with(|first: char| first.is_ascii_digit()) {
            may_be_value = false;
        } else {
            let found = delegated(known, &arguments[at..], depth);
            if found.is_some() || !may_be_value {
                return found;
            }
            may_be_value = false;
        }
    }
    None
}

fn handed_over(known: &[Delegate], words: &[&str], depth: usize) -> Option<(String, &'static str)> {
    let (program, arguments) = words.split_first()?;
    let name = base_name(program);
    let operands = || arguments.iter().filter(|word| !word.starts_with('-') || **word == NOW).take(MAX_VERB);
    // An init script is equivalent to `service NAME`.
    if program.starts_with("/etc/init.d/") && operands().any(|word| START.contains(word)) {
        let service = known.iter().find(|delegate| delegate.program == "service")?;
        return Some(((*program).to_owned(), service.to));
    }
    let is_the_systems =
        name == *program || SYSTEM_DIRECTORIES.iter().any(|d| program.strip_prefix(d) == Some(name));
    if let Some(known) = known.iter().find(|delegate| is_the_systems && delegate.program == name) {
        if known.verbs.is_empty() {
            return Some((name.to_owned(), known.to));
        }
        let verb = operands().find(|word| known.verbs.contains(word))?;
        return Some((format!("{name} {verb}"), known.to));
    }
    if !SHELLS.contains(&name) {
        return None;
    }
    // The script of `sh -c`, or `busybox sh -c`.
    let at = arguments.iter().position(|word| word.starts_with('-') && word.ends_with('c'))?;
    in_script(known, arguments.get(at + 1)?, depth.checked_sub(1)?)
}

pub(super) fn base_name(program: &str) -> &str {
    program.rsplit('/').next().unwrap_or(program)
}

/// Applies [`delegated`] to each simple command of a shell script.
fn in_script(known: &[Delegate], script: &str, depth: usize) -> Option<(String, &'static str)> {
    let commands = script.split([';', '&', '|', '\n', '(', ')', '`']);
    commands.into_iter().find_map(|command| {
        let words: Vec<&str> = command
            .split_whitespace()
            .map(|word| word.trim_matches(['"', '\'']))
            .skip_while(|word| is_assignment(word))
            .take_while(|word| !word.starts_with('#'))
            .collect();
        delegated(known, &words, depth)
    })
}

fn is_assignment(word: &str) -> bool {
    word.split_once('=').is_some_and(|(name, _)| {
        !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(words: &[&str]) -> Option<String> {
        delegated(DELEGATES, words, MAX_DEPTH).map(|(call, _)| call)
    }

    #[test]
    fn delegating_commands_are_detected() {
        for (words, expected) in [
            (&["docker", "run", "--rm", "redis"][..], "docker run"),
            (&["/usr/bin/docker", "--context", "x", "compose", "up"], "docker up"),
            (&["systemctl", "enable", "--now", "x"], "systemctl --now"),
            (&["sudo", "sh", "-c", "exec nice ssh db2"], "ssh"),
            (&["systemctl", "start", "postgresql"], "systemctl start"),
            (&["/usr/bin/virsh", "start", "vm1"], "virsh start"),
            (&["ssh", "db2", "redis-server"], "ssh"),
            (&["/etc/init.d/mysql", "start"], "/etc/init.d/mysql"),
            (&["sudo", "-u", "root", "docker", "start", "db"], "docker start"),
            (&["env", "A=b", "nice", "-n", "5", "systemctl", "restart", "x"], "systemctl restart"),
            (&["/bin/sh", "-c", "exec docker run redis"], "docker run"),
            (&["bash", "-ec", "sleep 1; A=1 ssh db2 true"], "ssh"),
            (&["sh", "-c", "if true; then systemctl start x; fi"], "systemctl start"),
            (&["sh", "-c", "\"docker\" 'run' redis &"], "docker run"),
        ] {
            assert_eq!(call(words).as_deref(), Some(expected), "{words:?}");
        }
    }

    #[test]
    fn ordinary_commands_are_not_flagged_as_delegating() {
        for words in [
            &["/usr/bin/redis-server", "--port", "6379"][..],
            &["docker", "logs", "-f", "x"],
            &["systemctl", "status", "x"],
            &["/opt/docker/start"],
            &["/usr/bin/myservice", "start"],
            &["sh", "-c", "echo docker run"],
            &["sh", "-c", "redis-server # docker run"],
            &["sh", "/opt/run.sh", "docker", "run"],
            &["podman", "run", "redis"],
            &["docker", "logs", "--since", "1h", "web", "run"],
            &["sshd", "-D"],
            &["sh", "-c", "exec java -jar app.jar batch"],
            &["nice", "-n", "5", "/opt/app/run", "--via", "ssh"],
            &["sudo", "-u", "orders", "/opt/orders/serve", "ssh"],
            &["/opt/orders/batch"],
            &[],
        ] {
            assert_eq!(call(words), None, "{words:?}");
        }
    }
}
