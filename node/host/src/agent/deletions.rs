//! Deletes this host's part of the data of removed services, on an operator's request (`docs/internals/DATA.md`, D4).

use std::sync::Arc;
use std::time::Duration;

use muster_base::submit::Submit;
use muster_core::backoff::Backoff;
use muster_core::command::Command;
use muster_core::data::{DataCommand, DeletionOrder};
use muster_core::id::{NodeId, Revision, ServiceName};
use muster_core::state::State;
use tokio::sync::watch;

use crate::driver::one_shot::OneShot;
use crate::guard_link::GuardLink;

/// The time limit of one run of the program. The next one continues.
const DELETION_TIME: Duration = Duration::from_secs(3600);
/// The pauses after failed deletions.
const RETRIES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// Identifies a deletion: its service, and the revision of its request.
type Key = (ServiceName, Revision);

fn pending(state: &State, node: NodeId) -> Vec<Key> {
    let own = state.data.deletions.iter().filter(|(_, deletion)| deletion.nodes.contains(&node));
    own.map(|(key, _)| key.clone()).collect()
}

/// Runs until the agent stops.
pub(super) async fn run(
    node: NodeId,
    guard: &GuardLink,
    mut state: watch::Receiver<Arc<State>>,
    submit: &dyn Submit,
) {
    let mut pause = RETRIES.first;
    while state.wait_for(|state| !pending(state, node).is_empty()).await.is_ok() {
        let keys = pending(&state.borrow(), node);
        let mut has_failed = false;
        for key in keys {
            if let Err(error) = delete(node, &key, guard, &mut state, submit).await {
                tracing::warn!(service = %key.0, "cannot delete the data of a removed service: {error}");
                has_failed = true;
            }
        }

        if has_failed {
            tokio::time::sleep(pause).await;
        }
        pause = if has_failed { RETRIES.after(pause) } else { RETRIES.first };
    }
}

async fn delete(
    node: NodeId,
    key: &Key,
    guard: &GuardLink,
    state: &mut watch::Receiver<Arc<State>>,
    submit: &dyn Submit,
) -> Result<(), String> {
    let (service, request) = key;
    let deleted = |request| DataCommand::Deleted { node, service: service.clone(), request };

    // An old state could show a finished deletion, after which a new service has created data with the same names. No request
    // has the revision 0, so this command only shows that the state is recent.
    let recent = commit(deleted(Revision(0)), state, submit).await?;
    let Some(deletion) = recent.data.deletions.get(key).filter(|it| it.nodes.contains(&node)) else {
        return Ok(());
    };

    let order = recent.deletion_order(service, deletion, node);
    if let Some(run_dir) = guard.run_dir().filter(|_| order != DeletionOrder::default()) {
        let program = OneShot {
            guard,
            run_dir,
            subcommand: "delete-data",
            kind: "delete",
            subject: service.as_str(),
            among_mounts: None,
            limit: DELETION_TIME,
        };
        let answer = program.run::<Result<(), String>>(&order).await.map_err(|error| error.to_string())?;
        answer.map_err(|error| error.to_string())??;
    }
    commit(deleted(*request), state, submit).await.map(drop)
}

/// Commits a command, and returns a state that includes it.
async fn commit(
    command: DataCommand,
    state: &mut watch::Receiver<Arc<State>>,
    submit: &dyn Submit,
) -> Result<Arc<State>, String> {
    let reply = submit.submit(Command::Data(command)).await.map_err(|error| error.to_string())?;
    let applied = state.wait_for(|state| state.revision >= reply.revision).await;
    applied.map(|state| Arc::clone(&state)).map_err(|error| error.to_string())
}
