//! Service specs: export, apply and rollback; and subcommands with several names.

use std::io::Write;
use std::process::Stdio;

use muster_proto::v1 as pb;
use pb::act_on_service_request::Act;

use crate::acts::template;
use crate::fake::Fake;
use crate::run::{Ended, command, ctl};

/// A cluster with two services of the template, `orders` and `stock`, and the folder of their files.
fn two() -> (Fake, tempfile::TempDir) {
    let fake = Fake::start();
    fake.scene().status.services.clear();
    let dir = tempfile::tempdir().unwrap();
    template(&dir, "orders");
    template(&dir, "stock");
    fake.ctl(&["service", "apply", "-f", dir.path().to_str().unwrap()]).expect(0);
    (fake, dir)
}

fn with_input(fake: &Fake, arguments: &[&str], input: &str) -> Ended {
    let endpoint = fake.address.to_string();
    let all: Vec<&str> = ["--endpoint", &endpoint].into_iter().chain(arguments.iter().copied()).collect();
    let mut child =
        command(&all).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap().into()
}

#[test]
fn exported_and_shown_specs_can_be_applied() {
    let (fake, _dir) = two();
    for arguments in [
        &["service", "export"][..],
        &["service", "export", "stock"],
        &["service", "export", "-o", "json"],
        &["service", "export", "orders", "stock", "-o", "yaml"],
        &["service", "show", "orders", "-o", "json"],
        &["service", "show", "orders", "-o", "yaml"],
        &["service", "show", "orders", "stock", "-o", "json"],
        &["service", "show", "orders", "stock", "-o", "yaml"],
    ] {
        let printed = fake.ctl(arguments).expect(0).stdout;
        // Nothing would change.
        with_input(&fake, &["service", "plan", "-f", "-"], &printed).expect(0);
        let changed = printed.replace("8080", "9090");
        assert_ne!(changed, printed, "{arguments:?}");
        with_input(&fake, &["service", "plan", "-f", "-"], &changed).expect(2);
    }
    let wrong = fake.ctl(&["service", "show", "orders", "-o", "json"]).expect(0).stdout;
    let ended = with_input(&fake, &["service", "plan", "-f", "-"], &wrong.replace("\"exec\"", "\"exce\""));
    assert!(ended.expect(78).stderr.contains("unknown key 'exce'"));
    assert_eq!(fake.ctl(&["service", "export", "-o", "name"]).expect(0).stdout, "orders\nstock\n");
}

#[test]
fn prune_removes_unlisted_services_after_confirmation() {
    let (fake, dir) = two();
    let folder = dir.path().to_str().unwrap();
    fake.ctl(&["service", "plan", "--prune", "-f", folder]).expect(0);
    std::fs::remove_file(dir.path().join("stock.toml")).unwrap();
    let plan = fake.ctl(&["service", "plan", "--prune", "-f", folder, "-o", "json"]).expect(2).json();
    assert_eq!(
        (&plan["items"][0]["service"], &plan["items"][0]["action"]),
        (&"stock".into(), &"remove".into())
    );
    let ended = fake.ctl(&["service", "apply", "--prune", "-f", folder]).expect(107);
    assert!(ended.stderr.contains("stopped and removed: stock"), "{}", ended.stderr);
    assert_eq!(fake.scene().specs.len(), 2, "nothing was done");
    let json =
        fake.ctl(&["service", "apply", "--prune", "--yes", "-f", folder, "-o", "json"]).expect(0).json();
    let results: Vec<&str> =
        json["services"].as_array().unwrap().iter().map(|s| s["result"].as_str().unwrap()).collect();
    assert_eq!(results, ["unchanged", "removed"]);
    assert_eq!(fake.scene().specs.len(), 1);
}

#[test]
fn services_are_removed_by_their_files() {
    let (fake, dir) = two();
    let stock = dir.path().join("stock.toml");
    let remove = ["service", "remove", "--yes", "-f", stock.to_str().unwrap()];
    assert_eq!(fake.ctl(&remove).expect(0).stdout, "service stock is removed\n");
    let again = fake.ctl(&remove).expect(0);
    assert!(again.stderr.contains("there is no service stock"), "{}", again.stderr);
    fake.ctl(&["service", "remove", "--yes"]).expect(64);
}

