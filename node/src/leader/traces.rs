//! Exports one OpenTelemetry trace for each finished failover while this node leads.
//!
//! Traces are built afterwards from the records in the replicated state, so tracing adds no work to a failover.

mod backlog;
mod endpoint;
mod otlp;
mod spans;

use std::time::Duration;

use muster_api::handles::Handles;
use muster_base::clock;
use muster_config::Traces;
use muster_core::backoff::Backoff;
use muster_core::state::State;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::backlog::Backlog;
use self::endpoint::{Endpoint, ExportError};

/// How often the records and the leadership are checked.
const POLL: Duration = Duration::from_millis(500);
/// The maximum number of traces in one request, which keeps it below about 200 KiB.
const MAX_BATCH: usize = 200;
/// The delay after a failed request doubles from this to [`LONGEST_RETRY`].
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// Also the limit for the endpoint's `Retry-After`.
const LONGEST_RETRY: Duration = Duration::from_secs(60);
/// How often the settings are read again while they are unusable.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// How long a failed request is reported as a problem if no other follows. The next failover may be months away.
const FAULT_REPORTED_FOR: Duration = Duration::from_secs(300);

/// Runs until `stop`, or returns at once if no endpoint is configured.
pub async fn run(settings: Traces, handles: Handles, stop: CancellationToken) {
    if settings.endpoint.is_none() {
        return;
    }
    let now = clock::monotonic();
    let mut exporter = Exporter {
        settings,
        handles,
        backlog: Backlog::default(),
        not_before: now,
        retry: FIRST_RETRY,
        next_check: Some(now),
    };
    let running = async {
        loop {
            exporter.check_settings().await;
            exporter.poll().await;
            sleep(POLL).await;
        }
    };
    stop.run_until_cancelled(running).await;
}

struct Exporter {
    settings: Traces,
    handles: Handles,
    backlog: Backlog,
    /// The earliest time of the next request.
    not_before: Instant,
    /// The delay after the next failure.
    retry: Duration,
    /// When the result of reading the settings replaces the reported fault.
    next_check: Option<Instant>,
}

impl Exporter {
    /// Reports unusable settings without waiting for a failover. They never keep the agent from running.
    async fn check_settings(&mut self) {
        if self.next_check.is_none_or(|due| clock::monotonic() < due) {
            return;
        }
        let fault = Endpoint::load(&self.settings).await.err().map(|error| error.to_string());
        self.next_check = fault.is_some().then(|| clock::monotonic() + RELOAD_INTERVAL);
        self.handles.traces.send_modify(|status| status.fault = fault);
    }

    /// Every agent keeps a backlog, because the failovers that the loss of a leader causes must be sent by its successor.
    async fn poll(&mut self) {
        let state = self.handles.published.state.borrow().clone();
        let now = clock::monotonic();
        let discarded = self.backlog.update(&state.failovers, self.handles.proposer.now(&state), now);
        if self.handles.raft.leader() != Some(self.handles.me.0) {
            return;
        }
        if discarded > 0 {
            tracing::warn!(traces = discarded, "dropped failover traces that could not be exported in time");
            self.handles.traces.send_modify(|status| status.dropped += discarded);
        }
        if now >= self.not_before {
            self.export_batch(&state).await;
        }
    }

    async fn export_batch(&mut self, state: &State) {
        let records = self.backlog.oldest(MAX_BATCH);
        if records.is_empty() {
            return;
        }
        let Some(cluster) = &state.cluster else { return };

        let source = spans::Source { id: cluster.id, incarnation: cluster.incarnation, name: &cluster.name };
        let request = spans::request(&source, &records);
        // The files are read for each request, so that credentials can be replaced without a restart.
        let result = async { Endpoint::load(&self.settings).await?.send(&request).await }.await;

        let traces = u64::try_from(records.len()).unwrap_or(u64::MAX);
        let now = clock::monotonic();
        self.next_check = result.is_err().then_some(now + FAULT_REPORTED_FOR);
        self.handles.traces.send_modify(|status| {
            status.fault = result.as_ref().err().map(ToString::to_string);
            status.failures += u64::from(result.is_err());
            match &result {
                Ok(()) => status.exported += traces,
                Err(ExportError::Rejected(_)) => status.dropped += traces,
                Err(ExportError::Temporary { .. }) => {}
            }
        });

        if let Err(ExportError::Temporary { retry_after, .. }) = result {
            self.not_before = now + retry_after.unwrap_or_default().clamp(self.retry, LONGEST_RETRY);
            self.retry = Backoff::new(FIRST_RETRY, LONGEST_RETRY).after(self.retry);
        } else {
            self.retry = FIRST_RETRY;
            self.backlog.remove_oldest(records.len());
        }
    }
}
