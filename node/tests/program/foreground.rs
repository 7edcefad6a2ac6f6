//! Tests of the runners for units, resource agents and virtual IPs, in isolation.

#![allow(clippy::unwrap_used, reason = "a step that fails fails the test")]
#![allow(clippy::disallowed_methods, reason = "the tests are about the program")]

use std::process::{Child, Command};

use muster_core::spec::driver::{NOT_UP, UNFIT};
use muster_runners::reload_socket::{self, Client};
use muster_test_support::PATIENCE;
use muster_test_support::wait::poll;
use nix::sys::signal::{Signal, kill};

/// A script with a file, `$FILE`, which executes `$MUSTER` in the end. In the file, `@FILE@` stands for its own path.
struct Task {
    process: Child,
    folder: tempfile::TempDir,
}

impl Task {
    fn start(wrapper: &[&str], script: &str, file: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (path, log) =
            (folder.path().join("it.service"), std::fs::File::create(folder.path().join("log")).unwrap());
        std::fs::write(&path, file.replace("@FILE@", path.to_str().unwrap())).unwrap();
        let mut command = Command::new("env");
        command
            .args(wrapper)
            .args(["sh", "-ec", script])
            .env("MUSTER", env!("CARGO_BIN_EXE_muster"))
            .env(reload_socket::VARIABLE, folder.path())
            .env("FILE", path);
        Self { process: command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap(), folder }
    }

    fn unit(lines: &str) -> Self {
        Self::start(&[], r#"exec "$MUSTER" run-unit "$FILE""#, &format!("[Service]\n{lines}\n"))
    }

    /// Runs it in a separate namespace, given as an option of `unshare`; `None` if `needed` fails there.
    fn apart(namespace: &str, needed: &str, script: &str, file: &str) -> Option<Self> {
        let wrapper = ["unshare", namespace];
        if Self::start(&wrapper, needed, "").end() != 0 {
            muster_test_support::skip_or_panic(&format!("needs root, for {needed}"));
            return None;
        }
        Some(Self::start(&wrapper, &format!("{needed}; {script}"), file))
    }

    fn agent(verbs: &str) -> Option<Self> {
        let meta = r#"<resource-agent name="it"><actions><action name="stop" timeout="100ms"/><action name="reload"/></actions></resource-agent>"#;
        let script = r#"install -D "$FILE" /usr/lib/ocf/resource.d/test/it
            exec "$MUSTER" run-resource-agent test:it --interval-ms=3600000 --stop-ms=600000"#;
        let file =
            format!("#!/bin/sh\ncd $HA_RSCTMP\ncase $1 in\nmeta-data) echo '{meta}' ;;\n{verbs}\nesac\n");
        Self::apart("--mount", "mount -t tmpfs test /usr/lib/ocf; mount -t tmpfs test /run", script, &file)
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap()
    }

    fn wait_for_output(&self, words: &str) {
        assert!(poll(|| self.log().find(words)).is_some(), "no '{words}' in: {}", self.log());
    }

    /// Requests a reload as the agent does; `None` if the process with that ID does not listen.
    fn reload_as(&self, pid: i32) -> Option<Result<(), String>> {
        let reload = async {
            let client = Client::connect(&self.folder.path().display().to_string(), pid).await.unwrap()?;
            Some(client.reload().await.map_err(|error| error.to_string()))
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { tokio::time::timeout(PATIENCE, reload).await }).unwrap()
    }

    fn reload(&self) -> Result<(), String> {
        poll(|| self.reload_as(self.process.id().cast_signed())).expect("it listens")
    }

    fn signal(&self, signal: Signal) {
        kill(nix::unistd::Pid::from_raw(self.process.id().cast_signed()), signal).unwrap();
    }

    fn end(&mut self) -> i32 {
        poll(|| self.process.try_wait().unwrap()).expect("it ends").code().unwrap()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).unwrap();
    }
}

#[test]
fn unit_receives_signals_and_stops_as_configured() {
    let mut unit = Task::unit(
        "ExecStartPre=/bin/echo before\n\
         ExecStart=/bin/sh -c \"trap 'echo rotates' USR1; trap 'echo stays' USR2; echo runs; while :; do sleep 0.01; done\"\n\
         ExecStartPost=/bin/echo after\nExecReload=/bin/true\nExecStop=/bin/echo stop\nExecStopPost=/bin/echo over\n\
         KillMode=mixed\nKillSignal=SIGUSR2\nTimeoutStopSec=2",
    );
    ["runs", "after"].into_iter().for_each(|words| unit.wait_for_output(words));
    for (signal, words) in
        [(Signal::SIGUSR1, "rotates"), (Signal::SIGHUP, "reloaded"), (Signal::SIGTERM, "stop\nstays\nover\n")]
    {
        unit.signal(signal);
        unit.wait_for_output(words);
    }
    assert!(unit.end() == 0 && unit.log().starts_with("before\n"), "{}", unit.log());
}

#[test]
fn a_unit_reports_the_result_of_each_reload() {
    // The first request arrives during the start, and waits for its end.
    let mut unit = Task::unit(
        "ExecStartPre=/bin/sleep 0.3\nExecStart=/bin/sleep 1000\n\
         ExecReload=/bin/sh -c 'test -e @FILE@.good || { echo line 3 is wrong >&2; exit 2; }'",
    );
    let failed = "ExecReload: /bin/sh exited with status 2: line 3 is wrong";
    assert_eq!(unit.reload(), Err(failed.to_owned()));
    unit.wait_for_output("line 3 is wrong\n");
    std::fs::write(unit.folder.path().join("it.service.good"), "").unwrap();
    assert_eq!(unit.reload(), Ok(()));
    assert_eq!(unit.reload_as(1), None, "a socket that another process holds is not used");
    unit.signal(Signal::SIGTERM);
    assert_eq!((unit.end(), unit.log().matches("reloaded").count()), (0, 1), "{}", unit.log());
    assert_eq!(unit.reload_as(unit.process.id().cast_signed()), None);
}

