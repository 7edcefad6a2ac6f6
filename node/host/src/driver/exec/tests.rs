//! Tests of the `exec` driver.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use muster_core::id::{Generation, NodeName, SecretName, ServiceName, SessionId, SlotId, TaskName};
use muster_core::spec::{self, KillMode, Mode, ServiceSpec, TaskSpec};
use muster_guard::protocol::{Binding, LogLines, LogSpec};
use nix::sys::signal::Signal;

use super::*;
use crate::driver::under_guard::{Logs, UnderGuard};
use crate::driver::{NoSecrets, SecretSource, TaskId};

fn digest_after(change: impl FnOnce(&mut ExecSpec)) -> u32 {
    let command = vec!["/bin/serve".to_owned(), "10.0.0.50".to_owned()];
    let undo = |timeout| spec::CleanUp { command: vec!["/bin/undo".to_owned()], timeout };
    let mut exec = ExecSpec { command, clean_up: Some(undo(Duration::from_secs(1))), ..ExecSpec::default() };
    change(&mut exec);
    clean_up(&exec).unwrap().of
}

#[test]
fn clean_up_digest_identifies_the_task() {
    let same = digest_after(|_| {});
    assert_eq!(digest_after(|exec| exec.clean_up.as_mut().unwrap().command.push("all".to_owned())), same);
    assert_ne!(digest_after(|exec| exec.command[1] = "10.0.0.51".to_owned()), same);
    assert_ne!(digest_after(|exec| exec.user = Some("web".to_owned())), same);
    let variable = ("VIP".to_owned(), "10.0.0.51".to_owned());
    assert_ne!(digest_after(|exec| exec.env = [variable].into()), same);
    let secret = ("VIP".to_owned(), SecretName::new("vip").unwrap());
    assert_ne!(digest_after(|exec| exec.secrets = [secret].into()), same);
}

#[test]
fn signal_names_are_accepted_with_and_without_sig() {
    assert_eq!((stop_signal("TERM"), stop_signal("SIGQUIT")), (Ok(15), Ok(3)));
    assert_eq!(stop_signal("STOPP"), Err(Cause::NoSuchSignal("STOPP".to_owned())));
}

fn order_of(exec: ExecSpec) -> StartOrder {
    let task = TaskSpec::new(TaskName::new("server").unwrap(), spec::Driver::Exec(exec));
    let service = ServiceName::new("db").unwrap();
    StartOrder {
        id: TaskId { slot: SlotId { service: service.clone(), index: 2 }, task: task.name.clone() },
        generation: Generation(9),
        token: Generation(9),
        session: SessionId(7),
        node: NodeName::new("n1").unwrap(),
        binding: Binding::Exclusive,
        stop_on_quorum_loss: false,
        stop_timeout: Duration::from_secs(1),
        spec: task.clone(),
        service: Arc::new(ServiceSpec::with_defaults(service, Mode::Exclusive, vec![task])),
        run: None,
        cluster: muster_core::id::ClusterId(1),
    }
}

#[test]
fn task_environment_has_declared_and_built_in_variables() {
    let password = SecretName::new("db").unwrap();
    let text = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let exec = ExecSpec {
        env: [text("PATH", "/opt/bin"), text("MUSTER_NODE", "a lie")].into(),
        secrets: [("PASSWORD".to_owned(), password.clone())].into(),
        ..ExecSpec::default()
    };
    let order = order_of(exec.clone());
    let env = variables(&exec, &order, &[(password, "secret".into())].into());
    let env: Vec<(&str, &str)> = env.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    let expected = [
        ("LANG", "C.UTF-8"),
        ("MUSTER_GENERATION", "9"),
        ("MUSTER_INSTANCE", "2"),
        ("MUSTER_NODE", "n1"),
        ("MUSTER_SERVICE", "db"),
        ("MUSTER_SESSION", "7"),
        ("PASSWORD", "secret"),
        ("PATH", "/opt/bin"),
    ];
    assert_eq!(env, expected);
}

/// Knows no secrets.
struct EmptySecretSource;

impl SecretSource for EmptySecretSource {
    fn fetch<'a>(&'a self, _: &'a StartOrder) -> BoxFuture<'a, Result<SecretValues, NoSecrets>> {
        std::future::ready(Err(NoSecrets(String::new()))).boxed()
    }
}

fn health(check: spec::Check) -> Option<spec::HealthSpec> {
    let (interval, timeout) = (Duration::from_secs(1), Duration::from_secs(1));
    Some(spec::HealthSpec { check, interval, timeout, failures: 3, start_timeout: None, restart_after: None })
}

