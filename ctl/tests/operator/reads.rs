//! Read-only subcommands.

use std::io::{BufRead, BufReader};

use muster_proto::v1 as pb;
use tonic::{Code, Status};

use crate::fake::{Fake, refusal, service};
use crate::run::{Ended, command, ctl};

/// The output of a successful command on a terminal with 80 columns.
#[track_caller]
fn narrow(fake: &Fake, arguments: &[&str]) -> Ended {
    let endpoint = fake.address.to_string();
    let mut command = command(&[&["--endpoint", &endpoint], arguments].concat());
    Ended::from(command.env("COLUMNS", "80").output().unwrap()).expect(0)
}

/// Asserts that no line exceeds 80 columns.
#[track_caller]
fn fits(text: &str) {
    for line in text.lines() {
        assert!(line.chars().count() <= 80, "{} columns: {line}", line.chars().count());
    }
}

#[test]
fn status_is_one_screen() {
    let fake = Fake::start();
    {
        let mut scene = fake.scene();
        let instances = scene.status.services.iter_mut().flat_map(|service| &mut service.instances);
        instances.for_each(|instance| instance.since_ms = three_hours_ago_ms());
        let mut bad = service("reports-with-a-rather-long-name", "exclusive", &[]);
        bad.state = "unplaced".into();
        bad.wanted = 1;
        bad.reason = "no node satisfies disk == ssd; n1 and n2 have disk == hdd, n3 has no label disk".into();
        scene.status.services.push(bad);
        let n3 = &mut scene.status.nodes[2];
        n3.cordoned = true;
        n3.drain = Some(pb::DrainStatus { remaining: 2, ..Default::default() });
    }
    let shown = narrow(&fake, &["status"]).stdout;
    fits(&shown);
    let piped = fake.ctl(&["status"]).expect(0).stdout;
    assert!(
        piped.contains("no node satisfies disk == ssd; n1 and n2 have disk == hdd, n3 has no label disk"),
        "{piped}"
    );
    insta::assert_snapshot!(shown);
}

/// Some hours before the test, so that the output does not depend on its speed.
#[expect(clippy::disallowed_methods, reason = "the command compares with the real clock")]
fn three_hours_ago_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    u64::try_from(now.as_millis()).unwrap() - 3 * 3_600_000 - 600_000
}

#[test]
fn status_json_is_as_specified() {
    let fake = Fake::start();
    let ended = fake.ctl(&["status", "-o", "json"]).expect(0);
    assert_eq!(ended.stderr, "");
    let json = ended.json();
    assert_eq!(json["cluster"]["quorum"], serde_json::json!({"voters": 3, "alive": 3, "margin": 1}));
    assert_eq!(json["cluster"]["leader"], "n2");
    let node = &json["nodes"][0];
    for (key, value) in [
        ("name", serde_json::json!("n1")),
        ("role", "voter".into()),
        ("state", "alive".into()),
        ("session", 3.into()),
        ("cordoned", false.into()),
        ("maintenance", false.into()),
        ("drain", serde_json::Value::Null),
        ("agent", "up".into()),
        ("labels", serde_json::json!({"zone": "a"})),
        ("addresses", serde_json::json!(["10.0.0.1:7420"])),
        ("version", "0.1.0".into()),
        ("lease", serde_json::json!({"ttl_ms": 1000, "headroom_ms": 871, "least_ms": 640})),
        ("instances", 2.into()),
    ] {
        assert_eq!(node[key], value, "{key}");
    }
    let service = &json["services"][0];
    assert_eq!(service["reason"], serde_json::Value::Null);
    let instance = &service["instances"][0];
    assert_eq!(instance["id"], "orders-db/0");
    assert_eq!(instance["since"], "2026-01-01T00:00:00.000Z");
    assert_eq!(instance["generation"], 118);
    // The YAML output has the same content.
    let yaml = fake.ctl(&["status", "-o", "yaml"]).expect(0).stdout;
    let yaml: serde_json::Value = serde_yaml_ng::from_str(&yaml).unwrap();
    assert_eq!(yaml, json);
}

