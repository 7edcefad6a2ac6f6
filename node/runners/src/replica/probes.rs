//! The outcomes of a runner's probes. They travel to the agent with every report.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::backoff::Backoff;
use muster_core::probe::kind;
use muster_core::promotion::MemberId;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

/// A test must fail this often in succession before its probe has failed.
pub(super) const ATTEMPTS: u32 = 3;
/// The pause after a failed test. It doubles up to half the usual interval.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// One test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Test {
    /// A replication connection to this member.
    Connection(MemberId),
    /// The program in `archive_command`.
    ArchiveProgram,
    /// The server's archiver.
    Archiver,
    /// The WAL that replication slots retain.
    Slots,
    /// A write to each disk.
    Write,
}

/// The outcome of one test, as the agent receives it. A probe with several tests has failed if any of them has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TestOutcome {
    /// The kind of its probe.
    pub kind: String,
    /// The other end of a connection.
    pub peer: Option<MemberId>,
    /// The cause and the remedy of a failure.
    pub failure: Option<String>,
}

/// The current outcomes. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Outcomes(watch::Sender<BTreeMap<Test, Option<String>>>);

impl Outcomes {
    /// `failure` is `None` if the test has passed.
    pub(super) fn record(&self, test: Test, failure: Option<String>) {
        self.0.send_if_modified(|all| all.insert(test, failure.clone()) != Some(failure));
    }

    pub(super) fn forget(&self, test: Test) {
        self.0.send_if_modified(|all| all.remove(&test).is_some());
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<BTreeMap<Test, Option<String>>> {
        self.0.subscribe()
    }

    pub(super) fn list(&self) -> Vec<TestOutcome> {
        let outcome = |(test, failure): (&Test, &Option<String>)| {
            let (kind, peer) = match *test {
                Test::Connection(member) => (kind::REPLICATION, Some(member)),
                Test::ArchiveProgram | Test::Archiver => (kind::ARCHIVE, None),
                Test::Slots => (kind::SLOTS, None),
                Test::Write => (kind::WRITE, None),
            };
            TestOutcome { kind: kind.to_owned(), peer, failure: failure.clone() }
        };
        self.0.borrow().iter().map(outcome).collect()
    }

    /// Runs a test at once, again after `offset`, and from then on after each `interval`. A failed test is repeated sooner.
    pub(super) async fn repeat<F: Future<Output = Result<(), String>>>(
        self,
        test: Test,
        (offset, interval): (Duration, Duration),
        run: impl Fn() -> F,
    ) {
        let (mut failures, mut after_success) = (0_u32, offset);
        loop {
            let failure = run().await.err();
            failures = if failure.is_some() { failures.saturating_add(1) } else { 0 };
            if failures == 0 || failures >= ATTEMPTS {
                self.record(test, failure);
            }
            let pause = match failures.checked_sub(1) {
                None => std::mem::replace(&mut after_success, interval),
                Some(repeated) => Backoff::new(FIRST_PAUSE, interval / 2).doubled(repeated),
            };
            sleep(pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_repeated_failure_is_recorded_and_one_success_ends_it() {
        let (outcomes, seen) = (Outcomes::default(), RefCell::new(Vec::new()));
        let passes = [false, true, false, false, false, true];
        let run = || {
            let mut seen = seen.borrow_mut();
            let result = passes.get(seen.len()).copied().unwrap_or(true);
            seen.push(outcomes.list().pop().map(|outcome| outcome.failure.is_none()));
            std::future::ready(if result { Ok(()) } else { Err("refused".to_owned()) })
        };
        let interval = Duration::from_secs(20);
        let repeated = outcomes.clone().repeat(Test::Write, (interval, interval), run);
        assert!(tokio::time::timeout(10 * interval, repeated).await.is_err());
        let (passed, failed) = (Some(true), Some(false));
        assert_eq!(seen.borrow()[..7], [None, None, passed, passed, passed, failed, passed]);
    }
}