/// A task that sets every key.
fn with_every_key() -> ExecSpec {
    let text = |text: &str| Some(text.to_owned());
    ExecSpec {
        command: vec!["/bin/serve".to_owned()],
        user: text("web"),
        group: text("www"),
        directory: text("/srv"),
        runtime_directory: text("web"),
        state_directory: text("web-state"),
        env_files: vec!["/etc/web.env".to_owned()],
        umask: Some(0o27),
        low_ports: true,
        limits: spec::Limits {
            open_files: Some(1),
            processes: Some(2),
            core_bytes: Some(3),
            locked_memory_bytes: Some(4),
            address_space_bytes: Some(5),
            memory_max_bytes: Some(6),
            cpu_max_percent: Some(7),
        },
        stop_signal: text("QUIT"),
        kill_mode: KillMode::Main,
        ..ExecSpec::default()
    }
}

#[test]
fn each_key_of_a_task_reaches_the_guard() {
    let exec = with_every_key();
    let mut order = order_of(exec.clone());
    order.spec.health = health(spec::Check::Notify);
    order.spec.needs =
        [spec::HostPath::Mounted("/srv".to_owned()), spec::HostPath::Exists("/srv/web".to_owned())].into();
    let journal = [
        ("MUSTER_SERVICE", "db"),
        ("MUSTER_INSTANCE", "2"),
        ("MUSTER_TASK", "server"),
        ("SYSLOG_IDENTIFIER", "db/2"),
        ("PRIORITY", "6"),
    ];
    let expected = guard::TaskSpec {
        release_signal: None,
        among_held: false,
        watchdog: false,
        stops_last: false,
        suspend_ms: 0,
        withdraws: false,
        hidden: Vec::new(),
        argv: exec.command.clone(),
        user: exec.user.clone(),
        group: exec.group.clone(),
        directory: exec.directory.clone(),
        runtime_directory: exec.runtime_directory.clone(),
        state_directory: exec.state_directory.clone(),
        env: variables(&exec, &order, &SecretValues::new()),
        env_files: exec.env_files.clone(),
        low_ports: true,
        umask: Some(0o27),
        limits: guard::Limits {
            nofile: Some(1),
            nproc: Some(2),
            core_bytes: Some(3),
            memlock_bytes: Some(4),
            address_space_bytes: Some(5),
            memory_max_bytes: Some(6),
            cpu_max_percent: Some(7),
            ..guard::Limits::default()
        },
        stop_signal: Some(Signal::SIGQUIT as i32),
        kill_mode: KillMode::Main,
        stop_grace_ms: 1000,
        log: Some(LogSpec { path: "/data/logs/db/2/server.log".to_owned(), max_bytes: 16_777_216, keep: 4 }),
        log_lines: LogLines {
            times: true,
            journal: journal.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        },
        mounts: vec!["/srv".to_owned()],
        checks: false,
        notify: true,
        clean_up: None,
    };
    let logs = Logs { data_dir: "/data".into(), journal: true };
    let driver = UnderGuard::new(
        crate::guard_link::no_guard(),
        logs,
        Arc::new(EmptySecretSource),
        "/usr/bin/muster".into(),
    );
    assert_eq!(driver.task_spec(&order, &SecretValues::new()).unwrap(), expected);
    order.spec.health = health(spec::Check::Exec(vec!["/bin/ping-me".to_owned()]));
    let checked = driver.task_spec(&order, &SecretValues::new()).unwrap();
    assert_eq!((checked.checks, checked.notify), (true, false));
}

#[test]
fn units_resource_agents_and_vips_run_under_the_local_binary() {
    let logs = Logs { data_dir: "/data".into(), journal: false };
    let guard =
        UnderGuard::new(crate::guard_link::no_guard(), logs, Arc::new(EmptySecretSource), "muster".into());
    let work = |driver| {
        let mut order = order_of(ExecSpec::default());
        order.spec.driver = driver;
        let work = guard.task_spec(&order, &SecretValues::new()).unwrap();
        assert_eq!(work.env["MUSTER_GENERATION"].as_str(), "9");
        (work.argv.join(" "), work.kill_mode, work.env)
    };
    let (command, kill_mode, _) = work(spec::Driver::Unit(spec::UnitSpec::new("db.service".into())));
    assert_eq!((command.as_str(), kill_mode), ("muster run-unit db.service", KillMode::Main));

    let (parameters, interval) = ([("port".into(), "1".into())].into(), Some(Duration::from_secs(2)));
    let (command, kill_mode, env) =
        work(spec::Driver::Ocf(spec::OcfSpec::new("a:b".into(), parameters, interval)));
    assert_eq!(
        (command.as_str(), kill_mode),
        ("muster run-resource-agent a:b --interval-ms=2000 --stop-ms=1000", KillMode::Main)
    );
    assert_eq!(
        ["OCF_RESKEY_port", "OCF_RESOURCE_INSTANCE"].map(|name| env[name].as_str()),
        ["1", "db-2-server"]
    );

    let vip =
        spec::VipSpec { interface: Some("eth1".into()), ..spec::VipSpec::new("192.0.2.1".parse().unwrap()) };
    assert_eq!(work(spec::Driver::Vip(vip)).0, "muster hold-address 192.0.2.1 --interface eth1");
}
