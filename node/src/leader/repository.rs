//! The leader's work for the backup repository: it saves the state (B5), deletes expired lineages (B11), and starts the runs
//! that are due. Each has its own loop, so that a store that hangs delays nothing else.

use std::sync::Arc;
use std::time::Duration;

use muster_api::backup::{create, shortened};
use muster_api::handles::Handles;
use muster_backup::Recipients;
use muster_base::submit::Submit;
use muster_cluster::secrets::repository::keys;
use muster_core::backoff::Backoff;
use muster_core::command::{Command, Role};
use muster_core::id::SecretName;
use muster_core::repository::{Lineage, Repository, RepositoryCommand, STATE_INTERVAL};
use muster_core::state::State;
use muster_host::agent::backup_store::{Request, StateFile};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::leadership::while_leading;

/// The interval between checks.
const POLL: Duration = Duration::from_secs(1);
/// The pause after a backup of the state, so that a series of changes shares one.
const SAVE_PAUSE: Duration = Duration::from_secs(5);
/// The pauses after failures. The longest one keeps the minute of B5 when a store returns.
const RETRY_PAUSES: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(45));

/// Runs until `stop`.
pub(crate) async fn run(handles: Handles, stop: CancellationToken) {
    let lead = || async {
        tokio::join!(advance(&handles), save_states(&handles), delete_lineages(&handles));
    };
    stop.run_until_cancelled(while_leading(&handles, lead)).await;
}

async fn poll(handles: &Handles) -> Arc<State> {
    sleep(POLL).await;
    handles.published.state.borrow().clone()
}

/// The repository, if this node may write to it. A witness is about to transfer its leadership.
fn writable<'a>(handles: &Handles, state: &'a State) -> Option<&'a Repository> {
    let repository = state.data_backups.enabled()?;
    let me = state.nodes.get(&handles.me)?;
    if state.is_held() || me.role == Role::Witness {
        return None;
    }
    Some(repository)
}

async fn advance(handles: &Handles) {
    loop {
        let state = poll(handles).await;
        if state.has_due_backup_runs(handles.proposer.now(&state)) {
            submit(handles, RepositoryCommand::Advance).await;
        }
    }
}

async fn save_states(handles: &Handles) {
    // Only the count shows a removal. A new leader does not know its predecessor's, so it saves once, after the failover.
    let mut saved_count = None;
    let mut pause = Duration::ZERO;
    sleep(SAVE_PAUSE).await;

    loop {
        let state = poll(handles).await;
        let Some(repository) = writable(handles, &state) else { continue };

        let (changed, count) = state.backup_inputs();
        let now = handles.proposer.now(&state);
        let is_current = repository.state_saved.is_some_and(|(revision, time)| {
            changed <= revision && saved_count == Some(count) && now.since(time) < STATE_INTERVAL
        });
        // A backup clears a failure that no deletion will clear.
        let must_clear_failure =
            || repository.failure.is_some() && state.expired_lineages(now).next().is_none();
        if is_current && !must_clear_failure() {
            continue;
        }

        let Some(result) = while_unchanged(handles, &state, save(handles, &state, repository)).await else {
            continue;
        };
        saved_count = result.is_ok().then_some(count);
        pause = record(handles, "save the cluster's state", result, pause).await;
        while_unchanged(handles, &state, sleep(pause.max(SAVE_PAUSE))).await;
    }
}

async fn save(
    handles: &Handles,
    state: &State,
    repository: &Repository,
) -> Result<RepositoryCommand, String> {
    let cluster = state.cluster.as_ref().ok_or("there is no cluster yet")?;
    let keys = keys(state, &handles.keyring, &SecretName::repository())?;
    let recipients =
        Recipients::parse(std::slice::from_ref(&repository.recipient)).map_err(|error| error.to_string())?;
    let created = create(handles, state, recipients).await.map_err(|error| error.to_string())?;

    let request = Request::SaveState {
        access: keys.state_access(&repository.location, &cluster.id.to_string()),
        incarnation: cluster.incarnation.0,
        revision: state.revision.0,
        time: created.saved.time,
        file: StateFile(created.file),
    };
    handles.agent.use_store(&request).await?;
    Ok(RepositoryCommand::StateSaved(state.revision))
}

async fn delete_lineages(handles: &Handles) {
    let mut pause = Duration::ZERO;
    loop {
        let state = poll(handles).await;
        let Some(repository) = writable(handles, &state) else { continue };
        let Some(lineage) = state.expired_lineages(handles.proposer.now(&state)).next() else { continue };

        let deletion = delete(handles, &state, repository, lineage);
        let Some(result) = while_unchanged(handles, &state, deletion).await else { continue };

        let action = format!("delete the expired backups in {}", lineage.path);
        pause = record(handles, &action, result, pause).await;
        sleep(pause).await;
    }
}

async fn delete(
    handles: &Handles,
    state: &State,
    repository: &Repository,
    lineage: &Lineage,
) -> Result<RepositoryCommand, String> {
    let keys = keys(state, &handles.keyring, &SecretName::repository())?;
    let access = keys.lineage_access(&repository.location, &lineage.path);
    handles.agent.use_store(&Request::DeleteLineage { access }).await?;
    Ok(RepositoryCommand::Deleted { service: lineage.spec.name.clone(), created: lineage.created })
}

/// Abandons `work` when the repository or its keys change, because the result would be taken for that of the new ones.
async fn while_unchanged<T>(handles: &Handles, state: &State, work: impl Future<Output = T>) -> Option<T> {
    let settings = |state: &State| {
        let enabled_since = state.data_backups.enabled()?.since;
        let keys_revision = state.secrets.get(&SecretName::repository())?.revision;
        Some((enabled_since, keys_revision))
    };
    let before = settings(state);

    let mut states = handles.published.structural_changes.clone();
    let changed =
        async { drop(states.wait_for(|now| now.revision > state.revision && settings(now) != before).await) };
    tokio::select! {
        biased;
        () = changed => None,
        result = work => Some(result),
    }
}

/// Records the result of an action, and returns the pause before the next one.
async fn record(
    handles: &Handles,
    action: &str,
    result: Result<RepositoryCommand, String>,
    pause: Duration,
) -> Duration {
    let next = if result.is_ok() { Duration::ZERO } else { RETRY_PAUSES.after(pause) };

    let command = result.unwrap_or_else(|cause| {
        tracing::warn!("cannot {action}: {cause}");
        RepositoryCommand::Failed(shortened(format!("{} cannot {action}: {cause}", handles.name)))
    });
    submit(handles, command).await;
    next
}

async fn submit(handles: &Handles, command: RepositoryCommand) {
    if let Err(error) = handles.proposer.submit(Command::Repository(Box::new(command))).await {
        tracing::warn!(%error, "cannot record the progress of backups");
    }
}
