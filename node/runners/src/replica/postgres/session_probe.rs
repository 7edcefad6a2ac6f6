//! Tests that a new session can be opened and can allocate disk space, as a client's `INSERT` must (P18).

use std::time::Duration;

use muster_base::probes::Failures;

use super::sql::Fault;
use super::{Background, Postgres};
use crate::replica::probes::Test;
use crate::task_clock::{self, Instant};

/// The pause after a test that has passed, and after one that has failed.
const INTERVAL: Duration = Duration::from_secs(10);
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
/// Fills a temporary file. Unlike a table, that works on a standby, and uses neither WAL nor a transaction ID.
const WRITE: &str = "SET work_mem = '64kB'; SET temp_file_limit = -1; SET temp_tablespaces = ''; SET log_temp_files = -1; \
    SELECT count(*) FROM generate_series(1, 10000)";

const REFUSAL: &str = "the server refuses every new connection; see its log, and check the host's limits of processes, memory and \
    open files";

#[derive(Default)]
pub(super) struct State {
    due: Option<Instant>,
    test: Option<Background<Option<Fault>>>,
    failures: Failures,
}

impl Postgres {
    /// Starts a test if one is due, and records the result of the previous one. Only a failure is an outcome.
    pub(super) async fn probe_session(&mut self) {
        let probe = &mut self.session_probe;
        let now = task_clock::now();
        if let Some(result) = Background::take(&mut probe.test).await {
            let failure = result.ok().flatten();
            probe.due = Some(now + if failure.is_some() { SHORT_INTERVAL } else { INTERVAL });
            let is_confirmed = probe.failures.confirm(failure.is_some(), Duration::ZERO);
            match failure {
                Some(Fault::Storage(cause)) if is_confirmed => {
                    let message = format!("a new session cannot write: {cause}; check the host's storage");
                    self.outcomes.record(Test::Session, Some(message));
                    self.outcomes.forget(Test::Admission);
                }
                Some(Fault::Admission) if is_confirmed => {
                    self.outcomes.record(Test::Admission, Some(REFUSAL.to_owned()));
                    self.outcomes.forget(Test::Session);
                }
                Some(_) | None => {
                    self.outcomes.forget(Test::Session);
                    self.outcomes.forget(Test::Admission);
                }
            }
        }
        if probe.test.is_none() && now >= *probe.due.get_or_insert(now + INTERVAL) {
            let session = self.layout.session();
            probe.test = Some(Background::spawn(async move { Ok(session.find_fault(WRITE).await) }));
        }
    }
}
