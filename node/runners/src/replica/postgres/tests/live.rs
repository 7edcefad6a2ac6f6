//! One real server, with the history files and control data that it writes itself.

use muster_base::clock;

use super::*;

const BIN: &str = "/usr/lib/postgresql/15/bin";
/// How long a test waits for the server. It is no limit of Muster.
const PATIENCE: Duration = Duration::from_secs(120);

/// A new database, or `None` if the test is skipped.
async fn database() -> Option<Fixture> {
    // PostgreSQL refuses to run as root. In a user namespace, root and its files appear to be those of another user.
    let (user, prefix) = match User::from_uid(geteuid()).unwrap() {
        Some(user) if !user.uid.is_root() => (user.name, ""),
        Some(_) | None => ("nobody".to_owned(), "unshare --map-user=nobody --map-group=65534"),
    };
    let mut fixture = Fixture::new(&user);
    for name in ["initdb", "pg_controldata", "pg_ctl", "pg_waldump", "postgres"] {
        let option = if name == "initdb" { "--no-sync" } else { "" };
        fixture.script(name, &format!("exec {prefix} {BIN}/{name} {option} \"$@\""));
    }
    if let Err(error) = tools::program_version(&fixture.postgres.layout).await {
        muster_test_support::skip_or_panic(&format!("cannot run PostgreSQL 15: {error}"));
        return None;
    }
    let data = fixture.postgres.layout.data.clone();
    fixture.postgres.create(&Directive::default(), &data).await.unwrap();
    Some(fixture)
}

/// Repeats an operation while it is pending, as the supervisor does.
async fn finish<T>(mut operation: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
    let deadline = clock::monotonic() + PATIENCE;
    loop {
        match operation().await {
            Err(Error::Pending(_)) if clock::monotonic() < deadline => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            result => return result,
        }
    }
}

/// The supervisor also repeats every operation but a promotion if it fails, for example because a query has timed out.
fn retryable<T>(result: Result<T, Error>) -> Result<T, Error> {
    result.map_err(|error| if let Error::Failed(cause) = error { Error::Pending(cause) } else { error })
}

impl Fixture {
    /// Starts the server as a standby, and returns its response.
    async fn respond(&mut self) -> Position {
        let directive = self.directive(0, Order::Respond);
        self.postgres.start(&directive).await.unwrap();
        finish(async || retryable(self.postgres.detach(&directive).await)).await.unwrap().position
    }

    async fn promote(&mut self, timeline: u64) -> Result<(), Error> {
        let directive =
            self.directive(timeline, Order::Lead { barrier: 1, is_switching: false, is_first: false });
        finish(async || self.postgres.promote(&directive).await).await
    }

    /// Ends the run, and begins the next one.
    async fn restart(&mut self) {
        self.postgres.shut_down().await;
        self.postgres = Postgres::with_layout(self.postgres.layout.clone(), PATIENCE);
    }

    fn ancestors(&self, timeline: u64) -> Vec<Position> {
        history::ancestors(&self.postgres.layout.wal(), timeline).unwrap()
    }
}

#[tokio::test]
async fn a_promotion_starts_the_given_timeline_at_the_response() {
    let Some(mut fixture) = database().await else { return };
    let first = fixture.respond().await;
    assert_eq!(wal_end::find(fixture.postgres.layout.clone()).await, Ok(first));
    fixture.promote(4).await.unwrap();
    fixture.restart().await;

    // An interrupted promotion to timeline 7 has left fillers.
    history::reserve(&fixture.postgres.layout.wal(), 7).unwrap();
    fixture.postgres.start(&fixture.directive(8, Order::Respond)).await.unwrap();
    assert!(!fixture.wal("00000005.history").exists());
    let second = fixture.respond().await;
    assert_eq!((first.timeline, second.timeline), (1, 4));
    fixture.promote(9).await.unwrap();
    assert_eq!(fixture.ancestors(9), [first, second]);
    fixture.restart().await;

    fixture.respond().await;
    let error = fixture.promote(9).await.unwrap_err();
    assert!(matches!(&error, Error::Fatal(text) if text.contains("has a history file")), "{error}");
    assert!(!fixture.postgres.has_left_recovery());
    fixture.postgres.stop().await;
}

#[tokio::test]
async fn preallocated_segments_do_not_hide_the_end_of_the_wal() {
    let Some(mut fixture) = database().await else { return };
    let end = fixture.respond().await;
    // With so many, one of them is almost certainly the first entry of the directory.
    for number in 0x10..0x100 {
        let segment = fs::File::create(fixture.wal(&format!("00000001{number:016X}"))).unwrap();
        segment.set_len(16 << 20).unwrap();
    }
    assert_eq!(wal_end::find(fixture.postgres.layout.clone()).await, Ok(end));
    fixture.postgres.stop().await;
}

