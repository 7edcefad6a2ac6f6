//! The outcomes of a runner's probes, and its other findings. They travel to the agent with every report.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_base::probes::Failures;
use muster_core::backoff::Backoff;
use muster_core::probe::kind;
use muster_core::promotion::{Directive, MemberId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// Each connection is tested this often. A test takes about 25 ms of CPU time, and a confirmed timeout another 18 s.
const CONNECTION_INTERVAL: Duration = Duration::from_secs(36);
/// The pause after a failed test. It doubles up to half the usual interval.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a test that could not be attempted.
const UNKNOWN_PAUSE: Duration = Duration::from_secs(5);

/// The error is the cause and the remedy of a failure, or `None` if the test could not be attempted.
pub(super) type TestResult = Result<(), Option<String>>;
/// The run and the address of a member. Its probe begins again when they change.
type Peer = (u64, String);

/// One test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Test {
    /// A replication connection to this member.
    Connection(MemberId),
    /// The database's own programs.
    Programs,
    /// The packages of the declared extensions.
    Extensions,
    /// The program in `archive_command`.
    ArchiveProgram,
    /// The server's archiver.
    Archiver,
    /// The same for the backup repository.
    RepositoryArchiver,
    /// The configuration for that repository.
    Credentials,
    /// A read from the WAL archive.
    ArchiveRead,
    /// The list of base backups.
    BaseBackup,
    /// The age of the oldest commit that is not archived.
    RecoveryPoint,
    /// The WAL that replication slots retain.
    Slots,
    /// A write to each disk.
    Write,
    /// The free space of each disk.
    Reserve,
    /// A write by a new session of the database.
    Session,
    /// The start of that session.
    Admission,
    /// The progress of a standby's replay.
    Replay,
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

/// A problem that makes the instance neither unhealthy nor unfit for a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// One of [`muster_core::problem::kind`].
    pub kind: String,
    /// The object, the cause and the remedy.
    pub message: String,
}

impl Finding {
    pub(super) fn new(kind: &str, message: String) -> Self {
        Self { kind: kind.to_owned(), message }
    }
}

/// The current outcomes and findings. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Outcomes {
    tests: watch::Sender<BTreeMap<Test, Option<String>>>,
    findings: watch::Sender<Vec<Finding>>,
}

impl Outcomes {
    /// `failure` is `None` if the test has passed.
    pub(super) fn record(&self, test: Test, failure: Option<String>) {
        self.tests.send_if_modified(|all| all.insert(test, failure.clone()) != Some(failure));
    }

    pub(super) fn forget(&self, test: Test) {
        self.tests.send_if_modified(|all| all.remove(&test).is_some());
    }

    pub(super) fn set_findings(&self, findings: Vec<Finding>) {
        self.findings.send_replace(findings);
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        self.findings.borrow().clone()
    }

    pub(super) fn has_failed(&self, test: Test) -> bool {
        self.tests.borrow().get(&test).is_some_and(Option::is_some)
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<BTreeMap<Test, Option<String>>> {
        self.tests.subscribe()
    }

    pub(super) fn list(&self) -> Vec<TestOutcome> {
        let outcome = |(test, failure): (&Test, &Option<String>)| {
            let (kind, peer) = match *test {
                Test::Connection(member) => (kind::REPLICATION, Some(member)),
                Test::Programs | Test::Extensions => (kind::PROGRAMS, None),
                Test::ArchiveProgram | Test::Archiver => (kind::ARCHIVE, None),
                Test::RepositoryArchiver
                | Test::Credentials
                | Test::ArchiveRead
                | Test::BaseBackup
                | Test::RecoveryPoint => (kind::ARCHIVE_READ, None),
                Test::Slots => (kind::SLOTS, None),
                Test::Write | Test::Session | Test::Admission => (kind::WRITE, None),
                Test::Reserve => (kind::RESERVE, None),
                Test::Replay => (kind::REPLAY, None),
            };
            TestOutcome { kind: kind.to_owned(), peer, failure: failure.clone() }
        };
        let is_reported = |(test, failure): &(&Test, &Option<String>)| {
            !matches!(test, Test::Programs | Test::Extensions) || failure.is_some()
        };
        self.tests.borrow().iter().filter(is_reported).map(outcome).collect()
    }

    /// Runs a test at once, again after `offset`, and from then on after each `interval`. A failed test is repeated sooner.
    pub(super) async fn repeat<F: Future<Output = TestResult>>(
        self,
        test: Test,
        (offset, interval): (Duration, Duration),
        run: impl Fn() -> F,
    ) {
        let mut failures = Failures::default();
        let mut after_success = offset;
        loop {
            let result = run().await;
            let is_confirmed = failures.confirm(matches!(result, Err(Some(_))), Duration::ZERO);
            let pause = match result {
                Ok(()) => {
                    self.record(test, None);
                    std::mem::replace(&mut after_success, interval)
                }
                Err(None) => {
                    self.forget(test);
                    UNKNOWN_PAUSE
                }
                Err(cause) => {
                    if is_confirmed {
                        self.record(test, cause);
                    }
                    Backoff::new(FIRST_PAUSE, interval / 2).doubled(failures.count() - 1)
                }
            };
            sleep(pause).await;
        }
    }

    /// Tests the connections that the current directive lists, until the runner exits. `connect` receives a member's address.
    pub(super) async fn test_connections<F: Future<Output = TestResult> + Send + 'static>(
        self,
        mut directives: watch::Receiver<Option<Directive>>,
        connect: impl Fn(String) -> F + Clone + Send + Sync + 'static,
    ) {
        let mut tests: BTreeMap<MemberId, (Peer, AbortOnDropHandle<()>)> = BTreeMap::new();
        loop {
            let wanted = directives.borrow_and_update().as_ref().map(peers).unwrap_or_default();
            tests.retain(|member, (peer, _)| {
                let is_wanted = wanted.get(member).is_some_and(|(now, _)| *now == *peer);
                if !is_wanted {
                    self.forget(Test::Connection(*member));
                }
                is_wanted
            });
            for (member, (peer, offset)) in wanted {
                tests.entry(member).or_insert_with(|| {
                    let connect = connect.clone();
                    let host = peer.1.clone();
                    let run = move || connect(host.clone());
                    let test =
                        self.clone().repeat(Test::Connection(member), (offset, CONNECTION_INTERVAL), run);
                    (peer, AbortOnDropHandle::new(tokio::spawn(test)))
                });
            }
            if directives.changed().await.is_err() {
                return;
            }
        }
    }
}

/// The members to connect to, each with an offset that spreads the tests over the interval. A fault that affects all
/// connections, such as an expired CA, is then noticed sooner.
fn peers(directive: &Directive) -> BTreeMap<MemberId, (Peer, Duration)> {
    let others = directive.peers.iter().filter(|(id, _)| **id != directive.member);
    let count: u32 = others.clone().map(|_| 1_u32).sum();
    let peer = |(rank, (id, host)): (u32, (&MemberId, &String))| {
        Some((*id, ((*directive.probed.get(id)?, host.clone()), CONNECTION_INTERVAL * rank / count)))
    };
    (1..).zip(others).filter_map(peer).collect()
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
            std::future::ready(if result { Ok(()) } else { Err(Some("refused".to_owned())) })
        };
        let interval = Duration::from_secs(20);
        let repeated = outcomes.clone().repeat(Test::Write, (interval, interval), run);
        assert!(tokio::time::timeout(10 * interval, repeated).await.is_err());
        let (passed, failed) = (Some(true), Some(false));
        assert_eq!(seen.borrow()[..7], [None, None, passed, passed, passed, failed, passed]);
    }
}
