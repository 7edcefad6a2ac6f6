//! Subcommands that act on running instances.

use std::io::Write;
use std::process::Stdio;

use muster_proto::v1 as pb;
use tonic::Code;

use crate::fake::{Fake, refusal};
use crate::run::{Ended, command};

fn process(node: &str, instance: &str, generation: u64, task: &str, pid: i32) -> pb::Process {
    let (node, instance, task) = (node.into(), instance.into(), task.into());
    pb::Process { node, instance, generation, task, pid }
}

/// A fake agent that has a spec for the service `web`, so that it can be shown.
fn with_web() -> Fake {
    let fake = Fake::start();
    fake.scene().specs.push(pb::ServiceSpec { name: "web".into(), ..Default::default() });
    fake
}

#[test]
fn show_lists_the_process_ids_of_each_host() {
    let fake = with_web();
    fake.scene().processes = vec![
        process("n1", "web/0", 110, "server", 4711),
        process("n1", "web/0", 110, "side", 4712),
        process("n2", "web/1", 111, "server", 99),
        // A process of a placement that is not in the status yet.
        process("n2", "web/1", 112, "server", 100),
    ];
    let shown = fake.ctl(&["service", "show", "web"]).expect(0);
    // Several tasks have a line each.
    assert!(
        shown.stdout.contains("web/0     n1    server  4711\nweb/0     n1    side    4712\n"),
        "{}",
        shown.stdout
    );
    assert!(shown.stdout.contains(" 99 ") && !shown.stdout.contains(" 100 "), "{}", shown.stdout);
    let json = fake.ctl(&["service", "show", "web", "-o", "json"]).expect(0).json();
    let processes = &json["instances"][0]["processes"];
    assert_eq!(processes[1], serde_json::json!({"task": "side", "pid": 4712}));
}

#[test]
fn show_names_hosts_that_do_not_answer() {
    let fake = with_web();
    fake.scene().unheard = vec!["n2".into()];
    let shown = fake.ctl(&["service", "show", "web"]).expect(0);
    assert!(shown.stderr.contains("n2 did not report its processes"), "{}", shown.stderr);
    assert!(!shown.stdout.contains("PID"), "{}", shown.stdout);
}

fn called(instance: &str, problem: &str) -> pb::CalledTask {
    let (node, task) = ("n1".into(), "server".into());
    pb::CalledTask { node, instance: instance.into(), task, problem: problem.into(), unconfirmed: false }
}

#[test]
fn signal_is_sent_to_the_selected_instances_and_tasks() {
    let fake = Fake::start();
    fake.scene().called = vec![called("web/0", "")];
    let done = fake.ctl(&["service", "signal", "web/0", "HUP"]).expect(0);
    assert!(done.stdout.contains("web/0") && done.stdout.contains("signal sent"), "{}", done.stdout);
    fake.ctl(&["service", "signal", "web", "usr1", "--task", "server", "--all"]).expect(0);
    let asked = |index, task: &str, signal: &str, all_processes| pb::SignalRequest {
        service: "web".into(),
        index,
        task: task.into(),
        signal: signal.into(),
        all_processes,
        ..Default::default()
    };
    assert_eq!(fake.scene().signals, [asked(Some(0), "", "HUP", false), asked(None, "server", "usr1", true)]);
    let done = fake.ctl(&["service", "signal", "web/0", "web/1", "web/0", "HUP", "-o", "json"]).expect(0);
    assert_eq!(done.json()["tasks"].as_array().map(Vec::len), Some(2));
    let indexes: Vec<_> = fake.scene().signals.iter().skip(2).map(|signal| signal.index).collect();
    assert_eq!(indexes, [Some(0), Some(1)]);
}

#[test]
fn a_task_that_could_not_be_called_is_a_failure() {
    let fake = Fake::start();
    fake.scene().called = vec![called("web/0", ""), called("web/1", "it is not running")];
    let json = fake.ctl(&["service", "signal", "web", "HUP", "-o", "json"]).expect(1).json();
    assert_eq!(json["tasks"][0]["problem"], serde_json::Value::Null);
    assert_eq!(json["tasks"][1]["problem"], "it is not running");
}