#[test]
fn check_exit_status_reflects_cluster_health() {
    let fake = Fake::start();
    fake.ctl(&["status", "--check"]).expect(0);
    assert_eq!(fake.ctl(&["status", "--check", "-q"]).expect(0).stdout, "");
    fake.ctl(&["check"]).expect(0);
    fake.scene().status.nodes[2].state = "lost".into();
    fake.ctl(&["status"]).expect(0);
    fake.ctl(&["status", "--check"]).expect(2);
    let json = fake.ctl(&["check", "-o", "json"]).expect(2).json();
    assert_eq!(json["items"][0]["node"], "n3");
    assert_eq!(json["items"][0]["action"], "attention");
    fake.scene().status.margin = -1;
    fake.ctl(&["status", "--check", "-o", "json"]).expect(106);
}

#[test]
fn partitioned_agent_is_skipped_for_one_with_a_quorum() {
    let (cut_off, whole) = (Fake::start(), Fake::start());
    cut_off.scene().refusals.push_back(refusal(Code::Unavailable, "no quorum", "MU2002", "106"));
    let (cut_off, whole) = (cut_off.address.to_string(), whole.address.to_string());
    let ended = ctl(&["--endpoint", &cut_off, "--endpoint", &whole, "status"]).expect(0);
    assert!(!ended.stderr.contains("MU2002"), "{}", ended.stderr);
}

#[test]
fn check_reports_a_node_whose_lease_nearly_expired() {
    let fake = Fake::start();
    fake.scene().status.nodes[1].lease_least_ms = Some(249);
    let json = fake.ctl(&["check", "-o", "json"]).expect(2).json();
    assert_eq!(json["items"][0]["node"], "n2");
    let reason = json["items"][0]["reason"].as_str().unwrap();
    assert!(reason.starts_with("the lease of n2 fell to 249 of 1000 ms"), "{reason}");
}

#[test]
fn check_reports_instances_that_would_not_survive_a_host_loss() {
    let fake = Fake::start();
    fake.scene().plan.items.push(pb::PlanItem {
        service: "web".into(),
        instance: "web/1".into(),
        node: "n2".into(),
        action: "unplaced".into(),
        reason: "memory".into(),
        ..Default::default()
    });
    let json = fake.ctl(&["check", "-o", "json"]).expect(2).json();
    assert_eq!(json["items"][0]["reason"], "web/1 could not be placed after the loss of n2: memory");
    assert_eq!(json["summary"], "1 item needs attention");
    // A reply that is too long to include the nodes' reasons does not make the result unknown.
    fake.scene().plan.incomplete = "it is too long".into();
    let json = fake.ctl(&["check", "-o", "json"]).expect(2).json();
    assert_eq!(
        (&json["summary"], &json["incomplete"]),
        (&"1 item needs attention".into(), &"it is too long".into())
    );
    fake.scene().plan.items.clear();
    fake.ctl(&["check"]).expect(0);
}

#[test]
fn simulate_exits_with_status_2_when_the_loss_would_be_an_outage() {
    let fake = Fake::start();
    let simulate = || fake.ctl(&["simulate", "--lose", "n1", "n2"]);
    simulate().expect(0);
    fake.scene().plan.quorum_lost = true;
    simulate().expect(2);
    fake.scene().plan.quorum_lost = false;
    fake.scene().plan.items.push(pb::PlanItem { action: "unplaced".into(), ..Default::default() });
    simulate().expect(2);
}

#[test]
fn check_does_not_pass_when_its_simulation_times_out() {
    let fake = Fake::start();
    fake.scene().plan =
        pb::PlanReply { incomplete: "the time was up".into(), cut_short: true, ..Default::default() };
    let ended = fake.ctl(&["check"]).expect(124);
    let unknown = "could not determine whether the cluster survives the loss of each host: the time was up";
    assert!(ended.stdout.replace('\n', " ").contains(unknown), "{}", ended.stdout);
    assert!(ended.stderr.contains(&format!("{unknown} [MU2010]")), "{}", ended.stderr);
    fake.scene().status.nodes[2].state = "lost".into();
    fake.ctl(&["check"]).expect(2);
}

#[test]
fn status_without_a_quorum_shows_local_state_and_exits_106() {
    let fake = Fake::start();
    fake.scene().status.margin = -1;
    fake.scene().refusals.push_back(refusal(Code::Unavailable, "no quorum", "MU2002", "106"));
    let ended = fake.ctl(&["status"]).expect(106);
    assert!(ended.stdout.contains("quorum LOST"), "{}", ended.stdout);
    assert!(ended.stdout.contains("the local state of n1"), "{}", ended.stdout);
    assert!(ended.stderr.contains("no quorum [MU2002]"), "{}", ended.stderr);
    // An agent that has had no leader for a long time gives the same result.
    let again = refusal(Code::Unavailable, "there is no leader yet", "MU2001", "75");
    fake.scene().refusals.extend(std::iter::repeat_n(again, 1000));
    fake.ctl(&["status", "--timeout", "1s"]).expect(106);
}

