//! The problems and warnings about logical replication slots.

use muster_core::id::{NodeId, ServiceName};
use muster_core::problem::kind;
use muster_core::problem::replication::Assessment;
use muster_core::promotion::slots::SYNC_TIME;
use muster_core::promotion::{MemberId, ReplicaSet};
use muster_core::state::State;
use muster_proto::v1;

const LOCAL_CAUSE: &str = "only slots with the failover option survive, on PostgreSQL 17 and later";
const MISSING_CAUSE: &str = "a slot is synchronized once its consumer has confirmed a newer position";

/// Names some slots; `None` if there are none.
fn listed<'a>(names: impl Iterator<Item = &'a str>) -> Option<String> {
    let names: Vec<_> = names.collect();
    let noun = if names.len() == 1 { "slot" } else { "slots" };
    (!names.is_empty()).then(|| format!("the logical replication {noun} {}", names.join(", ")))
}

pub(super) fn problems(name: &ServiceName, assessment: &Assessment<'_>) -> Vec<v1::Problem> {
    let set = assessment.set;
    let context = &assessment.context;
    let problem = |kind: &str, message| v1::Problem {
        kind: kind.to_owned(),
        service: name.to_string(),
        advisory: kind == kind::SLOT_UNPROTECTED,
        message,
        ..v1::Problem::default()
    };
    let lost = listed(set.slots.lost.keys().map(String::as_str)).map(|slots| {
        let remedy = "create each again, and give its consumer a new snapshot of the data";
        problem(kind::SLOT_LOST, format!("service {name} lost {slots} when its primary changed; {remedy}"))
    });

    // A standby that reconnects for a moment must not hide the problem.
    let is_standby = |id: &MemberId| !set.is_primary(*id) && set.live_report(context, *id).is_some();
    let standbys: Vec<_> = set.active_quorum().members.iter().copied().filter(is_standby).collect();
    let local = if standbys.is_empty() { None } else { listed(set.local_slots()) };
    let local = local
        .map(|slots| format!("service {name} would lose {slots} in a failover or switchover: {LOCAL_CAUSE}"));
    let missing = standbys.iter().filter_map(|id| {
        let slots = listed(set.missing_slots(*id))?;
        let standby = context.name(*id);
        Some(format!("service {name} would lose {slots} if {standby} were promoted: {MISSING_CAUSE}"))
    });

    let unprotected: Vec<_> = local.into_iter().chain(missing).collect();
    let unprotected =
        (!unprotected.is_empty()).then(|| problem(kind::SLOT_UNPROTECTED, unprotected.join("; ")));
    lost.into_iter().chain(unprotected).collect()
}

/// The warnings about a switchover to the instance on a node, by default to the best standby.
pub(in crate::ops) fn switchover_warnings(
    state: &State,
    name: &ServiceName,
    to: Option<NodeId>,
) -> Vec<String> {
    let Some((set, context)) = state.replica_set(name, state.now) else { return Vec::new() };
    let requested = to.and_then(|node| set.member_on(node));
    let target = ReplicaSet::clone(set).request_switchover(&context, requested).ok().flatten();
    let warnings = |target: MemberId| {
        let local = listed(set.local_slots())
            .map(|slots| format!("a switchover of service {name} loses {slots}: {LOCAL_CAUSE}"));
        let missing = listed(set.missing_slots(target)).map(|slots| {
            format!(
                "{} lacks {slots}: {MISSING_CAUSE}. The switchover of service {name} waits up to {} s for that, and \
                 otherwise loses the slot",
                context.name(target),
                SYNC_TIME.as_secs()
            )
        });
        local.into_iter().chain(missing).collect()
    };
    target.map(warnings).unwrap_or_default()
}