#[tokio::test]
async fn a_promotion_at_another_position_than_the_response_ends_the_run() {
    let Some(mut fixture) = database().await else { return };
    let end = fixture.respond().await;
    fixture.postgres.standby.response = Some(at(end.timeline, end.offset + 8));
    let error = fixture.promote(2).await.unwrap_err();
    assert!(
        matches!(&error, Error::Fatal(text) if text.contains(&format!("2 at {end}, instead"))),
        "{error}"
    );
    fixture.restart().await;

    // The server finds a history file that appears after the runner's check, and takes the next number.
    let end = fixture.respond().await;
    fixture.postgres.running.is_ready = false;
    let promote = fs::read_to_string(fixture.root.path().join("bin/pg_ctl.sh")).unwrap();
    fixture
        .script("pg_ctl", &format!("echo '#' > '{}'; {promote}", fixture.wal("00000003.history").display()));
    let error = fixture.promote(3).await.unwrap_err();
    assert!(
        matches!(&error, Error::Fatal(text) if text.contains(&format!("4 at {end}, instead"))),
        "{error}"
    );
    fixture.postgres.shut_down().await;
}

#[tokio::test]
async fn a_standby_discards_a_timeline_that_it_has_not_reached() {
    let Some(mut fixture) = database().await else { return };
    fs::write(fixture.wal("00000002.history"), "1\t0/FF000000\tno recovery target specified\n").unwrap();
    let response = fixture.respond().await;
    fixture.promote(3).await.unwrap();
    assert_eq!(fixture.ancestors(3), [response]);
    fixture.postgres.shut_down().await;
}

#[tokio::test]
async fn a_promotion_outside_muster_ends_the_run_and_leaves_evidence() {
    let Some(mut fixture) = database().await else { return };
    fixture.respond().await;
    assert!(!fixture.postgres.has_left_recovery());
    tools::promote(&fixture.postgres.layout).await.unwrap();
    let directive = fixture.directive(2, Order::Respond);
    let error = finish(async || {
        retryable(fixture.postgres.observe(&directive, Activity::Detached).await)?;
        Err::<(), _>(Error::Pending("it is still a standby".to_owned()))
    });
    assert_eq!(error.await, Err(Error::Fatal("the standby was promoted outside Muster".to_owned())));
    fixture.restart().await;
    assert!(fixture.postgres.has_left_recovery());
}

#[tokio::test]
async fn a_standby_of_another_database_needs_a_copy() {
    let Some(mut fixture) = database().await else { return };
    let response = fixture.respond().await;
    let directive = fixture.follow(&[(2, response)]);
    let control = tools::ControlData::read(&fixture.postgres.layout).await.unwrap();
    assert_eq!(fixture.postgres.identity().await.unwrap(), control.text("Database system identifier"));
    fixture.set_primary("42|00000002|0000000000000001|{}");
    finish(async || retryable(fixture.postgres.follow(&directive).await)).await.unwrap();
    let noticed = finish(async || {
        let sample = retryable(fixture.postgres.observe(&directive, Activity::Connecting).await)?.sample;
        if sample.needs_copy { Ok(()) } else { Err(Error::Pending("it needs no copy".to_owned())) }
    });
    noticed.await.unwrap();
    fixture.postgres.stop().await;
}

/// Waits until a condition holds.
async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let unmet = || Error::Pending("the condition does not hold".to_owned());
    finish(async || condition().await.then_some(()).ok_or_else(unmet)).await.unwrap();
}

#[tokio::test]
async fn an_election_ends_a_restore_command_that_only_a_missing_segment_has_started() {
    let Some(mut fixture) = database().await else { return };
    let restore = "touch ../asked; sleep 600 || sleep 600";
    fixture.postgres.layout.spec.archive = Some(("true".to_owned(), restore.to_owned()));
    let (response, asked) = (fixture.respond().await, fixture.root.path().join("asked"));
    let (directive, server) = (fixture.follow(&[(2, at(1, 0x0900_0000))]), fixture.postgres.server.pid());
    fixture.script("psql", "exit 2");
    finish(async || retryable(fixture.postgres.follow(&directive).await)).await.unwrap();
    until(async || {
        let seen = fixture.postgres.observe(&directive, Activity::Connecting).await;
        seen.is_ok_and(|seen| seen.problem.is_some_and(|text| text.contains("cannot query the primary")))
    })
    .await;
    assert!(!restore_gate::is_open(&fixture.postgres.layout));

    let identity = fixture.postgres.identity().await.unwrap();
    fixture.set_primary(&format!("{identity}|00000002|0000000000000009|{{}}"));
    until(async || {
        fixture.postgres.observe(&directive, Activity::Connecting).await.is_ok() && asked.exists()
    })
    .await;
    assert_eq!(fixture.respond().await, response);
    fixture.promote(3).await.unwrap();
    assert_eq!(fixture.postgres.server.pid(), server);
    fixture.postgres.stop().await;
}

