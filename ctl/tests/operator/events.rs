//! Cursors of events.

use std::io::{BufRead, BufReader};

use muster_proto::v1 as pb;
use serde_json::Value;

use crate::fake::Fake;
use crate::run::spawn;

fn event(revision: u64, seq: u32) -> pb::Event {
    pb::Event { revision, seq, kind: "NodeAlive".into(), ..Default::default() }
}

fn cursor(line: &str) -> String {
    serde_json::from_str::<Value>(line).unwrap()["cursor"].as_str().unwrap().to_owned()
}

#[test]
fn a_reconnect_loses_nothing_of_a_long_backlog() {
    let fake = Fake::start();
    fake.scene().events = vec![event(6, 0)];
    fake.scene().later = (1..1500).map(|seq| event(6, seq)).collect();
    let endpoint = fake.address.to_string();
    let mut child = spawn(&["--endpoint", &endpoint, "events", "--follow", "-o", "json"]);
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let cursors = lines.map(|line| cursor(&line.unwrap()));
    let in_order = (0..1500).zip(cursors).take_while(|(seq, cursor)| *cursor == format!("6.{seq}")).count();
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(in_order, 1500);
}

#[test]
fn after_resumes_within_a_revision() {
    let fake = Fake::start();
    fake.scene().events = vec![event(5, 0), event(6, 0), event(6, 1), event(6, 2), event(7, 0)];
    let cursors = |arguments: &[&str]| -> Vec<String> {
        let line = [&["events", "-o", "json"], arguments].concat();
        fake.ctl(&line).expect(0).stdout.lines().map(cursor).collect()
    };
    assert_eq!(cursors(&["--after", "6.0"]), ["6.1", "6.2", "7.0"]);
    assert_eq!(cursors(&["--after", "5.0", "--limit", "2"]), ["6.0", "6.1"]);
    assert_eq!(cursors(&["--since", "6"]), ["7.0"]);
    assert_eq!(cursors(&["--since", "5", "--limit", "2"]), ["6.2", "7.0"]);
    for wrong in [
        &["--after", "6"][..],
        &["--after", "6.0", "--since", "1h"],
        &["--after", "6.0", "-f", "--limit", "1"],
    ] {
        fake.ctl(&[&["events"], wrong].concat()).expect(64);
    }
}

#[test]
fn a_notice_of_missing_events_passes_every_filter() {
    let fake = Fake::start();
    let fields = [("first".to_owned(), "7".to_owned())].into_iter().collect();
    fake.scene().events = vec![pb::Event { kind: "EventsMissing".into(), fields, ..event(9, u32::MAX) }];
    let shown =
        fake.ctl(&["events", "--after", "6.0", "--service", "web", "db", "-o", "json"]).expect(0).json();
    assert_eq!(
        (shown["kind"].as_str(), shown["fields"]["first"].as_str()),
        (Some("EventsMissing"), Some("7"))
    );
}

#[test]
fn the_limit_counts_events_of_the_selected_kinds() {
    let fake = Fake::start();
    let lost = |revision| pb::Event { kind: "NodeLost".into(), ..event(revision, 0) };
    fake.scene().events = (1..4).map(lost).chain((4..300).map(|revision| event(revision, 0))).collect();
    let shown = fake.ctl(&["events", "--kind", "nodelost", "--limit", "2", "-o", "name"]).expect(0);
    assert_eq!(shown.stdout, "2\n3\n");
    assert!(fake.ctl(&["events", "--kind", "NodeLots"]).expect(64).stderr.contains("did you mean NodeLost?"));
}
