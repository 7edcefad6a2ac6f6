//! Subcommands that accept one name also accept several.

use std::io::{BufRead, BufReader};

use muster_proto::v1 as pb;

use crate::fake::{Fake, service};
use crate::run::{Ended, spawn};

fn line(instance: &str, time_ms: u64, line: &str) -> pb::LogLine {
    pb::LogLine {
        node: "n1".into(),
        instance: instance.into(),
        task: "server".into(),
        line: line.as_bytes().to_vec().into(),
        time_ms,
        ..Default::default()
    }
}

#[test]
fn logs_of_several_services_are_ordered_and_labelled() {
    let fake = Fake::start();
    fake.scene().lines = vec![
        line("web/0", 1000, "one\n"),
        line("db/0", 2000, "two\n"),
        line("web/0", 3000, "three\n"),
        line("db/0", 2500, "late\n"),
    ];
    let shown = fake.ctl(&["service", "logs", "web", "db", "web"]).expect(0).stdout;
    let printed: Vec<(&str, &str)> = shown
        .lines()
        .map(|line| (line.split_whitespace().nth(1).unwrap(), line.rsplit(' ').next().unwrap()))
        .collect();
    let expected = [("web/0", "one"), ("db/0", "two"), ("db/0", "late"), ("web/0", "three")];
    assert_eq!(printed, expected);
    let asked: Vec<String> = fake.scene().followed.iter().map(|request| request.service.clone()).collect();
    assert_eq!(asked, ["web", "db"]);
}

#[test]
fn output_of_all_hosts_is_sorted_by_time() {
    let fake = Fake::start();
    let on_n2 = |time_ms, text| pb::LogLine { node: "n2".into(), ..line("web/0", time_ms, text) };
    fake.scene().lines = vec![
        line("web/0", 1000, "one\n"),
        line("web/0", 4000, "four\n"),
        on_n2(2000, "two\n"),
        on_n2(3000, "three\n"),
    ];
    for words in [
        &["service", "logs", "web", "-o", "name"][..],
        &["service", "logs", "web", "--all-hosts", "-o", "name"],
    ] {
        assert_eq!(fake.ctl(words).expect(0).stdout, "one\ntwo\nthree\nfour\n", "{words:?}");
    }
}

#[test]
fn output_beyond_the_limit_for_sorting_is_printed_before_the_stream_ends() {
    let fake = Fake::start();
    let (write, written) = tokio::sync::mpsc::channel(1);
    let long = format!("{}\n", "x".repeat(1 << 20));
    fake.scene().lines = (0..64).map(|at| line("web/0", at, &long)).collect();
    fake.scene().lines_by_hand = Some(written);
    let endpoint = fake.address.to_string();
    // The time limit includes printing, and an unoptimised build needs seconds of CPU time to print 64 MiB.
    let mut child =
        spawn(&["--endpoint", &endpoint, "--timeout", "5m", "service", "logs", "web", "-o", "name"]);
    let mut shown = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(shown.by_ref().take(64).filter(|line| line.len() == 1 << 20).count(), 64);
    // This line is written only now.
    write.blocking_send(Ok(line("web/0", 2000, "two\n"))).unwrap();
    drop(write);
    let last = shown.next();
    Ended::from(child.wait_with_output().unwrap()).expect(0);
    assert_eq!(last.as_deref(), Some("two"));
}

#[test]
fn logs_of_several_services_are_requested_sequentially() {
    let fake = Fake::start();
    // More than a connection buffers while it is not read.
    let long = "x".repeat(1 << 20);
    fake.scene().lines = (0..8).map(|at| line("web/0", at, &long)).collect();
    fake.scene().lines.push(line("db/0", 1, "short\n"));
    let shown = fake.ctl(&["service", "logs", "web", "db", "-o", "name"]).expect(0).stdout;
    assert!(shown.contains("short"));
    let scene = fake.scene();
    assert_eq!((scene.followed.len(), scene.unread_most), (2, 1));
}

