//! Starting tasks: their environment, and the starts that are refused.

use std::time::{Duration, Instant};

use libtest_mimic::{Failed, Trial};
use muster_core::id::{Generation, SessionId};
use muster_guard::client::ClientError;
use muster_guard::protocol::{
    Binding, ClientRole, Enforcement, Event, ExitHow, Limits, LogSpec, Refusal, Reply, Request, TaskSpec,
    TaskState,
};
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use nix::sys::signal::Signal;

use crate::harness::{
    Host, NOBODY, TestResult, assert_dead, descendants, eventually, runs, scheduling, shell, skipped, slot,
    task_name, trial,
};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("task_runs_and_its_exit_is_reported", false, task_runs_and_its_exit_is_reported),
        trial("failed_start_reports_its_cause", false, failed_start_reports_its_cause),
        trial("task_gets_the_settings_of_its_spec", false, task_gets_the_settings_of_its_spec),
        trial("namespace_pids_start_at_a_random_value", false, namespace_pids_start_at_a_random_value),
        trial("a_task_runs_as_its_user", true, a_task_runs_as_its_user),
        trial("a_user_may_open_low_ports_and_no_more", true, a_user_may_open_low_ports_and_no_more),
        trial("a_task_gets_ordinary_priority_back", true, a_task_gets_ordinary_priority_back),
        trial("an_init_has_the_priority_of_its_guard", false, an_init_has_the_priority_of_its_guard),
        trial("guard_and_helpers_are_locked_in_memory", true, guard_and_helpers_are_locked_in_memory),
        trial("an_unprivileged_guard_locks_no_memory", false, an_unprivileged_guard_locks_no_memory),
        trial("a_task_inherits_the_memlock_limit", false, a_task_inherits_the_memlock_limit),
        trial("guard_and_helpers_are_not_dumpable", true, guard_and_helpers_are_not_dumpable),
        trial("slow_client_loses_no_reply", false, slow_client_loses_no_reply),
        trial(
            "exclusive_tasks_need_the_lease_of_their_session",
            false,
            exclusive_tasks_need_the_lease_of_their_session,
        ),
        trial(
            "revoked_generations_and_busy_slots_are_refused",
            false,
            revoked_generations_and_busy_slots_are_refused,
        ),
        trial(
            "signal_reaches_the_task_and_an_invalid_one_is_refused",
            false,
            signal_reaches_the_task_and_an_invalid_one_is_refused,
        ),
        trial("an_orderly_stop_ends_in_a_kill", false, an_orderly_stop_ends_in_a_kill),
        trial("helpers_have_descriptive_process_names", false, helpers_have_descriptive_process_names),
        trial(
            "without_namespaces_a_task_dies_with_its_init",
            false,
            without_namespaces_a_task_dies_with_its_init,
        ),
        trial("the_newest_agent_wins", false, the_newest_agent_wins),
        trial("an_unprivileged_guard_uses_user_namespaces", true, an_unprivileged_guard_uses_user_namespaces),
    ]
}

fn task_runs_and_its_exit_is_reported() -> TestResult {
    let mut host = Host::start()?;
    let argv = ["sh", "-c", "echo nobody reads this || exit 1; exit 7"].map(str::to_owned).to_vec();
    let order = host.order("web", 3, Binding::Free, TaskSpec { argv, ..TaskSpec::default() });
    let start = Instant::now();
    host.start_task(order)?;
    let event = host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    assert!(matches!(event, Event::TaskExited { how: ExitHow::Code(7), .. }), "{event:?}");
    assert!(start.elapsed() < Duration::from_millis(900), "nothing is left to be waited for");
    let Reply::Tasks(tasks) = host.call(Request::ListTasks)? else { return Err("no tasks".into()) };
    assert!(matches!(tasks[0].state, TaskState::Exited { how: ExitHow::Code(7), .. }));
    host.call(Request::ForgetSlot { slot: slot("web") })?;
    assert_eq!(host.call(Request::ListTasks)?, Reply::Tasks(Vec::new()));
    Ok(())
}

