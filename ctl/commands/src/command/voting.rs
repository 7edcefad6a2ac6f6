//! `cluster set voters=…`, `node promote`, `node demote` and `node unpin`.

use muster_core::state::voting::VoterCount;
use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;

use super::{Run, each_once, find_node};
use crate::cli::node::PinArgs;
use crate::failure::Failure;
use crate::wait::{self, Verdict};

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
    let (status, names) = (run.status().await?, each_once(&args.nodes));
    names.iter().try_for_each(|name| find_node(&status, name).map(drop))?;
    let mut replies = Vec::new();
    for name in &names {
        let request = pb::PinVoteRequest { node: name.clone(), pin: pin.into(), ..Default::default() };
        replies.push(run.client.pin_vote(request).await?);
    }
    if let Some(last) = replies.last_mut().filter(|_| !args.detach) {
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

/// Waits until no further change is due, and adds the result to the reply. A change that lacks nodes, or waits for the end of a
/// pause, is carried out later and yields a warning.
async fn report_voters(run: &mut Run, reply: &mut pb::ActReply) -> Result<(), Failure> {
    let status = wait::until(run, |status, _| match &status.voting {
        Some(voting) if (!voting.settled || has_lost_leadership(status)) && status.pause.is_none() => {
            let awaited = if voting.waiting.is_empty() { "the voters to change" } else { &voting.waiting };
            Verdict::Waiting(vec![awaited.to_owned()])
        }
        Some(_) | None => Verdict::Done,
    })
    .await?;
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