#[test]
fn a_live_view_needs_a_terminal() {
    let fake = Fake::start();
    let ended = fake.ctl(&["top"]).expect(64);
    assert_eq!(ended.stdout, "");
    assert!(ended.stderr.contains("'musterctl status' to print the status once"), "{}", ended.stderr);
}

#[test]
fn live_view_in_json_prints_one_object_per_line() {
    let fake = Fake::start();
    let endpoint = fake.address.to_string();
    let mut child = crate::run::spawn(&["--endpoint", &endpoint, "top", "--interval", "100ms", "-o", "json"]);
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for _picture in 0..2 {
        let picture: serde_json::Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        assert!(picture["status"]["cluster"]["leader"].is_string(), "{picture}");
        assert!(picture["events"].is_array() && picture["unanswered"].is_null(), "{picture}");
    }
    drop(lines);
    assert!(child.wait().unwrap().success(), "who has seen enough ends it");
}

#[test]
fn empty_lists_suggest_the_next_command() {
    let fake = Fake::start();
    fake.scene().status.services.clear();
    for arguments in [&["status"][..], &["service", "list"]] {
        let shown = fake.ctl(arguments).expect(0).stdout;
        assert!(shown.contains("try: musterctl service init exec > orders.toml"), "{shown}");
    }
    assert!(fake.ctl(&["token", "list"]).expect(0).stdout.contains("musterctl token create"));
    assert_eq!(fake.ctl(&["service", "list", "-o", "name"]).expect(0).stdout, "");
    assert_eq!(
        fake.ctl(&["service", "list", "-o", "json"]).expect(0).json()["services"],
        serde_json::json!([])
    );
}

#[test]
fn lists_and_details() {
    let fake = Fake::start();
    for arguments in [
        &["node", "list"][..],
        &["node", "show", "n1"],
        &["service", "list"],
        &["cluster", "show"],
        &["raft", "status"],
    ] {
        let shown = narrow(&fake, arguments).stdout;
        fits(&shown);
        let mut json = arguments.to_vec();
        json.extend(["-o", "json"]);
        fake.ctl(&json).expect(0).json();
    }
    let json = fake.ctl(&["node", "show", "n1", "-o", "json"]).expect(0).json();
    assert_eq!(json["placements"].as_array().unwrap().len(), 2);
    let probes = serde_json::json!([
        { "kind": "replication", "service": "db", "peer": "n3", "result": "failed", "cause": "connection refused" },
        { "kind": "ingress", "service": null, "peer": null, "result": "passed", "cause": null },
    ]);
    assert_eq!(json["probes"], probes);
    let json = fake.ctl(&["cluster", "show", "-o", "json"]).expect(0).json();
    assert_eq!(json["cluster"]["timing"]["profile"], "lan");
    let wide = fake.ctl(&["node", "list", "-o", "wide"]).expect(0).stdout;
    assert!(wide.contains("ADDRESSES") && wide.contains("10.0.0.1:7420"), "{wide}");
}

#[test]
fn the_local_socket_and_contexts_are_used() {
    let fake = Fake::start();
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("api.sock");
    fake.listen_on(&socket);
    let endpoint = format!("unix:{}", socket.display());
    assert_eq!(
        ctl(&["--endpoint", &endpoint, "node", "list", "-o", "name"]).expect(0).stdout,
        "n1\nn2\nn3\n"
    );
    let context = dir.path().join("context.toml");
    std::fs::write(&context, crate::trust::context_for(&fake.address.to_string())).unwrap();
    let context = context.to_str().unwrap();
    ctl(&["--context", context, "status"]).expect(0);
    assert!(command(&["status"]).env("MUSTER_CONTEXT", context).status().unwrap().success());
    let config = dir.path().join(".config/muster");
    std::fs::create_dir_all(&config).unwrap();
    for named in [format!("file = \"{context}\"\n"), crate::trust::context_for(&fake.address.to_string())] {
        let text = format!("current = \"lab\"\n[contexts.lab]\n{named}");
        std::fs::write(config.join("config.toml"), text).unwrap();
        assert!(command(&["status"]).env("HOME", dir.path()).status().unwrap().success());
    }
}

