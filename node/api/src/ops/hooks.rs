//! Operations on hooks, and the leader's deliveries to them.
//!
//! ```text
//!   event history ──▶ worker ──▶ sender ──▶ webhook or command
//!         ▲             │          ▲
//!         └── cursor ◀──┘          └── hook test
//! ```

mod progress;
mod sender;
mod settings;
mod signature;
mod worker;

use std::sync::{Arc, LazyLock};

use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_base::submit::Submit;
use muster_base::{clock, raft_thread};
use muster_core::command::Command;
use muster_core::problem::kind;
use muster_core::refusal::Refusal;
use muster_core::scheduler::span;
use muster_core::state::State;
use muster_core::state::hook::{Hook, HookCommand, HookConfig, HookTarget};
use muster_core::time::Timestamp;
use muster_proto::v1;
use tokio::sync::{Mutex, Semaphore};

use self::progress::Progress;
use self::sender::{Attempt, Delivery, Sender};
use self::signature::SigningKeys;
pub use self::worker::deliver;
use super::backup::shortened;
use super::call_summary::Summarize;
use super::forward::CallKind;
use super::view::cluster_problem;
use super::{CallContext, OpResult, Operations, convert};
use crate::subprocess::Threads;

/// The maximum number of test deliveries in progress. Each one holds a connection or a process.
const MAX_TESTS: usize = 8;

static TESTS: Semaphore = Semaphore::const_new(MAX_TESTS);
/// Shared by all tests, so that repeated tests of a program on a dead mount block only one thread.
static TEST_THREADS: LazyLock<Arc<Mutex<Threads>>> = LazyLock::new(Arc::default);

impl Operations {
    /// Returns the hooks, without the parts that may be credentials.
    pub(crate) async fn list_hooks(
        &self,
        context: &CallContext,
        request: v1::ListHooksRequest,
    ) -> OpResult<v1::ListHooksReply> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, _| async move {
            Ok(v1::ListHooksReply { hooks: state.hooks.values().map(view).collect() })
        })
        .await
    }

    /// Adds or changes a hook.
    pub(crate) async fn put_hook(
        &self,
        context: &CallContext,
        request: v1::PutHookRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            let config = muster_wire::hook_config_from_proto(convert::required(request.config, "config")?)
                .map_err(|error| ApiError::Invalid(error.to_string()))?;
            let invalid = |why| Refusal::InvalidSetting { object: "hook", why };
            let config = settings::normalize(config).map_err(invalid)?;

            if let Some(secret) = config.secret() {
                SigningKeys::open(&state, &self.handles.keyring, secret).map_err(invalid)?;
            }
            let warnings = settings::warnings(&state, &config);
            let name = config.name.clone();
            let change = if state.hooks.contains_key(&name) { "changed" } else { "added" };
            let done = format!("hook {name} is {change}; check it with 'musterctl hook test {name}'");
            let same = format!("hook {name} is unchanged");
            let command = Command::Hook(HookCommand::Put(Arc::new(config)));
            Ok(v1::ActReply { warnings, ..self.act(context, request.request, command, done, same).await? })
        })
        .await
    }

    /// Removes a hook.
    pub(crate) async fn remove_hook(
        &self,
        context: &CallContext,
        request: v1::RemoveHookRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |_, request| async move {
            let done = format!("hook {} is removed", request.name);
            let command = Command::Hook(HookCommand::Remove(request.name));
            self.act(context, request.request, command, done.clone(), done).await
        })
        .await
    }

    /// Makes one attempt to deliver a test event. The result is recorded, and so begins or ends a failure of the hook.
    pub(crate) async fn test_hook(
        &self,
        context: &CallContext,
        request: v1::TestHookRequest,
    ) -> OpResult<v1::TestHookReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            let hook = state.hooks.get(&request.name).ok_or(Refusal::NoSuchHook(request.name.clone()))?;
            let busy = |_| Refusal::Limit { resource: "hook tests in progress", limit: MAX_TESTS };
            let _permit = TESTS.try_acquire().map_err(busy)?;
            let delivery = Delivery::test(&state, &request.name, self.handles.proposer.now(&state))?;
            let id = delivery.id.clone();
            let began = clock::monotonic();
            let mut sender = Sender::new(self.handles.clone(), hook.config.clone(), TEST_THREADS.clone());
            let attempt = raft_thread::offload(async move { sender.send(&delivery).await }).await;
            let duration_ms = u64::try_from((clock::monotonic() - began).as_millis()).unwrap_or(u64::MAX);
            self.record_test(hook, &attempt).await;
            let delivered = attempt.delivered;
            let node = self.handles.name.to_string();
            Ok(v1::TestHookReply { delivered, detail: attempt.with_output(), duration_ms, node, id })
        })
        .await
    }

    async fn record_test(&self, tested: &Hook, attempt: &Attempt) {
        let state = self.state();
        let current = state.hooks.get(&tested.config.name).filter(|hook| hook.config == tested.config);
        let Some(hook) = current else { return };
        let mut progress = Progress::of(hook);
        let now = self.handles.proposer.now(&state);
        if attempt.delivered {
            progress.last_delivery = Some(now);
            progress.failure = None;
        } else {
            progress.fail(shortened(attempt.summary.clone()), now);
        }
        if let Err(error) = self.handles.proposer.submit(progress.into_command(hook, None)).await {
            tracing::warn!(hook = hook.config.name, %error, "cannot record the test of a hook");
        }
    }
}

/// Returns the problems for `status` and `check`.
pub(super) fn problems(state: &State, now: Timestamp) -> Vec<v1::Problem> {
    let failing = state.hooks.iter().filter_map(|(name, hook)| Some((name, hook.failure.as_ref()?)));
    let problems = failing.map(|(name, failure)| {
        let message = format!(
            "hook {name} has been failing for {}: {}; correct the cause, then run 'musterctl hook test {name}'",
            span(now.since(failure.since)),
            failure.message
        );
        cluster_problem(kind::HOOK_FAILING, message)
    });
    problems.collect()
}

fn view(hook: &Hook) -> v1::HookView {
    let mut config = HookConfig::clone(&hook.config);
    match &mut config.target {
        HookTarget::Webhook { url, .. } => {
            *url =
                muster_outbound::parse_url(url).map(|url| muster_outbound::origin(&url)).unwrap_or_default();
        }
        HookTarget::Command(words) => words.truncate(1),
    }
    v1::HookView {
        config: Some(muster_wire::hook_config_to_proto(&config)),
        cursor: format!("{}.{}", hook.cursor.0, hook.cursor.1),
        last_delivery_ms: hook.last_delivery.map_or(0, |time| time.0),
        failing_since_ms: hook.failure.as_ref().map_or(0, |failure| failure.since.0),
        failure: hook.failure.as_ref().map(|failure| failure.message.clone()).unwrap_or_default(),
    }
}

impl Summarize for v1::PutHookRequest {
    /// The target is left out, because it may contain a credential.
    fn summary(&self) -> Option<CallSummary> {
        let name = self.config.as_ref().map(|config| config.name.clone());
        Some(CallSummary::new("hook add", name.unwrap_or_default()))
    }
}

impl Summarize for v1::RemoveHookRequest {
    fn summary(&self) -> Option<CallSummary> {
        Some(CallSummary::new("hook remove", self.name.clone()))
    }
}

impl Summarize for v1::TestHookRequest {
    fn summary(&self) -> Option<CallSummary> {
        Some(CallSummary::new("hook test", self.name.clone()))
    }
}
