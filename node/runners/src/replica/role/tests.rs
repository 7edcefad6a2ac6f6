//! The contract of the role commands, with shell commands in place of a database.

use std::fs;

use tempfile::TempDir;

use super::*;
use crate::replica::Database;

/// Each command runs the file of its name in the data directory.
fn backend() -> (TempDir, RoleCommands) {
    let data = tempfile::tempdir().unwrap();
    let shell = |text: &str| vec!["/bin/sh".to_owned(), "-c".to_owned(), text.to_owned()];
    let command = |name: &str| shell(&format!("cd \"$MUSTER_DATA\" && . ./{name}"));
    let role = RoleSpec {
        status: command("status"),
        position: command("position"),
        promote: command("promote"),
        follow: command("follow"),
        probe: command("probe"),
        ..RoleSpec::default()
    };
    let config = Config {
        socket: String::new(),
        agent_user: 0,
        data: data.path().to_owned(),
        stop_timeout: Duration::from_secs(5),
        database: Database::Role {
            role: Box::default(),
            command: Vec::new(),
            stop_signal: 0,
            secret_variables: Vec::new(),
        },
    };
    let (server, secrets) = (shell("exec sleep 60"), vec!["hunter2-90210".to_owned()]);
    let backend = RoleCommands::new(&config, &role, &server, Signal::SIGTERM as i32, secrets).unwrap();
    (data, backend)
}

fn script(data: &TempDir, name: &str, text: &str) {
    fs::write(data.path().join(name), text).unwrap();
}

fn directive(order: Order) -> Directive {
    Directive {
        member: 1,
        timeline: 3,
        order,
        quorum: Quorum { members: [0, 1].into(), confirmed_by: 1 },
        peers: [(0, "db0".to_owned()), (1, "db1".to_owned())].into(),
        ..Directive::default()
    }
}

fn following() -> Directive {
    directive(Order::Follow { primary: 0, forks: Vec::new(), is_source: true, barrier: None })
}

#[tokio::test]
async fn only_a_successful_status_is_a_response() {
    let (data, mut backend) = backend();
    let directive = directive(Order::Respond);
    script(&data, "status", "echo 2 7; echo replaying >&2; exit 75");
    assert_eq!(backend.detach(&directive).await, Err(Error::Pending("replaying".to_owned())));
    for failing in ["echo 2 7; exit 1", "exit 76", "echo OK; echo 2 7", "yes 2 7 | head -n 100000"] {
        script(&data, "status", failing);
        assert!(matches!(backend.detach(&directive).await, Err(Error::Failed(_))), "{failing}");
    }
    script(&data, "status", "echo 2 7");
    let position = Position { timeline: 2, offset: 7 };
    assert_eq!(backend.detach(&directive).await, Ok(Response { position, doubt: None }));
    script(&data, "status", "echo 2 7; echo 'own writes' >&2; exit 76");
    assert_eq!(
        backend.detach(&directive).await,
        Ok(Response { position, doubt: Some("own writes".to_owned()) })
    );
}

#[tokio::test]
async fn a_probe_passes_fails_or_has_no_result() {
    let (data, backend) = backend();
    let probe = |text: &str| {
        script(&data, "probe", text);
        backend.commands.clone().probe("db0".to_owned())
    };
    assert_eq!(probe("test \"$MUSTER_PEER_ADDRESS\" = db0").await, Ok(()));
    assert_eq!([probe("exit 69").await, probe("exit 75").await], [Err(None), Err(None)]);
    let cause = probe("echo 'hunter2-90210 is wrong' >&2; exit 1").await.unwrap_err().unwrap();
    assert!(cause.contains("*** is wrong"), "{cause}");
}

#[tokio::test]
async fn a_full_server_is_not_taken_for_an_unresponsive_one() {
    let (data, mut backend) = backend();
    let directive = directive(Order::Lead { barrier: 1, is_switching: false, is_first: false });
    script(&data, "position", "echo 'too many clients' >&2; exit 69");
    let error = backend.observe(&directive, Activity::Primary).await.unwrap_err();
    assert_eq!(error, Error::Full("too many clients".to_owned()));
}

#[tokio::test]
async fn the_response_of_a_standby_that_lost_records_does_not_count() {
    let (data, mut backend) = backend();
    script(&data, "position", "echo 3 9; echo streaming");
    assert!(backend.observe(&following(), Activity::Connecting).await.unwrap().sample.is_streaming);
    script(&data, "status", "echo 3 8");
    let doubt = backend.detach(&directive(Order::Respond)).await.unwrap().doubt.unwrap();
    assert!(doubt.contains("lost records"), "{doubt}");
}

#[tokio::test]
async fn promote_runs_again_for_a_new_quorum_and_must_write_the_timeline() {
    let (data, mut backend) = backend();
    let mut directive = directive(Order::Lead { barrier: 1, is_switching: false, is_first: false });
    script(&data, "promote", "echo \"$MUSTER_TIMELINE/$MUSTER_QUORUM/$MUSTER_CONFIRMED_BY\" >> calls");
    script(&data, "position", "echo 3 5");
    backend.promote(&directive).await.unwrap();
    backend.barrier(&directive).await.unwrap();
    directive.quorum.confirmed_by = 0;
    assert_eq!(backend.barrier(&directive).await, Ok(Position { timeline: 3, offset: 5 }));
    assert_eq!(fs::read_to_string(data.path().join("calls")).unwrap(), "3/0 1/1\n3/0 1/0\n");
    script(&data, "position", "echo 2 5");
    assert!(matches!(backend.barrier(&directive).await, Err(Error::Failed(_))));
}

#[tokio::test]
async fn follow_runs_again_for_a_new_quorum_and_can_ask_for_a_copy() {
    let (data, mut backend) = backend();
    let mut directive = following();
    script(&data, "follow", "test \"$MUSTER_PRIMARY_ADDRESS $MUSTER_PEERS\" = 'db0 0=db0 1=db1'");
    script(&data, "position", "echo 3 5; echo streaming");
    backend.follow(&directive).await.unwrap();
    script(&data, "follow", "exit 76");
    let before = backend.observe(&directive, Activity::Streaming).await;
    directive.quorum.members.insert(2);
    let after = backend.observe(&directive, Activity::Streaming).await;
    backend.stop().await;
    assert_eq!([before, after].map(|observed| observed.unwrap().sample.needs_copy), [false, true]);
}

#[tokio::test]
async fn secrets_are_removed_from_messages_but_not_from_positions() {
    let (data, mut backend) = backend();
    for (text, expected) in [
        ("echo 'bad password hunter2-90210' >&2; exit 1", "bad password ***"),
        ("echo 'not yet: hunter2' >&2; exit 75", "not yet: ***"),
        ("echo 'denied: hunter2-90210'", "denied: ***"),
        ("echo '3 90210'; echo 'problem hunter2 expired'", "3 90210\\nproblem *** expired"),
    ] {
        script(&data, "position", text);
        let result = backend.commands.run(Verb::Position, &directive(Order::Wait), false, COMMAND_TIME).await;
        let shown = format!("{result:?}");
        assert!(shown.contains(expected) && !shown.contains("hunter2"), "{shown}");
    }
}