fn failed_start_reports_its_cause() -> TestResult {
    let mut host = Host::start()?;
    let path_of_script = host.path("script");
    let mut refused = |spec: TaskSpec| {
        let order = host.order("web", 3, Binding::Free, spec);
        host.refusal(order)
    };
    let command = |name: &str| TaskSpec { argv: vec![name.to_owned()], ..TaskSpec::default() };
    let path = "/nowhere/at/all".to_owned();
    assert_eq!(refused(command(&path))?, Refusal::CommandNotFound { path: path.clone() });
    assert_eq!(
        refused(command("no-such-command"))?,
        Refusal::CommandNotFound { path: "no-such-command".into() }
    );
    assert_eq!(
        refused(command("/etc/passwd"))?,
        Refusal::CommandNotExecutable { path: "/etc/passwd".into() }
    );
    let script = path_of_script.display().to_string();
    for (first_line, fault) in
        [("#!/no/such/shell", "'/no/such/shell'"), ("#!/bin/sh\r", "CR LF"), ("true", "#!/bin/sh")]
    {
        std::fs::write(&path_of_script, format!("{first_line}\n"))?;
        std::fs::set_permissions(&path_of_script, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        let refusal = refused(command(&script))?.to_string();
        assert!(refusal.contains(&script) && refusal.contains(fault), "{refusal}");
    }
    let user = Some("nobody-at-all".to_owned());
    assert_eq!(
        refused(TaskSpec { user, ..shell("true") })?,
        Refusal::NoSuchUser { user: "nobody-at-all".into() }
    );
    let group = Some("nobody-at-all".to_owned());
    assert_eq!(
        refused(TaskSpec { group, ..shell("true") })?,
        Refusal::NoSuchGroup { group: "nobody-at-all".into() }
    );
    let directory = Some(path.clone());
    assert_eq!(refused(TaskSpec { directory, ..shell("true") })?, Refusal::NoSuchDirectory { path });
    assert!(matches!(refused(TaskSpec::default())?, Refusal::BadSpec { .. }));
    assert_eq!(host.call(Request::ListTasks)?, Reply::Tasks(Vec::new()), "what never ran is not reported");
    Ok(())
}

/// Runs a script to completion and returns its output.
fn output_of(host: &mut Host, spec: TaskSpec) -> Result<String, libtest_mimic::Failed> {
    let path = host.path("data/logs/out.log");
    let log = LogSpec { path: path.display().to_string(), max_bytes: 1 << 20, keep: 1 };
    let order = host.order("out", 3, Binding::Free, TaskSpec { log: Some(log), ..spec });
    host.start_task(order)?;
    host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    Ok(std::fs::read_to_string(path)?)
}

fn task_gets_the_settings_of_its_spec() -> TestResult {
    let mut host = Host::start()?;
    let script = "echo $A $HOME $B; pwd; ulimit -n; umask; grep -e SigBlk -e SigIgn /proc/self/status; \
        ls /proc/self/fd | wc -l; echo $MUSTER_GUARD";
    let file = host.path("variables");
    std::fs::write(&file, "B=of a file\nMUSTER_GUARD=another\n")?;
    let spec = TaskSpec {
        env: [("A".to_owned(), "b c".into()), ("B".to_owned(), "a file wins".into())].into(),
        env_files: vec![file.display().to_string()],
        directory: Some("/usr".to_owned()),
        umask: Some(0o027),
        limits: Limits { nofile: Some(123), ..Limits::default() },
        ..shell(script)
    };
    let output = output_of(&mut host, spec)?;
    let mut lines: Vec<&str> = output.lines().collect();
    let mark = lines.pop().ok_or("no output")?;
    assert!(mark.len() == 16 && mark != "another", "a successor knows the task by it: {mark}");
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid())?.ok_or("no such user")?;
    let first = format!("b c {} of a file", user.dir.display());
    let ignored = lines.remove(5).strip_prefix("SigIgn:\t").ok_or("no signals")?;
    // The C library reserves these two signals, and they are ignored in the processes that it spawns.
    let of_libc = (1 << (32 - 1)) | (1 << (33 - 1));
    assert_eq!(u64::from_str_radix(ignored, 16)? & !of_libc, 0, "{output}");
    // Only the standard descriptors (and the one that `ls` itself opens) are open.
    assert_eq!(lines, [&first, "/usr", "123", "0027", "SigBlk:\t0000000000000000", "4"], "{output}");
    Ok(())
}

/// The process ID in a stale PID file must not match the restarted task or one of its other processes.
fn namespace_pids_start_at_a_random_value() -> TestResult {
    let mut host = Host::start()?;
    let mut pids = || -> Result<i32, libtest_mimic::Failed> {
        let output = output_of(&mut host, shell("echo $$"))?;
        Ok(output.lines().last().unwrap_or_default().parse()?)
    };
    let lives = [pids()?, pids()?, pids()?];
    assert!(lives.iter().all(|pid| *pid > 1000), "{lives:?}");
    assert!(lives[0] != lives[1] || lives[1] != lives[2], "{lives:?}");
    Ok(())
}

