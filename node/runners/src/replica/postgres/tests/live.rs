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
    fixture.set_primary("42|00000002|0000000000000001|f");
    finish(async || retryable(fixture.postgres.follow(&directive).await)).await.unwrap();
    let noticed = finish(async || {
        let sample = retryable(fixture.postgres.observe(&directive, Activity::Connecting).await)?.sample;
        if sample.needs_copy { Ok(()) } else { Err(Error::Pending("it needs no copy".to_owned())) }
    });
    noticed.await.unwrap();
    fixture.postgres.stop().await;
}
