//! The output and the subcommands for promotable services.

use muster_proto::v1 as pb;
use pb::act_on_service_request::Act;

use crate::fake::{Fake, service};

fn replica(index: usize, node: &str, role: &str) -> pb::ReplicaStatus {
    let is_standby = role == "standby";
    pb::ReplicaStatus {
        instance: format!("db/{index}"),
        node: node.into(),
        role: role.into(),
        state: if is_standby { "streaming" } else { "primary" }.into(),
        position: Some(pb::ReplicaLogPosition { timeline: 2, offset: 0x300_0148, lsn: "0/3000148".into() }),
        lag: is_standby.then_some(0),
        in_sync: true,
        ..Default::default()
    }
}

/// A cluster whose first service is `db`, with its primary on n1.
fn cluster() -> Fake {
    let fake = Fake::start();
    let replication = pb::ReplicationStatus {
        state: "serving".into(),
        primary: "n1".into(),
        timeline: 2,
        confirmed_by: 1,
        declared_confirmed_by: 1,
        can_fail_over: true,
        failover_readiness: "ready".into(),
        connection_string: "host=10.0.0.1,10.0.0.2,10.0.0.3 port=5432 target_session_attrs=read-write".into(),
        instances: vec![
            replica(0, "n1", "primary"),
            replica(1, "n2", "standby"),
            replica(2, "n3", "standby"),
        ],
        ..Default::default()
    };
    let db = service("db", "promotable", &["n1", "n2", "n3"].map(|node| (node, "running", 100)));
    fake.scene().status.services.insert(0, pb::ServiceStatus { replication: Some(replication), ..db });
    fake.scene().specs.push(pb::ServiceSpec { name: "db".into(), ..Default::default() });
    fake
}

fn change(fake: &Fake, edit: impl FnOnce(&mut pb::ReplicationStatus)) {
    edit(fake.scene().status.services[0].replication.as_mut().unwrap());
}

/// Changes the replication status before each request for it. The first request has the number 1.
fn script(fake: &Fake, mut edit: impl FnMut(u32, &mut pb::ReplicationStatus) + Send + 'static) {
    let mut look = 0;
    fake.scene().step = Some(Box::new(move |status| {
        look += 1;
        edit(look, status.services[0].replication.as_mut().unwrap());
    }));
}

/// A switchover to n2 that ends with this primary and timeline.
fn switching(primary: &'static str, timeline: u64) -> Fake {
    let fake = cluster();
    let before = fake.scene().status.revision;
    fake.scene().step = Some(Box::new(move |status| {
        let db = status.services[0].replication.as_mut().unwrap();
        if !db.switchover_to.is_empty() {
            (db.switchover_to, db.primary, db.timeline) = (String::new(), primary.into(), timeline);
        } else if status.revision > before {
            db.switchover_to = "n2".into();
        }
    }));
    fake
}

