//! Delivers the events of one hook in order, and records the progress in the replicated state.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join;
use muster_base::submit::Submit;
use muster_core::state::State;
use muster_core::state::backup::MAX_RESULT_BYTES;
use muster_core::state::hook::{Hook, HookTarget, MAX_HOOK_MESSAGE_BYTES};
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_view::event::EVENTS_MISSING;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::progress::{Next, Pending, Progress};
use super::sender::{Attempt, Delivery, Sender};
use super::settings::wants;
use crate::handles::Handles;
use crate::ops::backup::shortened;
use crate::ops::{OpResult, Operations};

/// The attempts of this period share one log entry. A new leader repeats those that were not recorded yet.
const RECORD_DELAY: Duration = Duration::from_secs(1);
/// The further delay if the cursor has only passed excluded events. It must still move, or it would fall out of the history.
const EXCLUDED_RECORD_DELAY: Duration = Duration::from_secs(10);
/// The pause after reading the history or writing to the log has failed.
const ERROR_PAUSE: Duration = Duration::from_secs(1);

// The state must accept every message that `shortened` returns.
const _: () = assert!(MAX_RESULT_BYTES <= MAX_HOOK_MESSAGE_BYTES);

/// Delivers the events after the cursor of `hook`, and never returns. The caller drops the future when the hook's settings
/// change or this node stops leading, which also kills a running command.
pub async fn deliver(handles: Handles, hook: Hook) {
    let sender = Sender::new(handles.clone(), hook.config.clone(), Arc::default());
    let worker = Worker { progress: watch::Sender::new(Progress::of(&hook)), handles, hook };
    join(worker.deliver_events(sender), worker.record_progress()).await;
}

struct Worker {
    handles: Handles,
    /// The hook as it was when the worker started.
    hook: Hook,
    progress: watch::Sender<Progress>,
}

impl Worker {
    async fn deliver_events(&self, mut sender: Sender) {
        let operations = Operations::new(self.handles.clone(), CancellationToken::new());
        loop {
            if let Err(error) = self.follow(&operations, &mut sender).await {
                tracing::warn!(
                    hook = self.name(),
                    error = error.message(),
                    "cannot read the events for a hook"
                );
            }
            sleep(ERROR_PAUSE).await;
        }
    }

    /// Delivers events until their stream ends.
    async fn follow(&self, operations: &Operations, sender: &mut Sender) -> OpResult<()> {
        let (since_revision, seq) = self.progress.borrow().cursor;
        let request =
            v1::WatchRequest { follow: true, since_revision, after_seq: Some(seq), ..Default::default() };
        let mut events = operations.events(request)?;
        while let Some(event) = events.next().await {
            let event = event?;
            if event.kind == EVENTS_MISSING {
                tracing::warn!(hook = self.name(), cause = event.message, "a hook may miss events");
            }
            if wants(&self.hook.config, &event) {
                self.deliver_event(sender, event).await;
            } else {
                let progress = Progress { cursor: (event.revision, event.seq), ..self.current_progress() };
                self.progress.send_replace(progress);
            }
        }
        Ok(())
    }

    /// Returns when the event is delivered, or is recorded as abandoned.
    async fn deliver_event(&self, sender: &mut Sender, event: v1::Event) {
        let mut pending =
            Pending { cursor: (event.revision, event.seq), time: Timestamp(event.time_ms), retries: 0 };
        let delivery = Delivery::of(&self.state(), event);
        loop {
            let attempt = sender.send(&delivery).await;
            self.log(&delivery, &attempt);
            let result = if attempt.delivered { Ok(()) } else { Err(shortened(attempt.summary.clone())) };
            let mut progress = self.current_progress();
            let now = self.handles.proposer.now(&self.state());
            let next = progress.after_attempt(pending, result, self.hook.config.retry_for, now);
            if next == Next::Abandon {
                // The cursor passes the event only together with the report.
                let kind = &delivery.event.kind;
                let cursor = &delivery.event.cursor;
                let report =
                    shortened(format!("event {cursor} ({kind}) was not delivered: {}", attempt.summary));
                while !self.record(progress.clone(), Some(report.clone())).await {
                    sleep(ERROR_PAUSE).await;
                }
            }
            self.progress.send_replace(progress);
            let Next::Retry(delay) = next else { return };
            sleep(delay).await;
            pending.retries = pending.retries.saturating_add(1);
        }
    }

    fn log(&self, delivery: &Delivery, attempt: &Attempt) {
        if attempt.delivered {
            tracing::debug!(hook = self.name(), id = delivery.id, "an event was delivered");
            return;
        }
        // A response may repeat the URL in an encoding that the redaction misses.
        let is_command = matches!(self.hook.config.target, HookTarget::Command(_));
        let output = (is_command && !attempt.output.is_empty()).then_some(attempt.output.as_str());
        tracing::warn!(
            hook = self.name(),
            id = delivery.id,
            error = attempt.summary,
            output,
            "a delivery failed"
        );
    }

    /// Writes each change of the progress to the log, after a delay that batches further ones.
    async fn record_progress(&self) {
        let mut changes = self.progress.subscribe();
        let mut recorded = Progress::of(&self.hook);
        while changes.wait_for(|progress| *progress != recorded).await.is_ok() {
            let attempted = async { drop(changes.wait_for(|now| now.has_attempts_since(&recorded)).await) };
            let _timed_out = timeout(EXCLUDED_RECORD_DELAY, attempted).await;
            sleep(RECORD_DELAY).await;
            let progress = changes.borrow().clone();
            if self.record(progress.clone(), None).await {
                recorded = progress;
            }
        }
    }

    /// Returns whether the entry was applied.
    async fn record(&self, mut progress: Progress, gave_up: Option<String>) -> bool {
        if let Some(known) = self.state().hooks.get(self.name()) {
            // An entry whose cursor is behind would be ignored, and with it a failure.
            progress.cursor = progress.cursor.max(known.cursor);
            progress.adopt_test(known.last_delivery);
            progress.keep_failed_test(&Progress::of(known));
        }
        let submitted = self.handles.proposer.submit(progress.into_command(&self.hook, gave_up)).await;
        if let Err(error) = &submitted {
            tracing::warn!(hook = self.name(), %error, "cannot record the progress of a hook");
        }
        submitted.is_ok()
    }

    fn current_progress(&self) -> Progress {
        let mut progress = self.progress.borrow().clone();
        progress.adopt_test(self.state().hooks.get(self.name()).and_then(|hook| hook.last_delivery));
        progress
    }

    fn state(&self) -> Arc<State> {
        self.handles.published.state.borrow().clone()
    }

    fn name(&self) -> &str {
        &self.hook.config.name
    }
}