fn event(revision: u64, seq: u32, kind: &str) -> pb::Event {
    pb::Event {
        revision,
        time_ms: 1_767_225_600_000,
        kind: kind.into(),
        node: "n1".into(),
        message: format!("{kind} of n1"),
        seq,
        ..Default::default()
    }
}

#[test]
fn events_are_one_object_a_line() {
    let fake = Fake::start();
    fake.scene().events = vec![event(5, 0, "NodeLost"), event(6, 0, "NodeAlive")];
    let shown = fake.ctl(&["events", "-o", "json"]).expect(0).stdout;
    let lines: Vec<serde_json::Value> =
        shown.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 2);
    assert_eq!(lines[0]["kind"], "NodeLost");
    assert_eq!(lines[0]["time"], "2026-01-01T00:00:00.000Z");
    assert_eq!(lines[0]["service"], serde_json::Value::Null);
    assert!(lines[0]["detail"].is_object());
    fits(&fake.ctl(&["events"]).expect(0).stdout);
    fake.ctl(&["events", "--since", "5"]).expect(0);
    assert_eq!(fake.scene().watched.last().unwrap().since_revision, 5);
    fake.ctl(&["service", "history", "web"]).expect(0);
    assert_eq!(fake.scene().watched.last().unwrap().service.as_deref(), Some("web"));
}

fn record(revision: u64, verb: &str, refused: Option<(&str, &str)>) -> pb::AuditRecord {
    let actor = pb::Actor {
        name: "user alice".into(),
        role: pb::ActorRole::Operator.into(),
        from: "10.0.0.9".into(),
        via: "n2".into(),
    };
    let outcome = if refused.is_some() { pb::AuditOutcome::Refused } else { pb::AuditOutcome::Applied };
    let (code, message) = refused.unwrap_or_default();
    pb::AuditRecord {
        revision,
        sequence: 0,
        time_ms: 1_767_225_600_000,
        before: revision - 1,
        actor: Some(actor),
        verb: verb.into(),
        target: "orders-db if-revision=41".into(),
        outcome: outcome.into(),
        code: code.into(),
        message: message.into(),
        count: if refused.is_some() { 12 } else { 1 },
    }
}

#[test]
fn the_audit_trail_is_one_object_a_line_and_fits_the_screen() {
    let fake = Fake::start();
    let why = "the services changed since revision 41: orders-db is at 42, which somebody else has applied";
    fake.scene().audit = vec![
        record(42, "service apply", None),
        record(43, "service apply", Some(("MU1021", why))),
        record(44, "service stop", None),
    ];
    let shown = fake.ctl(&["audit", "--since", "41", "-o", "json"]).expect(0).stdout;
    let lines: Vec<serde_json::Value> =
        shown.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 3, "page after page");
    let expected = serde_json::json!({
        "time": "2026-01-01T00:00:00.000Z", "revision": 43, "sequence": 0, "revision_before": 42,
        "actor": "user alice", "role": "operator", "from": "10.0.0.9", "via": "n2",
        "verb": "service apply", "target": "orders-db if-revision=41",
        "outcome": "refused", "code": "MU1021", "message": why, "count": 12,
    });
    assert_eq!(lines[1], expected);
    assert_eq!(
        (&lines[0]["code"], &lines[0]["message"]),
        (&serde_json::Value::Null, &serde_json::Value::Null)
    );
    let asked = fake.scene().audited.clone();
    assert_eq!((asked[0].after_revision, asked[0].after_sequence, asked[0].latest), (41, u32::MAX, false));
    assert_eq!((asked[1].after_revision, asked[1].after_sequence), (43, 0));

    let ended = narrow(&fake, &["audit"]);
    assert!(fake.scene().audited.last().unwrap().latest);
    assert!(ended.stderr.contains("7 older records"), "{}", ended.stderr);
    fits(&ended.stdout);
    insta::assert_snapshot!(ended.stdout);
}

#[test]
fn empty_audit_trail_prints_a_notice() {
    let fake = Fake::start();
    let ended = fake.ctl(&["audit", "--since", "1h"]).expect(0);
    assert_eq!((ended.stdout.as_str(), ended.stderr.trim()), ("", "no matching records"));
    let ended = fake.ctl(&["audit", "-o", "json"]).expect(0);
    assert_eq!(ended.stdout, "");
    fake.scene().refusals.push_back(refusal(
        Code::PermissionDenied,
        "needs the role operator",
        "MU2030",
        "77",
    ));
    fake.ctl(&["audit"]).expect(77);
    fake.ctl(&["audit", "--limit", "0"]).expect(64);
}