#[tokio::test]
async fn the_next_primary_archives_the_backlog_of_a_silent_store_and_the_last_one_waits() {
    let Some(mut fixture) = database().await else { return };
    // A command that has already passed the marker must still find the store.
    let [store, silent] = ["store", "silent"].map(|name| fixture.root.path().join(name));
    fs::create_dir(&store).unwrap();
    fs::write(&silent, "").unwrap();
    let commands = ["test ! -e ../store/%f && cp %p ../store", "cp ../store/%f %p"]
        .map(|command| format!("while test -e ../silent; do sleep 0.1; done; {command}"));
    fixture.postgres.layout.spec.archive = Some(commands.into());
    let lead = |timeline| {
        fixture.directive(timeline, Order::Lead { barrier: 1, is_switching: false, is_first: false })
    };
    let (first, mut second) = (Directive { is_wanted: true, ..lead(2) }, lead(3));
    fixture.postgres.archiver.directives = Some(watch::channel(Some(first.clone())).1);
    // On a slow machine, the first response may be read from the WAL, without a connection.
    until(async || {
        fixture.respond().await;
        fixture.postgres.read_kept_segments().await;
        fixture.postgres.archiver.max_segments > 0
    })
    .await;
    fixture.promote(2).await.unwrap();
    until(async || !fixture.postgres.processes("archiver").is_empty()).await;
    // The record of the backlog needs the replication role.
    until(async || {
        fixture.postgres.observe(&first, Activity::Primary).await.is_ok_and(|seen| seen.sample.is_source)
    })
    .await;
    fixture.postgres.stop_timeout = 2 * PATIENCE;
    tokio::time::timeout(PATIENCE, fixture.postgres.stop()).await.unwrap();
    assert!(fixture.wal("archive_status/000000020000000000000001.done").exists());
    fixture.restart().await;

    // The inherited segment outlasts checkpoints that would remove it.
    second.settings.parameters.insert("wal_keep_size".to_owned(), "0".to_owned());
    fixture.postgres.archiver.directives = Some(watch::channel(Some(second.clone())).1);
    fixture.respond().await;
    finish(async || fixture.postgres.promote(&second).await).await.unwrap();
    fixture.postgres.session.rows_within("SELECT pg_switch_wal(); CHECKPOINT", PATIENCE).await.unwrap();
    until(async || fixture.postgres.recorded_backlog(2).await.as_deref() == Some("0000000000000001")).await;
    assert_eq!(fixture.postgres.recorded_backlog(3).await, None);
    fs::remove_file(&silent).unwrap();
    let inherited = ["00000002.history", "000000020000000000000001"];
    until(async || {
        // The archiver looks for files when a segment ends, or at a reload.
        fixture.postgres.observe(&second, Activity::Primary).await.is_ok()
            && !fixture.postgres.archiver.keeps_all_wal
            && inherited.iter().all(|name| store.join(name).exists())
    })
    .await;

    // The service is not wanted, so the archiver outlasts both of its limits.
    fs::write(&silent, "").unwrap();
    let layout = fixture.postgres.layout.clone();
    let outage = async {
        // Both count from the shutdown checkpoint.
        until(async || {
            tools::ControlData::read(&layout).await.is_ok_and(|control| control.state() == "shut down")
        })
        .await;
        tokio::time::sleep(Duration::from_secs(7)).await;
        fs::remove_file(&silent).unwrap();
    };
    tokio::join!(fixture.postgres.stop(), outage);
    assert!(store.join("000000030000000000000003").exists());
}

#[tokio::test]
async fn keepalive_settings_of_the_user_take_precedence() {
    let Some(mut fixture) = database().await else { return };
    let layout = fixture.postgres.layout.clone();
    fs::write(layout.data.join("postgresql.conf"), "tcp_keepalives_idle = 60\n").unwrap();
    let mut directive = fixture.directive(0, Order::Respond);
    directive.settings.parameters.insert("tcp_keepalives_count".to_owned(), "9".to_owned());
    fixture.postgres.running.version = 15;
    fixture.postgres.configure_offline(&directive).await.unwrap();
    for (name, expected) in [("idle", "60"), ("interval", "3"), ("count", "9")] {
        let value = tools::read_parameter(
            &layout,
            &fixture.postgres.config_path(),
            &format!("tcp_keepalives_{name}"),
        )
        .await;
        assert_eq!(value, Ok(Ok(expected.to_owned())));
    }
}