#[test]
fn operation_on_several_services_checks_all_names_first() {
    let fake = Fake::start();
    let ended = fake.ctl(&["service", "start", "web", "orders-db", "web"]).expect(0);
    assert_eq!(ended.stdout, "service web is started\nservice orders-db is started\n");
    let json = fake.ctl(&["service", "start", "web", "orders-db", "-o", "json"]).expect(0).json();
    assert_eq!(json.as_array().unwrap().len(), 2);
    assert!(fake.ctl(&["service", "start", "web", "-o", "json"]).expect(0).json().is_object());
    let before = fake.scene().acts.len();
    let ended = fake.ctl(&["service", "stop", "web", "orders-bd"]).expect(105);
    assert!(ended.stderr.contains("did you mean orders-db?"), "{}", ended.stderr);
    assert_eq!(fake.scene().acts.len(), before);
    for arguments in [
        &["node", "show", "n1", "n2"][..],
        &["node", "cordon", "n1", "n2"],
        &["node", "label", "n1", "n2", "zone=b"],
        &["node", "maintenance", "n1", "n2", "off"],
        &["undrain", "n1", "n2"],
        &["wait", "service/web", "node/n1", "--for", "running"],
        &["service", "explain", "web", "orders-db"],
    ] {
        let is_wait = arguments[0] == "wait";
        fake.ctl(arguments).expect(if is_wait { 64 } else { 0 });
    }
    fake.ctl(&["wait", "service/web", "service/orders-db", "--for", "running"]).expect(0);
}

#[test]
fn nothing_moves_between_nodes_that_are_drained_together() {
    let fake = Fake::start();
    fake.ctl(&["drain", "n1", "n2", "n3", "--detach"]).expect(0);
    let writes: Vec<String> = fake.scene().writes.iter().map(|(operation, _)| operation.clone()).collect();
    let (cordon, drain) = ("act_on_node", "drain");
    assert_eq!(writes, [cordon, cordon, drain, drain, drain, cordon, cordon]);
}

/// Sets the previous specs of `orders`, with these ports in their commands and these revisions.
fn kept(fake: &Fake, ports: &[(u64, &str)]) {
    let mut scene = fake.scene();
    let present = scene.specs.iter().find(|spec| spec.name == "orders").unwrap().clone();
    scene.kept = ports
        .iter()
        .map(|(made, port)| {
            let mut spec = present.clone();
            let Some(pb::task_spec::Driver::Exec(exec)) = &mut spec.tasks[0].driver else { panic!("exec") };
            (*port).clone_into(exec.command.last_mut().unwrap());
            pb::KeptDeclaration { made: *made, spec: Some(spec), applied: None }
        })
        .collect();
}

#[test]
fn rollback_accepts_a_target_revision() {
    let (fake, _dir) = two();
    kept(&fake, &[(42, "1"), (77, "2")]);
    let ended = fake.ctl(&["service", "rollback", "orders", "--to", "41"]).expect(107);
    assert!(ended.stderr.contains("available revisions: 42 and 77 [MU1024]"), "{}", ended.stderr);
    fake.ctl(&["service", "rollback", "orders", "stock", "--to", "42"]).expect(64);
    let ended = fake.ctl(&["service", "rollback", "orders", "--to", "42"]).expect(0);
    assert_eq!(ended.stdout, "service orders is rolled back to revision 42\n");
    fake.ctl(&["service", "rollback", "orders"]).expect(0);
    let acts = fake.scene().acts.clone();
    assert_eq!(
        acts,
        [("orders".to_owned(), Act::RollbackTo(42)), ("orders".to_owned(), Act::Rollback(true))]
    );
    let shown = fake.ctl(&["service", "show", "orders"]).expect(0).stdout;
    assert!(shown.contains("42, 77 (musterctl service rollback orders --to REVISION)"), "{shown}");
}