fn a_task_runs_as_its_user() -> TestResult {
    let mut host = Host::start()?;
    let spec =
        TaskSpec { user: Some("nobody".to_owned()), ..shell("id -u; id -g; id -G; echo $USER $LOGNAME") };
    let output = output_of(&mut host, spec)?;
    let lines: Vec<&str> = output.lines().collect();
    assert_eq!(lines[0], NOBODY.to_string());
    assert_eq!(lines[1], lines[2], "no group of root's is left: {output}");
    assert_eq!(lines[3], "nobody nobody");
    Ok(())
}

/// Only `CAP_NET_BIND_SERVICE` is granted, also to the programs that the task executes.
fn a_user_may_open_low_ports_and_no_more() -> TestResult {
    let mut host = Host::start()?;
    let look = "grep -h -e CapEff -e CapPrm /proc/self/status";
    for (low_ports, rights) in [(true, "0000000000000400"), (false, "0000000000000000")] {
        let spec = TaskSpec { user: Some("nobody".to_owned()), low_ports, ..shell(look) };
        let output = output_of(&mut host, spec)?;
        let found: Vec<&str> =
            output.lines().rev().take(2).filter_map(|line| line.split('\t').nth(1)).collect();
        assert_eq!(found, [rights, rights], "{output}");
    }
    Ok(())
}

fn a_task_gets_ordinary_priority_back() -> TestResult {
    let script = "echo 100 > /proc/self/oom_score_adj; exec \"$@\"";
    let wrapper = ["nice", "-n", "5", "/bin/sh", "-c", script, "sh"].map(str::to_owned).to_vec();
    let mut host = Host::start_through(wrapper)?;
    let pid = {
        let order = host.order("web", 3, Binding::Free, shell("exec sleep 1000"));
        host.start_task(order)?
    };
    // The ordinary priority is the one that the guard itself was started with.
    let [nice, priority, policy] = scheduling(i32::try_from(std::process::id())?)?;
    let nice = (nice.parse::<i32>()? + 5).min(19).to_string();
    assert_eq!(scheduling(pid)?, [nice, priority, policy]);
    assert_eq!(std::fs::read_to_string(format!("/proc/{pid}/oom_score_adj"))?, "100\n");
    Ok(())
}

/// The memory contains the session's key and the environments of tasks, which a core dump would expose.
fn guard_and_helpers_are_not_dumpable() -> TestResult {
    // A process with this capability can inspect any other.
    let without_right = ["setpriv", "--bounding-set=-sys_ptrace"];
    let mut host = Host::start_through(without_right.map(str::to_owned).to_vec())?;
    let order = host.order("web", 3, Binding::Free, shell("exec sleep 1000"));
    let task = host.start_task(order)?;
    let may_look = |pid: i32| {
        let mut command = std::process::Command::new(without_right[0]);
        command.args([without_right[1], "readlink", &format!("/proc/{pid}/fd/0")]);
        command.output().is_ok_and(|output| output.status.success())
    };
    assert!(may_look(task), "an exec ends it");
    for name in ["muster-shim", "muster-init", &host.own_name()] {
        assert!(!may_look(descendants(host.pid(), name)[0]), "{name}");
    }
    Ok(())
}

fn slow_client_loses_no_reply() -> TestResult {
    let mut host = Host::start()?;
    let agent = host.agent.as_mut().ok_or("no agent")?;
    // More than the socket can buffer.
    for _ in 0..2000 {
        agent.send(Request::LeaseStatus)?;
    }
    assert_eq!(agent.call(Request::ListTasks)?, Reply::Tasks(Vec::new()));
    Ok(())
}

/// A PID namespace is killed by the exit of its first process, which must get CPU time on a busy host too.
fn an_init_has_the_priority_of_its_guard() -> TestResult {
    let mut host = Host::start()?;
    let log = LogSpec { path: host.path("log").display().to_string(), max_bytes: 1 << 20, keep: 1 };
    let spec = TaskSpec { log: Some(log), ..shell("exec sleep 1000") };
    let order = host.order("web", 3, Binding::Free, spec);
    let task = host.start_task(order)?;
    let below = |name: &str| descendants(host.pid(), name)[0];
    let (init, log) = (
        below("muster-init"),
        eventually("the log has its process", || descendants(host.pid(), "muster-log").first().copied())?,
    );
    assert_eq!(scheduling(init)?, scheduling(host.pid())?);
    assert_eq!(scheduling(log)?, scheduling(task)?, "it does the task's work");
    Ok(())
}

