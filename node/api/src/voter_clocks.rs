//! Reads the wall clocks of the voters, whose majority decides when a tick is due (LEASES.md R24).

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use muster_base::clock;
use muster_core::clock_skew::SKEW_TOLERANCE;
use muster_core::id::NodeId;
use muster_core::scheduler::span;
use muster_core::time::Timestamp;
use muster_cron::VoterClocks;
use muster_proto::v1;
use tokio::time::{Instant, timeout};

use crate::handles::Handles;

/// The longest wait for one voter.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The remaining voters are not awaited once they could advance the result by no more than this.
const PRECISION: Duration = Duration::from_millis(250);

/// Returns the current majority time, or `None` if no majority of the voters responds.
pub async fn read(handles: &Handles) -> Option<VoterClocks> {
    let membership = handles.published.state.borrow().membership.clone();
    let mut calls: FuturesUnordered<_> =
        membership.voters().into_iter().map(|voter| ask(handles, voter)).collect();
    let mut answers = Vec::new();
    let mut result = None;
    while let Some(answer) = calls.next().await {
        answers.extend(answer);
        let now = clock::monotonic();
        // A voter read its clock before the response arrived, so this never overestimates it.
        let clocks: BTreeMap<_, _> =
            answers.iter().map(|(voter, time, arrived)| (*voter, time.plus(now - *arrived))).collect();
        result = VoterClocks::of(&membership, &clocks);
        if result.is_some_and(|clocks| clocks.uncertainty() <= PRECISION) {
            break;
        }
    }
    result
}

/// Returns the majority time if the voters that do not respond cannot change it by much.
///
/// # Errors
/// The cause and the remedy.
pub async fn agreed_time(handles: &Handles) -> Result<Timestamp, String> {
    match read(handles).await {
        Some(clocks) if clocks.uncertainty() <= SKEW_TOLERANCE => Ok(clocks.passed),
        Some(clocks) => Err(format!(
            "the clocks of the reachable voters differ by {}; correct them, or start the voters that are down",
            span(clocks.uncertainty())
        )),
        None => Err(
            "the clocks of a majority of the voters cannot be read; check the voters with 'musterctl status'"
                .to_owned(),
        ),
    }
}

async fn ask(handles: &Handles, voter: NodeId) -> Option<(NodeId, Timestamp, Instant)> {
    let time = if voter == handles.me {
        clock::wall_now()
    } else {
        let mut client = handles.peers.cluster(voter).ok()?;
        let answer = timeout(ANSWER_TIMEOUT, client.get_raft(v1::GetRaftRequest { stale: true })).await;
        Timestamp(answer.ok()?.ok()?.into_inner().clock_ms)
    };
    Some((voter, time, clock::monotonic()))
}