#[test]
fn history_shows_the_diff_of_each_spec_change() {
    let (fake, _dir) = two();
    kept(&fake, &[(42, "1"), (77, "2")]);
    let event = |revision, kind: &str| pb::Event {
        revision,
        time_ms: 1_767_225_600_000,
        kind: kind.into(),
        message: "service orders was changed".into(),
        ..Default::default()
    };
    fake.scene().events =
        vec![event(42, "ServiceApplied"), event(77, "ServiceApplied"), event(80, "NodeLost")];
    let shown = fake.ctl(&["service", "history", "orders"]).expect(0).stdout;
    let lines: Vec<&str> = shown.lines().collect();
    assert_eq!(lines.len(), 5, "{shown}");
    assert!(
        lines[2].starts_with("    - task.server.exec.command = ") && lines[2].ends_with("\"1\"]"),
        "{shown}"
    );
    assert!(
        lines[3].starts_with("    + task.server.exec.command = ") && lines[3].ends_with("\"2\"]"),
        "{shown}"
    );
    let json = fake.ctl(&["service", "history", "orders", "-o", "json"]).expect(0).stdout;
    let second: serde_json::Value = serde_json::from_str(json.lines().nth(1).unwrap()).unwrap();
    assert_eq!(second["detail"]["changes"][0]["key"], "task.server.exec.command");
}

#[test]
fn tab_completion_offers_names_from_the_cluster() {
    let fake = Fake::start();
    let endpoint = fake.address.to_string();
    let offered = |words: &[&str]| {
        let typed: Vec<&str> =
            ["--", "musterctl", "--endpoint", &endpoint].into_iter().chain(words.iter().copied()).collect();
        let output = command(&typed)
            .env("MUSTERCTL_COMPLETE", "bash")
            .env("_CLAP_COMPLETE_INDEX", (typed.len() - 2).to_string())
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(offered(&["service", "stop", "o"]), "orders-db");
    assert_eq!(offered(&["drain", "n"]), "n1\nn2\nn3");
    assert_eq!(offered(&["move", "web/"]), "web/0\nweb/1");
    assert!(ctl(&["completion", "bash"]).expect(0).stdout.contains("MUSTERCTL_COMPLETE"));
}

#[test]
fn aliases_and_shorthands_do_the_same_as_their_commands() {
    let (fake, dir) = two();
    let (files, writes) = (dir.path().to_str().unwrap(), fake.scene().acts.len());
    for (short, long) in [
        (&["service", "ls"][..], &["service", "list"][..]),
        (&["service", "status"], &["service", "list"]),
        (&["service", "status", "stock"], &["service", "show", "stock"]),
        (&["service", "apply", "--dry-run", "-f", files], &["service", "plan", "-f", files]),
        (&["cordon", "n1"], &["node", "cordon", "n1"]),
        (&["uncordon", "n1"], &["node", "uncordon", "n1"]),
    ] {
        let names = |arguments: &[&str]| fake.ctl(&[arguments, &["-o", "name"]].concat());
        assert_eq!(names(short).expect(0).stdout, names(long).stdout, "{short:?}");
    }
    assert_eq!(fake.scene().acts.len(), writes);
    ctl(&["backup", "keygen", "-"]).expect(0);
    let wrong = ctl(&["service", "move"]).expect(64).stderr;
    assert!(
        wrong.contains("did you mean 'musterctl move' or 'musterctl volume move'?")
            && !wrong.contains("remove"),
        "{wrong}"
    );
}

#[test]
fn a_context_becomes_the_default() {
    let home = tempfile::tempdir().unwrap();
    let config = home.path().join(".config/muster/config.toml");
    std::fs::create_dir_all(config.parent().unwrap()).unwrap();
    std::fs::write(&config, "[contexts.lab]\nendpoints = ['lab']\n[contexts.old]\nfile = 'gone.toml'\n")
        .unwrap();
    let run = |arguments: &[&str]| Ended::from(command(arguments).env("HOME", home.path()).output().unwrap());
    run(&["context", "use", "lab"]).expect(0);
    assert_ne!(run(&["context", "use", "old"]).code, 0);
    let listed = run(&["context", "list", "-o", "json"]).expect(0).json();
    assert_eq!(listed["contexts"][0]["current"], true);
    assert!(listed["contexts"][1]["error"].as_str().unwrap().contains("gone.toml"));
}