/// A process that waits for a page of its program cannot kill its task.
fn guard_and_helpers_are_locked_in_memory() -> TestResult {
    let mut host = Host::start()?;
    let order = host.order("web", 3, Binding::Free, shell("exec sleep 1000"));
    host.start_task(order)?;
    for name in ["muster-shim", "muster-init", &host.own_name()] {
        let pid = descendants(host.pid(), name)[0];
        eventually("it is locked", || has_locked_memory(pid)?.then_some(()))?;
    }
    Ok(())
}

/// With locked memory, it would abort at the first allocation beyond `RLIMIT_MEMLOCK`.
fn an_unprivileged_guard_locks_no_memory() -> TestResult {
    let host = Host::start_as(nix::unistd::Uid::effective().is_root().then_some(NOBODY))?;
    let is_unlimited = getrlimit(Resource::RLIMIT_MEMLOCK)?.0 == RLIM_INFINITY;
    assert_eq!(has_locked_memory(host.pid()), Some(is_unlimited));
    Ok(())
}

/// The guard lowers that limit while it locks its own memory.
fn a_task_inherits_the_memlock_limit() -> TestResult {
    let mut host = Host::start()?;
    let order = host.order("web", 3, Binding::Free, shell("exec sleep 1000"));
    let task = host.start_task(order)?;
    let limit = |process: &str| -> Result<String, Failed> {
        let limits = std::fs::read_to_string(format!("/proc/{process}/limits"))?;
        Ok(limits.lines().find(|line| line.starts_with("Max locked memory")).ok_or("no limit")?.to_owned())
    };
    assert_eq!(limit(&task.to_string())?, limit("self")?);
    Ok(())
}

fn has_locked_memory(pid: i32) -> Option<bool> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:"))?;
    Some(locked.trim() != "0 kB")
}

/// An operator who looks for a service's processes finds them in `ps`, and in the tree of cgroups.
fn helpers_have_descriptive_process_names() -> TestResult {
    let mut host = Host::start()?;
    let log = LogSpec { path: host.path("log").display().to_string(), max_bytes: 1 << 20, keep: 1 };
    let spec = TaskSpec { log: Some(log), checks: true, ..shell("exec sleep 1000") };
    let order = host.order("orders-db", 3, Binding::Free, spec);
    let pid = host.start_task(order)?;
    let shown = |name: &str| -> Option<String> {
        let pid = descendants(host.pid(), name).first().copied()?;
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        Some(line.trim_end_matches('\0').to_owned())
    };
    for (process, name) in [
        ("muster-shim", "muster: shim"),
        ("muster-init", "muster: init orders-db/0 main"),
        ("muster-reap", "muster: reap orders-db/0 main"),
        ("muster-log", "muster: log orders-db/0 main"),
        ("muster-check", "muster: check orders-db/0 main"),
    ] {
        // It may have just been forked.
        eventually(name, || (shown(process)? == name).then_some(()))?;
    }
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let is_unified = cgroups.lines().any(|line| line.starts_with("0::/") && line.contains("/task-"));
    if !is_unified {
        return skipped("there is no cgroup for a task here");
    }
    assert!(cgroups.contains("/task-orders-db-0-main."), "{cgroups}");
    Ok(())
}

fn exclusive_tasks_need_the_lease_of_their_session() -> TestResult {
    let mut host = Host::start()?;
    let order = host.order("db", 5, Binding::Exclusive, shell("exec sleep 1000"));
    assert_eq!(host.refusal(order)?, Refusal::NoValidLease);
    host.voter.acks.store(false, std::sync::atomic::Ordering::Relaxed);
    host.open_session_without_lease()?;
    let order = host.order("db", 5, Binding::Exclusive, shell("exec sleep 1000"));
    assert_eq!(host.refusal(order.clone())?, Refusal::NoValidLease, "open, but no majority acked yet");
    host.voter.acks.store(true, std::sync::atomic::Ordering::Relaxed);
    host.wait_for_phase(muster_guard::protocol::LeasePhase::Valid)?;
    let mut foreign = order.clone();
    foreign.session = SessionId(999);
    assert!(matches!(host.refusal(foreign)?, Refusal::WrongSession { .. }));
    let mut free = order.clone();
    free.binding = Binding::Free;
    free.slot = slot("free");
    free.session = SessionId(999);
    host.start_task(free)?;
    host.start_task(order)?;
    Ok(())
}

