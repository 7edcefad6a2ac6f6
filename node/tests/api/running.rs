//! Calls to running instances under real guards, on the contacted host and on another one.

use std::process::{Child, Stdio};

use futures::{TryStreamExt, stream};
use muster_core::command::Command;
use muster_core::id::{ServiceName, TaskName};
use muster_core::spec::{Driver, Enforcement, ExecSpec, Mode, Reload, ServiceSpec, TaskSpec};
use muster_proto::v1;
use muster_proto::v1::exec_input::Input;
use muster_proto::v1::exec_output::Output;
use nix::sys::signal::{Signal, kill};

use crate::solo::{Solo, until};

struct Guard(Child);

impl Guard {
    #[expect(clippy::disallowed_methods, reason = "it is a process of its own")]
    fn start(solo: &Solo) -> Self {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_muster"));
        command.args(["guard", "--foreground", "--run-dir"]).arg(solo.data_dir().join("run"));
        Self(command.arg("--data-dir").arg(solo.data_dir()).stderr(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Guard {
    /// Stops it gracefully, so that it removes its cgroups.
    fn drop(&mut self) {
        kill(nix::unistd::Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM).unwrap();
        self.0.wait().unwrap();
    }
}

fn service(name: &str, count: u32, tasks: &[&str]) -> ServiceSpec {
    let reload = Some(Reload::Command(vec!["/bin/true".into()]));
    let exec = ExecSpec { command: vec!["/bin/sleep".into(), "1000".into()], reload, ..Default::default() };
    let tasks =
        tasks.iter().map(|name| TaskSpec::new(TaskName::new(name).unwrap(), Driver::Exec(exec.clone())));
    let spec = ServiceSpec::with_defaults(
        ServiceName::new(name).unwrap(),
        Mode::Replicated { count },
        tasks.collect(),
    );
    ServiceSpec { enforcement: Enforcement::User, ..spec }
}

#[tokio::test]
async fn calls_reach_each_selected_task_once_on_any_host() {
    let [first, second] = Solo::pair().await;
    let guards = [&first, &second].map(Guard::start);
    let services = vec![service("web", 2, &["main", "side"]), service("job", 1, &["main"])];
    first.write(Command::PutServices { services, if_revision: None }).await;
    until("both have a session", async || first.state().sessions.len() == 2).await;
    for (service, index, host, all) in [("web", 0, &first, 2), ("web", 1, &second, 2), ("job", 0, &second, 3)]
    {
        first.place_instance(service, index, first.state().session_of(host.handles.me).unwrap().id).await;
        let pids = || host.handles.agent.local_instances().iter().map(|it| it.pids.len()).sum::<usize>();
        until("its tasks run", async || pids() == all).await;
    }
    let mut api = first.cluster();

    let list = v1::ListProcessesRequest { service: "web".into(), ..Default::default() };
    let listed = api.list_processes(list).await.unwrap().into_inner().processes;
    let listed: Vec<_> = listed.iter().map(|it| format!("{} {} {}", it.node, it.instance, it.task)).collect();
    assert_eq!(listed, ["n1 web/0 main", "n1 web/0 side", "n2 web/1 main", "n2 web/1 side"]);

    let (service, task) = ("web".to_owned(), "side".to_owned());
    let reload = v1::ReloadRequest { service: service.clone(), task: task.clone(), ..Default::default() };
    let signal = v1::SignalRequest { service, task, signal: "CONT".into(), ..Default::default() };
    for reply in [api.signal(signal).await, api.reload(reload).await] {
        let describe = |it: &v1::CalledTask| format!("{} {} {}{}", it.node, it.instance, it.task, it.problem);
        let called: Vec<_> = reply.unwrap().get_ref().tasks.iter().map(describe).collect();
        assert_eq!(called, ["n1 web/0 side", "n2 web/1 side"]);
    }

    let command = ["/bin/sh", "-c", "read word; echo $word $MUSTER_NODE; exit 3"].map(str::to_owned).into();
    let order = v1::ExecOrder { service: "job".into(), command, ..Default::default() };
    let inputs =
        [Input::Order(order), Input::Stdin("on\n".into())].map(|it| v1::ExecInput { input: Some(it) });
    let outputs = api.exec(stream::iter(inputs)).await.unwrap().into_inner();
    let outputs: Vec<_> = outputs.map_ok(|it| it.output.unwrap()).try_collect().await.unwrap();
    assert_eq!(outputs, [Output::Stdout("on n2\n".into()), Output::End(v1::ExecEnd { status: 3 })]);
    drop(guards);
    tokio::join!(first.stop(), second.stop());
}