#[test]
fn options_are_accepted_between_names_and_the_last_argument() {
    let fake = Fake::start();
    for line in
        ["web --task server HUP", "web --all HUP", "web -o json HUP", "--all web HUP", "web HUP --all"]
    {
        let words: Vec<&str> = ["service", "signal"].into_iter().chain(line.split(' ')).collect();
        fake.ctl(&words).expect(0);
        let asked = fake.scene().signals.pop().unwrap();
        assert_eq!((asked.service.as_str(), asked.signal.as_str()), ("web", "HUP"), "{line}");
    }
    fake.ctl(&["service", "scale", "web", "--detach", "3"]).expect(0);
    fake.ctl(&["service", "scale", "web", "orders-db", "--detach", "-o", "json", "4"]).expect(0);
    let counts: Vec<_> = fake.scene().acts.iter().map(|(name, act)| (name.clone(), act.clone())).collect();
    let scaled = |name: &str, count| (name.to_owned(), pb::act_on_service_request::Act::Scale(count));
    assert_eq!(counts, [scaled("web", 3), scaled("web", 4), scaled("orders-db", 4)]);
    for line in
        ["signal HUP", "signal web --all", "scale 3", "scale web", "scale web many", "scale web -- -1"]
    {
        let words: Vec<&str> = ["service"].into_iter().chain(line.split(' ')).collect();
        fake.ctl(&words).expect(64);
    }
}

#[test]
fn logs_of_several_services_are_followed_concurrently() {
    let fake = Fake::start();
    fake.scene().lines = vec![line("web/0", 1000, "one\n")];
    fake.scene().lines_later = vec![line("db/0", 2000, "two\n")];
    let shown = fake.ctl(&["service", "logs", "-f", "web/0", "db"]).expect(0).stdout;
    for instance in ["web/0", "db/0"] {
        assert!(shown.contains(instance), "{shown}");
    }
}

#[test]
fn events_are_those_of_several_services_or_nodes() {
    let fake = Fake::start();
    let event = |revision, service: &str, node: &str| pb::Event {
        revision,
        kind: "InstanceRunning".into(),
        service: service.into(),
        node: node.into(),
        ..Default::default()
    };

    fake.scene().events = vec![event(1, "web", "n1"), event(2, "db", "n2"), event(3, "other", "n1")];
    let revisions = |arguments: &[&str]| {
        let line: Vec<&str> = ["events", "-o", "name"].iter().chain(arguments).copied().collect();
        fake.ctl(&line).expect(0).stdout.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(revisions(&["--service", "web", "db"]), "1 2");
    assert_eq!(revisions(&["--service", "web", "--service", "db", "--node", "n1", "n3"]), "1");
    fake.ctl(&["events", "--service", "web"]).expect(0);
    let scene = fake.scene();
    assert_eq!(scene.watched[0].services, ["web", "db"]);
    assert_eq!(scene.watched[2].services, ["web"]);
}

#[test]
fn rollouts_of_several_services_share_one_report_and_exit_status() {
    let fake = Fake::start();
    let mut paused = service("api", "replicated", &[("n1", "running", 5)]);
    paused.rollout_status = Some(pb::RolloutStatus { state: "paused".into(), ..Default::default() });
    fake.scene().status.services.push(paused);
    let web = fake.scene().status.services[0].name.clone();
    fake.ctl(&["service", "rollout", "status", &web]).expect(0);
    let all = fake.ctl(&["service", "rollout", "status", &web, "api", "-o", "json"]).expect(2).json();
    assert_eq!((all[0]["name"].as_str(), all[1]["state"].as_str()), (Some(web.as_str()), Some("paused")));
}

#[test]
fn several_units_become_one_file() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, "[Service]\nExecStart=/bin/a\n").unwrap();
        path.display().to_string()
    };
    let (a, b) = (write("a.service"), write("b.service"));
    let imported = crate::run::ctl(&["service", "import", &a, &b]).expect(0).stdout;
    let file = dir.path().join("all.toml");
    std::fs::write(&file, imported).unwrap();
    let valid =
        crate::run::ctl(&["service", "validate", "-f", file.to_str().unwrap(), "-o", "name"]).expect(0);
    assert_eq!(valid.stdout, "a\nb\n");
}

#[test]
fn a_wrong_name_among_several_is_found_before_anything_is_done() {
    let fake = Fake::start();
    let web = fake.scene().status.services[0].name.clone();
    for line in [
        ["service", "signal", &web, "nope", "HUP"].as_slice(),
        &["service", "reload", &web, "nope"],
        &["move", &web, "nope", "--to", "n2"],
        &["failover", &web, "nope"],
    ] {
        assert!(fake.ctl(line).expect(105).stderr.contains("there is no service nope"), "{line:?}");
    }
    let scene = fake.scene();
    assert!(scene.signals.is_empty() && scene.reloads.is_empty() && scene.writes.is_empty());
}