#[test]
fn a_reload_that_ends_the_main_process_fails() {
    let unit = Task::unit(
        "ExecStart=/bin/sleep 1000\n\
         ExecReload=/bin/sh -c 'kill $$MAINPID; while kill -0 $$MAINPID; do sleep 0.01; done'",
    );
    assert_eq!(unit.reload(), Err("the main process was killed by signal 15".to_owned()));
}

#[test]
fn a_notify_reload_unit_has_reloaded_when_it_is_ready_again() {
    let script = r#"
import os, signal, socket, sys
def ready(*_):
    if os.path.exists(sys.argv[0] + ".broken"):
        sys.exit(3)
    socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"READY=1", "\0" + os.environ["NOTIFY_SOCKET"][1:])
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
while True:
    ready()
    signal.sigwait([signal.SIGHUP])
"#;
    if !std::path::Path::new("/usr/bin/python3").exists() {
        return muster_test_support::skip_or_panic("needs /usr/bin/python3");
    }
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("daemon");
    std::fs::write(&path, script).unwrap();
    let unit = Task::unit(&format!("Type=notify-reload\nExecStart=/usr/bin/python3 {}", path.display()));
    assert_eq!(unit.reload(), Ok(()));
    std::fs::write(path.with_extension("broken"), "").unwrap();
    assert_eq!(unit.reload(), Err("it exited with status 3 before it was ready".to_owned()));
}

#[test]
fn only_the_first_line_of_a_pid_file_counts() {
    let mut unit = Task::unit(
        "Type=forking\nPIDFile=@FILE@.pid\nExecStartPost=/bin/echo is up\n\
         ExecStart=/bin/sh -c 'sleep 1000 & (echo $$!; echo /srv/pg; echo 5432) > @FILE@.pid'",
    );
    unit.wait_for_output("is up");
    unit.signal(Signal::SIGTERM);
    assert_eq!(unit.end(), 0);
}

#[test]
fn a_degraded_resource_keeps_running_and_a_failed_reload_gives_the_reason() {
    // The process that exits after the start triggers a monitor.
    let verbs = "monitor) test -e up || exit 7; exit 190 ;;\n\
        start) touch up; (while kill -0 $$; do sleep 0.01; done) 2>/dev/null & ;;\n\
        reload) echo ocf-exit-reason:bad configuration >&2; exit 1 ;;";
    let Some(mut agent) = Task::agent(verbs) else { return };
    agent.wait_for_output("running, but degraded: monitor exited with status 190");
    assert_eq!(agent.reload(), Err("reload exited with status 1: bad configuration".to_owned()));
    agent.signal(Signal::SIGTERM);
    assert_eq!(agent.end(), 0);
}

#[test]
fn a_real_time_signal_ends_only_the_process_of_a_unit_that_gets_it() {
    let mut unit =
        Task::unit("ExecStartPre=-/bin/sh -c 'kill -40 $$$$'\nExecStart=/bin/sh -c 'kill -41 $$$$'");
    assert_eq!(unit.end(), 128 + 41, "{}", unit.log());
}

#[test]
fn unit_that_delegates_to_a_daemon_is_not_started() {
    let mut unit = Task::unit("ExecStart=/usr/bin/docker run --no-such-flag");
    assert_eq!(unit.end(), UNFIT);
    unit.wait_for_output("continues when this host loses its lease");
}

#[test]
fn resource_agent_gets_the_stop_timeout_of_the_service() {
    let verbs = "monitor) exit 7 ;;\nstop) sleep 0.5; echo stopped within $OCF_RESKEY_CRM_meta_timeout ;;";
    let Some(mut agent) = Task::agent(verbs) else { return };
    agent.wait_for_output("started");
    agent.signal(Signal::SIGTERM);
    assert_eq!(agent.end(), 0);
    agent.wait_for_output("stopped within 600000");
}

#[test]
fn already_running_resource_is_neither_started_nor_stopped() {
    let Some(mut agent) = Task::agent("start | stop) echo touched ;;") else { return };
    assert_eq!((agent.end(), agent.log().contains("touched")), (NOT_UP, false));
    agent.wait_for_output("is already running on this host");
}

#[test]
fn pacemaker_tools_are_stubbed_and_a_process_exit_triggers_monitor() {
    let verbs = "monitor) exit 7 ;;\nstart) crm_master -v 1 && crm_attribute -G; echo asked $?\n\
        (while kill -0 $$; do sleep 0.01; done) & ;;";
    let Some(mut agent) = Task::agent(verbs) else { return };
    assert_eq!(agent.end(), 1);
    ["asked 6", "the resource is no longer running"]
        .into_iter()
        .for_each(|words| agent.wait_for_output(words));
}

#[test]
fn address_of_the_host_is_refused_as_a_vip() {
    let network =
        "ip link add one up type veth peer two; ip link set two up; ip address add 192.0.2.1/24 dev one";
    let Some(mut holder) = Task::apart("--net", network, r#"exec "$MUSTER" hold-address 192.0.2.1"#, "")
    else {
        return;
    };
    assert_ne!(holder.end(), 0);
    holder.wait_for_output("192.0.2.1 is already configured on one");
}