#[test]
fn reload_names_the_tasks_that_were_reloaded() {
    let fake = Fake::start();
    fake.scene().called = vec![called("web/1", "")];
    let done = fake.ctl(&["service", "reload", "web/1", "--task", "server"]).expect(0);
    assert!(done.stdout.contains("web/1") && done.stdout.contains("reloaded"), "{}", done.stdout);
    let task = "server".into();
    let asked = pb::ReloadRequest { service: "web".into(), index: Some(1), task, ..Default::default() };
    assert_eq!(fake.scene().reloads, [asked]);
}

#[test]
fn reload_warns_when_a_task_does_not_report_its_result() {
    let fake = Fake::start();
    fake.scene().called =
        vec![called("web/0", ""), pb::CalledTask { unconfirmed: true, ..called("web/1", "") }];
    let warned = fake.ctl(&["service", "reload", "web"]).expect(0).stderr;
    assert!(
        warned.contains("web/1 on n1: task server does not report whether its reload succeeded"),
        "{warned}"
    );
    assert!(!warned.contains("web/0"), "{warned}");
}

#[test]
fn exec_relays_input_output_and_exit_status() {
    let fake = Fake::start();
    let endpoint = fake.address.to_string();
    let line = ["--endpoint", &endpoint, "service", "exec", "web/1", "--task", "server", "--", "cat", "-v"];
    let mut child =
        command(&line).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Binary data that exceeds the size of one message.
    let typed = [0xff, b'a'].repeat(50_000);
    child.stdin.take().unwrap().write_all(&typed).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stderr.as_slice()), (Some(7), b"a complaint\n".as_slice()));
    assert!(output.stdout == typed);
    let (service, index, task) = ("web".into(), Some(1), "server".into());
    let command = vec!["cat".into(), "-v".into()];
    let order = pb::ExecOrder { service, index, task, command, ..Default::default() };
    assert_eq!(fake.scene().orders, [order]);
}

/// Runs `service exec web` after a change of the status, against an agent that demands an index.
fn exec_without_an_index(change: fn(&mut pb::ClusterStatus)) -> (Ended, Option<u64>) {
    let fake = Fake::start();
    let which =
        refusal(Code::InvalidArgument, "service web has 2 instances: specify one of them", "MU2006", "64");
    fake.scene().refusals.push_back(which);
    change(&mut fake.scene().status);
    let ended = fake.ctl(&["service", "exec", "web", "--", "true"]);
    let index = fake.scene().orders.last().and_then(|order| order.index);
    (ended, index)
}

#[test]
fn exec_without_an_index_chooses_the_best_instance() {
    let changes: [fn(&mut pb::ClusterStatus); 5] = [
        |status| status.services[1].instances[0].state = "unhealthy".into(),
        |status| status.services[1].instances[0].superseded = true,
        |status| status.services[1].instances[0].outdated = true,
        |status| status.services[1].instances[0].settling = true,
        |status| status.nodes[0].agent = "down".into(),
    ];
    for change in changes {
        let (ended, index) = exec_without_an_index(change);
        assert!(ended.expect(7).stderr.starts_with("using web/1 on n2\n"));
        assert_eq!(index, Some(1));
    }
    let (ended, index) = exec_without_an_index(|status| {
        status.services[1].instances[0].outdated = true;
        status.services[1].instances[1].state = "starting".into();
    });
    assert!(ended.expect(7).stderr.starts_with("using web/0 on n1, which runs a previous version\n"));
    assert_eq!(index, Some(0));
}

#[test]
fn neither_an_unhealthy_instance_nor_a_standby_is_chosen() {
    let (ended, index) = exec_without_an_index(|status| {
        for instance in &mut status.services[1].instances {
            instance.state = "unhealthy".into();
        }
    });
    assert!(ended.expect(64).stderr.contains("has no healthy instance") && index.is_none());
    let (ended, index) = exec_without_an_index(|status| {
        status.services[1].replication = Some(pb::ReplicationStatus::default())
    });
    assert!(ended.expect(64).stderr.contains("has no primary") && index.is_none());
    Fake::start().ctl(&["service", "exec", "web"]).expect(64);
}