fn revoked_generations_and_busy_slots_are_refused() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let order = |host: &Host, generation| {
        host.order("db", generation, Binding::Exclusive, shell("trap '' TERM; sleep 1000 & wait"))
    };
    let first = order(&host, 5);
    let pid = host.start_task(first.clone())?;
    assert_eq!(host.refusal(first)?, Refusal::SlotBusy { running: Generation(5) });
    let next = order(&host, 6);
    assert_eq!(host.refusal(next.clone())?, Refusal::SlotBusy { running: Generation(5) });
    let forgotten = host.call(Request::ForgetSlot { slot: slot("db") });
    assert!(matches!(forgotten, Err(ClientError::Refused(Refusal::SlotBusy { .. }))), "{forgotten:?}");
    host.call(Request::Revoke { slot: slot("db"), generation: Generation(5) })?;
    assert_dead(pid, "the guard has reported its end");
    let again = order(&host, 5);
    assert_eq!(host.refusal(again)?, Refusal::GenerationRevoked { revoked: Generation(5) });
    host.start_task(next)?;
    Ok(())
}

fn signal_reaches_the_task_and_an_invalid_one_is_refused() -> TestResult {
    let mut host = Host::start()?;
    let script = "trap 'exit 7' USR1; while :; do sleep 0.01; done";
    let order = host.order("web", 3, Binding::Free, shell(script));
    let pid = host.start_task(order)?;
    let request = |signal| Request::Signal { slot: slot("web"), task: task_name(), signal };
    for wrong in [-1, 0, 32, 1000] {
        let refused = host.call(request(wrong));
        assert!(
            matches!(refused, Err(ClientError::Refused(Refusal::BadSpec { .. }))),
            "{wrong}: {refused:?}"
        );
    }
    assert!(runs(pid));
    host.call(request(Signal::SIGUSR1 as i32))?;
    let event = host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    let Event::TaskExited { how, .. } = event else { return Err("another event".into()) };
    // The shell may not have set its trap yet.
    assert!([ExitHow::Code(7), ExitHow::Signal(Signal::SIGUSR1 as i32)].contains(&how), "{how:?}");
    Ok(())
}

fn an_orderly_stop_ends_in_a_kill() -> TestResult {
    let mut host = Host::start()?;
    for (script, how) in
        [("sleep 1000", ExitHow::Signal(15)), ("trap '' TERM; while :; do sleep 1; done", ExitHow::Signal(9))]
    {
        let order = host.order("web", 3, Binding::Free, shell(&format!("echo up; {script}")));
        let pid = host.start_task(order)?;
        // The shell may not have set its trap yet; the existence of its child shows that it has.
        eventually("the script got on", || {
            let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
            (!children.is_empty() || script == "sleep 1000").then_some(())
        })?;
        host.call(Request::StopTask { slot: slot("web"), task: task_name(), grace_ms: 300 })?;
        let event = host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
        assert!(matches!(event, Event::TaskExited { how: found, .. } if found == how), "{event:?}, {how:?}");
    }
    Ok(())
}

fn the_newest_agent_wins() -> TestResult {
    let mut host = Host::start()?;
    let mut newer = host.client(ClientRole::Agent)?;
    let mut observer = host.client(ClientRole::Observer)?;
    let not_agent =
        |result: Result<Reply, ClientError>| matches!(result, Err(ClientError::Refused(Refusal::NotAgent)));
    assert!(not_agent(host.call(Request::PrepareSession)));
    assert!(not_agent(observer.call(Request::PrepareSession)));
    observer.call(Request::LeaseStatus)?;
    newer.call(Request::PrepareSession)?;
    Ok(())
}

fn an_unprivileged_guard_uses_user_namespaces() -> TestResult {
    let mut host = Host::start_as(Some(NOBODY))?;
    let enforcement = host.prepare()?.enforcement;
    if enforcement != Enforcement::Kernel {
        return skipped("no user namespaces here");
    }
    host.open_session()?;
    let order =
        host.order("db", 5, Binding::Exclusive, TaskSpec { user: Some("root".into()), ..shell("true") });
    assert_eq!(host.refusal(order)?, Refusal::MayNotBecome { user: "root".into() });
    let output = output_of(&mut host, shell("id -u; [ $$ -gt 1000 ] && cat /proc/1/comm"))?;
    assert_eq!(output, format!("{NOBODY}\nmuster-init\n"));
    Ok(())
}

fn without_namespaces_a_task_dies_with_its_init() -> TestResult {
    let Some(mut host) = Host::start_without_namespaces()? else { return Ok(()) };
    let output = output_of(&mut host, shell("exec setpriv --dump"))?;
    assert!(output.contains("Parent death signal: KILL"), "{output}");
    Ok(())
}
