//! Runs a duty of the leader once for each term in which this node leads.

use std::time::Duration;

use muster_api::handles::Handles;
use muster_cluster::raft::{LeadershipWatch, Role};
use tokio::time::sleep;

/// The pause after a read barrier has failed.
const BARRIER_PAUSE: Duration = Duration::from_millis(500);

/// Starts `duty` whenever this node has become the leader and has applied its predecessor's entries, and drops it when the term
/// ends. Returns when Raft stops or `duty` returns.
pub(crate) async fn while_leading<Duty: Future<Output = ()>>(handles: &Handles, duty: impl Fn() -> Duty) {
    let mut leadership = handles.raft.leadership();
    loop {
        let now = leadership.now();
        if now.role == Role::Leader {
            let lead = async {
                while handles.raft.read_barrier().await.is_err() {
                    sleep(BARRIER_PAUSE).await;
                }
                duty().await;
            };
            tokio::select! {
                () = lead => return,
                is_running = end_of_term(&mut leadership, now.term) => if !is_running { return },
            }
        } else if leadership.changed().await.is_none() {
            return;
        }
    }
}

/// Waits until this node no longer leads in `term`. Returns whether Raft is still running.
async fn end_of_term(leadership: &mut LeadershipWatch, term: u64) -> bool {
    while let Some(now) = leadership.changed().await {
        if now.role != Role::Leader || now.term != term {
            return true;
        }
    }
    false
}