#[test]
fn log_lines_are_labelled_with_their_source() {
    let fake = Fake::start();
    let line = |text: &[u8]| pb::LogLine {
        node: "n1".into(),
        instance: "web/0".into(),
        task: "server".into(),
        line: text.to_vec().into(),
        ..Default::default()
    };
    let timed = pb::LogLine { time_ms: 1_767_225_600_000, ..line(b"hello\n") };
    fake.scene().lines = vec![timed, line(b"no \xff text")];
    let shown = fake.ctl(&["service", "logs", "web"]).expect(0).stdout;
    let expected =
        "2026-01-01T00:00:00.000Z  web/0 server on n1  hello\nweb/0 server on n1  no \u{fffd} text\n";
    assert_eq!(shown, expected);
    let shown = fake.ctl(&["service", "logs", "web", "-o", "json"]).expect(0).stdout;
    assert!(
        shown.contains("\"time\":\"2026-01-01T00:00:00.000Z\"") && shown.contains("\"time\":null"),
        "{shown}"
    );
    fake.ctl(&["service", "logs", "web", "--since", "4711"]).expect(64);
    fake.ctl(&["service", "logs", "web", "--since", "1h"]).expect(0);
    let shown = fake.ctl(&["service", "logs", "web", "-o", "name"]).expect(0).stdout;
    assert!(shown.starts_with("hello\n"));
}

#[test]
fn explain_lists_the_verdict_of_each_node() {
    let fake = Fake::start();
    let refusal = |node: &str, reasons: &[&str]| pb::NodeRefusal {
        node: node.into(),
        reasons: reasons.iter().map(|r| (*r).to_owned()).collect(),
        score: 12,
        scores: vec!["stays where it is +10".into(), "room +2".into()],
        factors: [("stays where it is", 10), ("room", 2)]
            .map(|(reason, points)| pb::ScoreFactor { reason: reason.into(), points })
            .into(),
    };
    fake.scene().plan = pb::PlanReply {
        items: vec![pb::PlanItem {
            service: "orders-db".into(),
            instance: "orders-db/0".into(),
            node: "n1".into(),
            action: "keep".into(),
            reason: "it runs well there".into(),
            refusals: vec![refusal("n1", &[]), refusal("n3", &["label disk is hdd, not ssd", "cordoned"])],
            ..Default::default()
        }],
        summary: "orders-db/0 stays on n1".into(),
        ..Default::default()
    };
    let shown = narrow(&fake, &["service", "explain", "orders-db"]).stdout;
    fits(&shown);
    insta::assert_snapshot!(shown);
    let json = fake.ctl(&["service", "explain", "orders-db", "-o", "json"]).expect(0).json();
    assert_eq!(json["items"][0]["refusals"][1]["reasons"][1], "cordoned");
    assert_eq!(json["items"][0]["to"], serde_json::Value::Null);
}

#[test]
fn broken_pipe_is_not_a_failure() {
    use std::process::Stdio;
    let fake = Fake::start();
    let endpoint = fake.address.to_string();
    let mut child = command(&["--endpoint", &endpoint, "status"]).stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    assert!(child.wait().unwrap().success());
}

#[test]
fn completion_scripts_are_printed() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(ctl(&["completion", shell]).expect(0).stdout.contains("musterctl"));
    }
}

#[test]
fn an_unknown_error_is_a_failure() {
    let fake = Fake::start();
    fake.scene().refusals.push_back(Status::internal("oops"));
    let ended = fake.ctl(&["node", "list"]).expect(1);
    assert!(ended.stderr.contains("oops"), "{}", ended.stderr);
}

#[test]
fn control_characters_in_audit_records_are_escaped() {
    let (fake, name) = (Fake::start(), "a\u{1b}[2J\nforged\r");
    let mut join = record(42, "join", Some(("MU1008", name)));
    (join.target, join.actor.as_mut().unwrap().name) = (name.into(), name.into());
    fake.scene().audit = vec![join];
    for format in ["table", "wide", "json"] {
        let shown = fake.ctl(&["audit", "-o", format]).expect(0).stdout;
        assert!(
            shown.contains("[2J") && !shown.contains(['\u{1b}', '\r']) && !shown.contains("\nforged"),
            "{shown:?}"
        );
    }
}