#[test]
fn show_lists_roles_positions_and_remarks_as_text() {
    let fake = cluster();
    change(&fake, |db| {
        db.failover_paused = true;
        db.instances[0].pending_restart = vec!["max_connections".into(), "shared_buffers".into()];
        db.instances[1].lag = Some(48 << 20);
        db.instances[2].problem = "disk\u{1b}[2J full\nprimary".into();
    });
    let shown = fake.ctl(&["service", "show", "db"]).expect(0).stdout;
    let expected = [
        "primary    n1, timeline 2\ncommits    confirmed by 1 standby\nfailover   paused\n",
        "INSTANCE  NODE  ROLE     STATE      TIMELINE        LSN     LAG  IN SYNC
db/0      n1    primary  primary           2  0/3000148          yes
db/1      n2    standby  streaming         2  0/3000148  48 MiB  yes
db/2      n3    standby  streaming         2  0/3000148     0 B  yes

db/0  pending restart: max_connections, shared_buffers
db/2  problem: disk\\u{1b}[2J full\\nprimary

connection string for the servers' own port (libpq only):
  host=10.0.0.1,10.0.0.2,10.0.0.3 port=5432 target_session_attrs=read-write
",
    ];
    assert!(expected.iter().all(|part| shown.contains(part)), "{shown}");
    let json = &fake.ctl(&["service", "show", "db", "-o", "json"]).expect(0).json()["replication"];
    assert_eq!((&json["primary"], &json["obstacle"]), (&"n1".into(), &serde_json::Value::Null));
    assert_eq!(json["instances"][1]["position"]["lsn"], "0/3000148");
    for command in [&["status"][..], &["service", "list"]] {
        let listed = fake.ctl(command).expect(0).stdout;
        assert!(listed.contains("primary on n1"), "{listed}");
    }
}

#[test]
fn show_starts_with_the_primary_and_labels_connection_strings_by_driver() {
    let fake = cluster();
    change(&fake, |db| {
        db.local_uri = "postgresql://127.0.0.1:15432/DATABASE".into();
        db.vip_uri = "postgresql://10.0.0.50:5432/DATABASE".into();
        db.published_uri = "postgresql://10.0.0.1:15432,10.0.0.2:15432/DATABASE".into();
        db.published_connection_string = "host=10.0.0.1 port=15432".into();
        db.vip_connection_string = "host=10.0.0.50 port=5432".into();
        db.jdbc_url = "jdbc:postgresql://10.0.0.1:15432/DATABASE".into();
    });
    let shown = fake.ctl(&["service", "show", "db"]).expect(0).stdout;
    let head = "service    db
state      running
primary    n1, timeline 2
connect    postgresql://127.0.0.1:15432/DATABASE (any driver, on a node)
           postgresql://10.0.0.50:5432/DATABASE (any driver, virtual IP; set timeouts)
commits    confirmed by 1 standby
";
    let strings = "
URI for other machines (not for node-postgres; set timeouts in the driver):
  postgresql://10.0.0.1:15432,10.0.0.2:15432/DATABASE
connection string for the published port (libpq only, as in psql and psycopg):
  host=10.0.0.1 port=15432
JDBC URL (add socketTimeout to detect a crash; it also limits statements):
  jdbc:postgresql://10.0.0.1:15432/DATABASE

";
    assert!(shown.starts_with(head) && shown.contains(strings), "{shown}");
    assert!(shown.lines().last().unwrap().starts_with("'-o wide' adds the service file"), "{shown}");
    let wide = fake.ctl(&["service", "show", "db", "-o", "wide"]).expect(0).stdout;
    for part in ["10.0.0.3 port=5432 ", "host=10.0.0.50 port=5432"] {
        assert!(wide.contains(part) && !shown.contains(part), "{part}: {wide}");
    }
}

#[test]
fn the_position_of_an_instance_that_is_down_is_marked_as_old() {
    let fake = cluster();
    change(&fake, |db| (db.instances[2].state, db.instances[2].reported_ms) = ("down".into(), 1_000_000));
    let shown = fake.ctl(&["service", "show", "db"]).expect(0).stdout;
    assert!(shown.contains("db/2  last reported ") && shown.contains("its data may be newer"), "{shown}");
}

#[test]
fn a_switchover_reports_how_it_ended() {
    let to_n2 = ["service", "switchover", "db", "--to", "n2"];
    for command in [&to_n2[..], &to_n2[..3], &["failover", "db"], &["failover", "db/0"]] {
        let fake = switching("n2", 3);
        let done = fake.ctl(command).expect(0).stdout;
        assert!(
            done.starts_with("the primary of service db is on n2, timeline 3 (the switchover took "),
            "{done}"
        );
        assert!(matches!(fake.scene().acts[..], [(_, Act::Switchover(_))]));
    }
    let abandoned = switching("n1", 2).ctl(&to_n2).expect(1).stderr;
    assert!(abandoned.contains("was abandoned") && abandoned.contains("still on n1"), "{abandoned}");
    let overtaken = switching("n3", 3).ctl(&to_n2).expect(1).stderr;
    assert!(overtaken.contains("the instance on n3 won the election"), "{overtaken}");
}

#[test]
fn a_repeated_switchover_waits_for_the_one_in_progress() {
    let fake = cluster();
    script(&fake, |look, db| match look {
        1 | 2 => db.switchover_to = "n2".into(),
        _ => (db.switchover_to, db.primary, db.timeline) = (String::new(), "n2".into(), 3),
    });
    fake.ctl(&["service", "switchover", "db"]).expect(0);
    assert_eq!(fake.scene().acts, []);
}

#[test]
fn a_promotion_waits_until_clients_may_connect() {
    let fake = cluster();
    let forced = ["service", "promote", "db", "--node", "n3", "--accept-loss", "--yes"];
    let unconfirmed = fake.ctl(&forced[..6]);
    assert!(unconfirmed.code != 0 && fake.scene().acts.is_empty());
    assert!(
        unconfirmed.stderr.contains("(all after LSN 0/3000148 on timeline 2); confirmation is required"),
        "{}",
        unconfirmed.stderr
    );
    script(&fake, |look, db| {
        (db.primary, db.state) = ("n3".into(), if look < 3 { "opening" } else { "serving" }.into())
    });
    fake.ctl(&forced).expect(0);
    let act = Act::Promote(pb::PromoteAct { node: "n3".into(), accept_loss: true });
    assert_eq!(fake.scene().acts, [("db".to_owned(), act)]);
    assert_eq!(fake.scene().looks, 4);
    assert!(
        fake.ctl(&["service", "promote", "db", "--node", "n2"])
            .expect(1)
            .stderr
            .contains("is on n3, not on n2")
    );
    fake.ctl(&["service", "promote", "db"]).expect(64);
}

#[test]
fn a_reinit_shows_the_copy_and_waits_until_the_standby_is_in_sync() {
    let fake = cluster();
    change(&fake, |db| {
        let standby = &mut db.instances[2];
        (standby.state, standby.message, standby.in_sync) = ("copying".into(), "copied 40%".into(), false);
    });
    let late = fake.ctl(&["service", "reinit", "db", "--node", "n3", "--timeout", "1s"]).expect(124).stderr;
    assert!(late.contains("db/2 on n3 to be in sync (copying: copied 40%)"), "{late}");
    script(&fake, |look, db| {
        (db.instances[2].state, db.instances[2].in_sync) = ("streaming".into(), look >= 2)
    });
    let done = fake.ctl(&["service", "reinit", "db", "--node", "n3"]).expect(0).stdout;
    assert!(done.contains("on n3 was copied and is in sync"), "{done}");
}

#[test]
fn a_move_waits_for_the_replacement() {
    let fake = cluster();
    script(&fake, |look, db| match look {
        2 => {
            db.instances[1].retiring = true;
            db.instances.push(replica(3, "n4", "standby"));
        }
        3 => db.instances.retain(|replica| !replica.retiring),
        _ => {}
    });
    let done = fake.ctl(&["move", "db/1", "--to", "n4"]).expect(0).stdout;
    assert!(done.starts_with("db/1 was replaced by db/3 on n4"), "{done}");
}

#[test]
fn running_instances_are_not_enough_for_wait() {
    let fake = cluster();
    let wait = || fake.ctl(&["wait", "service/db", "--for", "healthy", "--timeout", "1s"]);
    wait().expect(0);
    change(&fake, |db| db.confirmed_by = 0);
    assert!(wait().expect(124).stderr.contains("db to run with confirmed_by = 1"));
    change(&fake, |db| (db.state, db.obstacle) = ("electing".into(), "instance 0 on n1 is lost".into()));
    assert!(wait().expect(124).stderr.contains("a primary of db: instance 0 on n1 is lost"));
}

#[test]
fn check_notes_a_pending_restart_and_reports_an_outage_once() {
    let fake = cluster();
    let problem = |kind: &str, message: &str, advisory| pb::Problem {
        kind: kind.into(),
        service: "db".into(),
        message: message.into(),
        advisory,
        ..Default::default()
    };
    fake.scene().status.problems.push(problem("pending_restart", "db/0 on n1 needs a restart", true));
    assert!(fake.ctl(&["check"]).expect(0).stdout.contains("db/0 on n1 needs a restart"));

    let (service, instance, node, action) = ("db".into(), "db/0".into(), "n1".into(), "unplaced".into());
    fake.scene().plan.items.push(pb::PlanItem { service, instance, node, action, ..Default::default() });
    let items = || fake.ctl(&["check", "-o", "json"]).expect(2).json()["items"].as_array().unwrap().clone();
    assert!(
        items()[0]["reason"]
            .as_str()
            .unwrap()
            .starts_with("service db would accept no writes after the loss of n1")
    );

    fake.scene().status.services[0].state = "down".into();
    fake.scene().status.problems.push(problem("no_primary", "service db has no primary", false));
    fake.scene().status.warnings.push("service db has no primary".into());
    assert_eq!(
        items().iter().map(|item| item["reason"].as_str().unwrap()).collect::<Vec<_>>(),
        ["service db has no primary"]
    );
}

#[test]
fn failover_is_paused_and_resumed() {
    let fake = cluster();
    fake.ctl(&["service", "pause-failover", "db"]).expect(0);
    fake.ctl(&["service", "resume-failover", "db"]).expect(0);
    assert_eq!(
        fake.scene().acts,
        [true, false].map(|is_paused| ("db".to_owned(), Act::PauseFailover(is_paused)))
    );
}

#[test]
fn the_postgres_template_is_a_valid_promotable_service() {
    let directory = tempfile::tempdir().unwrap();
    let (path, fake) = (directory.path().join("db.toml"), cluster());
    std::fs::write(&path, crate::run::ctl(&["service", "init", "postgres", "db"]).expect(0).stdout).unwrap();
    fake.ctl(&["service", "apply", "-f", path.to_str().unwrap(), "--detach"]).expect(0);
    assert!(matches!(fake.scene().specs[0].mode, Some(pb::service_spec::Mode::Promotable(_))));
}

#[test]
fn a_recovery_does_not_wait_for_a_database_on_absent_hosts() {
    let fake = cluster();
    fake.scene().status.nodes[2].session = None;
    change(&fake, |db| db.state = "electing".into());
    let ended = fake.ctl(&["recover", "finish"]).expect(0);
    assert!(ended.stderr.contains("hosts that have not returned (n3)"), "{}", ended.stderr);
    assert!(ended.stdout.contains("services running: 2"), "{}", ended.stdout);
}

#[test]
fn a_recovery_does_not_wait_for_an_instance_that_no_node_can_take() {
    let fake = cluster();
    change(&fake, |db| db.instances[2].node = "gone".into());
    let unplaced =
        pb::InstanceStatus { id: "short/0".into(), message: "no node is left".into(), ..Default::default() };
    let short = pb::ServiceStatus {
        name: "short".into(),
        state: "unplaced".into(),
        wanted: 1,
        instances: vec![unplaced],
        ..Default::default()
    };
    fake.scene().status.services.push(short);
    let stderr = fake.ctl(&["recover", "finish"]).expect(0).stderr;
    let places = ["--accept-loss", "short/0 cannot start: no node is left"].map(|text| stderr.find(text));
    assert!(places[0].is_some() && places[0] < places[1], "{stderr}");
}
