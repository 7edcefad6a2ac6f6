//! The writes that a read-only standby lacks: its lag, the comparison with the `rpo`, and the loss of its promotion.

use std::collections::BTreeMap;

use muster_core::calendar::UtcTime;
use muster_core::problem::kind;
use muster_core::problem::replication::Assessment;
use muster_core::promotion::{Activity, Data, MemberId, Phase, ReplicaSet};
use muster_core::spec::ServiceSpec;
use muster_core::spec::duration::Time;
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_proto::v1;

/// The current lags, by member; `None` without a primary whose report is current.
fn lags<'a>(assessment: &Assessment<'a>) -> Option<&'a BTreeMap<MemberId, u64>> {
    let primary = assessment.open_primary().filter(|primary| !assessment.is_stale(*primary))?;
    Some(&assessment.report(primary)?.time_lags)
}

/// The lag of a read-only standby in seconds, if it is known.
pub(super) fn lag_seconds(assessment: &Assessment<'_>, id: MemberId) -> Option<u64> {
    let member = assessment.set.members.get(&id)?;
    // The primary remembers the position of a standby that has since lost its data.
    let has_copy = member.read_only.is_some() && member.report.data == Data::Present;
    if !has_copy {
        return None;
    }
    lags(assessment)?.get(&id).copied()
}

/// One problem for each standby that misses the `rpo`.
pub(super) fn problems(state: &State, spec: &ServiceSpec, assessment: &Assessment<'_>) -> Vec<v1::Problem> {
    let set = assessment.set;
    let context = &assessment.context;
    let name = &spec.name;
    let Some(rpo) = spec.rpo else { return Vec::new() };
    let Some(primary) = set.primary() else { return Vec::new() };
    if lags(assessment).is_none() {
        return Vec::new();
    }

    let standbys =
        set.members.iter().filter(|(_, member)| member.read_only.is_some_and(|delay| delay.is_zero()));
    let found = standbys.filter_map(|(id, member)| {
        // After a change of the primary, a standby has that long to catch up.
        let unknown_since = member.down_since.unwrap_or(primary.since).min(primary.since);
        let fault = match lag_seconds(assessment, *id) {
            Some(lag) if lag > rpo.as_secs() => format!("lacks the writes of the last {lag} s"),
            None if context.now.since(unknown_since) > rpo => {
                "has an unknown lag, because it has not caught up with this primary".to_owned()
            }
            Some(_) | None => return None,
        };
        let node = state.name_of(member.node?);
        Some(v1::Problem {
            kind: kind::RPO_MISSED.to_owned(),
            service: name.to_string(),
            message: format!(
                "service {name} misses its rpo of {}: the read-only standby on {node} {fault}",
                Time(rpo)
            ),
            node,
            ..v1::Problem::default()
        })
    });
    found.collect()
}

/// Describes the writes that the promotion of a read-only standby would lose; `None` for any other member, or before its response.
pub(in crate::ops) fn promotion_loss(set: &ReplicaSet, id: MemberId, now: Timestamp) -> Option<String> {
    let Phase::Electing(election) = &set.phase else { return None };
    let report = &set.members.get(&id)?.report;
    let has_responded = report.activity == Activity::Detached && report.timeline == set.timeline;
    if !has_responded || !set.is_read_only(id) || set.is_delayed(id) {
        return None;
    }

    let Some(commit) = report.last_commit else {
        return Some(
            "an unknown period of writes is lost: the standby has replayed no transaction since it started"
                .to_owned(),
        );
    };

    let until = |end: Timestamp| end.since(commit).as_millis().div_ceil(1000);
    let last = format!("the standby's last transaction committed at {}", UtcTime(commit.0));
    // An election begins after the primary has ended (P3), except that of a restored set.
    Some(if set.is_restored() {
        format!(
            "an unknown period of writes is lost, at most {} s so far: {last}, and the old primary may still accept writes",
            until(now)
        )
    } else {
        format!(
            "at most {} s of writes are lost: {last}, and the primary had stopped by {}",
            until(election.since),
            UtcTime(election.since.0)
        )
    })
}
