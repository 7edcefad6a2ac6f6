//! `cluster set voters=…`, `node promote`, `node demote` and `node unpin`.

use std::time::Duration;

use muster_core::state::voting::VoterCount;
use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use tokio::time::Instant;

use super::{Run, each_once, find_node};
use crate::cli::node::PinArgs;
use crate::failure::Failure;
use crate::wait::{self, Verdict};

/// How long a change must stay impossible before the wait ends. After an election or a change of the voters, the leader can
/// briefly count too few of them as reachable.
const IMPOSSIBLE_FOR: Duration = Duration::from_secs(3);

pub(super) fn parse_count(text: &str) -> Result<VoterCount, Failure> {
    VoterCount::parse(text).ok_or_else(|| {
        Failure::Usage(format!(
            "voters: '{text}' is not one of auto, 1, 3, 5 and 7; an even number survives no more failures than the odd \
             number below it"
        ))
    })
}

/// Asks before a cluster gives up its redundancy.
pub(super) fn confirm(run: &Run, status: &pb::ClusterStatus, count: VoterCount) -> Result<(), Failure> {
    if count != VoterCount::Fixed(1) || status.voters <= 1 {
        return Ok(());
    }
    run.confirm("With one voter, the loss of that host stops every exclusive service".to_owned())
}

pub(super) async fn set_count(run: &mut Run, count: VoterCount, detach: bool) -> Result<Outcome, Failure> {
    let request = pb::SetVotersRequest { count: count.to_string(), ..Default::default() };
    let mut reply = run.client.set_voters(request).await?;
    if !detach {
        report_voters(run, &mut reply).await?;
    }
    Ok(Outcome::new(reply, "voters", ""))
}

pub(super) async fn pin(run: &mut Run, args: PinArgs, pin: pb::VotePin) -> Result<(), Failure> {
    let status = run.status().await?;
    let names = each_once(&args.nodes);
    names.iter().try_for_each(|name| find_node(&status, name).map(drop))?;

    let mut replies = Vec::new();
    for name in &names {
        let request = pb::PinVoteRequest { node: name.clone(), pin: pin.into(), ..Default::default() };
        replies.push(run.client.pin_vote(request).await?);
    }

    if !args.detach
        && let Some(last) = replies.last_mut()
    {
        report_voters(run, last).await?;
    }
    run.print_outcomes(
        replies.into_iter().zip(&names).map(|(reply, name)| Outcome::new(reply, name, "")).collect(),
    )
}

/// Whether the responding node lost the leadership during the call, as a demoted leader does. It then cannot report that a change
/// is due.
fn has_lost_leadership(status: &pb::ClusterStatus) -> bool {
    !status.stale && status.answered_by != status.leader
}

/// `impossible_until` is the end of the wait if the change stays impossible for `patience`.
fn evaluate(
    status: &pb::ClusterStatus,
    now: Instant,
    patience: Duration,
    impossible_until: &mut Option<Instant>,
) -> Verdict {
    let Some(voting) = &status.voting else { return Verdict::Done };
    if status.pause.is_some() {
        return Verdict::Done;
    }

    if !voting.settled || has_lost_leadership(status) {
        *impossible_until = None;
    } else if voting.waiting.is_empty() || now >= *impossible_until.get_or_insert(now + patience) {
        return Verdict::Done;
    }

    let awaited = if voting.waiting.is_empty() { "the voters to change" } else { &voting.waiting };
    Verdict::Waiting(vec![awaited.to_owned()])
}

/// Waits until no further change is due, and adds the result to the reply. A change that lacks nodes, or waits for the end of a
/// pause, is carried out later and yields a warning.
async fn report_voters(run: &mut Run, reply: &mut pb::ActReply) -> Result<(), Failure> {
    // A short --timeout must not turn the warning into a failure.
    let patience = IMPOSSIBLE_FOR.min(run.client.deadline().saturating_duration_since(Instant::now()) / 4);
    let mut impossible_until = None;
    let status =
        wait::until(run, |status, now| evaluate(status, now, patience, &mut impossible_until)).await?;
    let mut voters: Vec<&str> =
        status.voting.iter().flat_map(|voting| &voting.voters).map(String::as_str).collect();
    voters.sort_unstable();
    reply.message += &format!("; the voters are {}", voters.join(", "));
    reply.warnings.extend(status.voting.map(|voting| voting.waiting).filter(|why| !why.is_empty()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_outlasts_a_brief_shortage_of_voters() {
        let (start, mut until) = (Instant::now(), None);
        let mut is_done = |second, settled, waiting: &str| {
            let voting = pb::VotingStatus { settled, waiting: waiting.to_owned(), ..Default::default() };
            let status = pb::ClusterStatus { voting: Some(voting), ..Default::default() };
            matches!(
                evaluate(&status, start + Duration::from_secs(second), IMPOSSIBLE_FOR, &mut until),
                Verdict::Done
            )
        };
        assert!(is_done(0, true, ""));
        assert!(!is_done(0, true, "too few voters"));
        assert!(!is_done(2, false, "in progress"));
        assert!(!is_done(4, true, "too few voters"));
        assert!(is_done(7, true, "too few voters"));
    }

    #[test]
    fn only_a_current_status_from_another_node_than_the_leader_is_inconclusive() {
        let status = |leader: &str, stale| pb::ClusterStatus {
            answered_by: "n1".to_owned(),
            leader: leader.to_owned(),
            stale,
            ..Default::default()
        };
        assert!(has_lost_leadership(&status("n2", false)) && has_lost_leadership(&status("", false)));
        assert!(!has_lost_leadership(&status("n1", false)) && !has_lost_leadership(&status("n2", true)));
    }
}
