//! Operations of a disaster recovery: its progress, its end, and the notices for old hosts (LEASES.md R19).

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_auth::notice;
use muster_base::clock;
use muster_cluster::lease_voter::presence;
use muster_core::command::Command;
use muster_core::id::NodeName;
use muster_core::problem::kind;
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::restore::{OldHostStatus, Restore, RestoreCommand};
use muster_core::time::Timestamp;
use muster_proto::v1;
use tokio::time::Instant;

use super::call_summary::Summarize;
use super::forward::CallKind;
use super::tokens::join_addresses;
use super::view::cluster_problem;
use super::{CallContext, OpResult, Operations, convert};

/// The maximum number of hosts that a message names.
const HOSTS_NAMED: usize = 10;

impl Summarize for v1::FinishRestoreRequest {
    fn summary(&self) -> Option<CallSummary> {
        let hosts: Vec<&str> = self.confirm_off.iter().take(HOSTS_NAMED).map(String::as_str).collect();
        Some(CallSummary::new("recover finish", hosts.join(" ")))
    }
}

impl Operations {
    /// Returns the progress of a disaster recovery.
    pub(crate) async fn get_restore(
        &self,
        context: &CallContext,
        request: v1::GetRestoreRequest,
    ) -> OpResult<v1::RestoreView> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, request| async move {
            let Some(restore) = &state.restore else { return Ok(v1::RestoreView::default()) };
            // Only the leader's wait counts.
            let wait =
                if request.stale { None } else { self.restore_wait.remaining(restore, clock::monotonic()) };
            Ok(view(&state, restore, wait))
        })
        .await
    }

    /// Confirms hosts as off, and ends the hold of a disaster recovery.
    pub(crate) async fn finish_restore(
        &self,
        context: &CallContext,
        request: v1::FinishRestoreRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |_, request| {
            self.finish_on_leader(context, request)
        })
        .await
    }

    async fn finish_on_leader(
        &self,
        context: &CallContext,
        request: v1::FinishRestoreRequest,
    ) -> Result<v1::ActReply, ApiError> {
        let names: Vec<NodeName> =
            request.confirm_off.iter().map(|name| convert::node_name(name)).collect::<Result<_, _>>()?;
        let mut state = self.state();
        let is_new = super::retry::recorded(&state, request.request)?.is_none();
        if is_new {
            check_hosts_are_off(&state, &names).await?;
        }
        if is_new && !names.is_empty() {
            // The command is idempotent, and the caller's request ID is needed for the next one.
            let confirm = Command::Restore(RestoreCommand::ConfirmOff(names));
            let reply = self.submit(context, convert::own_request()?, confirm).await?;
            state = self.state_at(context, reply.revision).await?;
        }
        let restore = state.restore.as_deref();
        let wait = restore.and_then(|restore| self.restore_wait.remaining(restore, clock::monotonic()));
        if let Some((restore, remaining)) = restore.zip(wait).filter(|(_, remaining)| !remaining.is_zero()) {
            return Err(Refusal::Restore(format!(
                "these hosts may still hold a lease of the old cluster: {}; run 'muster recover --follow' on them, power \
                 them off and name them with --confirm-off, or run this command again in {} minutes. The wait starts \
                 when the current leader is first asked",
                unknown_hosts(restore),
                remaining.as_secs().div_ceil(60)
            ))
            .into());
        }
        let finish = Command::Restore(RestoreCommand::Finish { waited: wait.is_some() });
        let done = "the recovery is finished";
        let nothing = "the recovery was already finished";
        let mut reply = self.act(context, request.request, finish, done, nothing).await?;
        reply.warnings.extend(restore.filter(|restore| !restore.is_copy).and_then(caveat));
        Ok(reply)
    }

    /// Accepts a notice that supersedes this node's cluster, and returns this cluster's own notices.
    pub(crate) fn exchange_notices(&self, request: &v1::ExchangeNoticesRequest) -> v1::ExchangeNoticesReply {
        let own = self.handles.lease_voter.identity();
        let credentials = self.handles.live.as_ref().map(muster_tls::ReloadableCredentials::credentials);
        if let Some(notice) =
            credentials.and_then(|it| notice::verify(&request.notices, it.trust(), own.incarnation))
        {
            self.handles.superseded.send_replace(Some(notice));
        }
        let notices = self.state().restore.as_ref().map(|restore| restore.notice.to_vec());
        v1::ExchangeNoticesReply {
            notices: notices.unwrap_or_default().into(),
            cluster_id: own.cluster.0.to_be_bytes().to_vec().into(),
            incarnation: own.incarnation.0,
        }
    }
}

/// Refuses if a voter of the old cluster responds on a host in `names` or, during the hold, on one that was confirmed earlier.
async fn check_hosts_are_off(state: &State, names: &[NodeName]) -> Result<(), Refusal> {
    let Some(restore) = &state.restore else { return Ok(()) };
    let Some(cluster) = &state.cluster else { return Ok(()) };

    let hosts = restore
        .hosts
        .iter()
        .filter(|(name, host)| match host.status {
            OldHostStatus::Unknown => names.contains(name),
            OldHostStatus::ConfirmedOff => state.is_held(),
            OldHostStatus::Followed => false,
        })
        .map(|(name, host)| (name, &host.addresses))
        .collect();
    // A member of this cluster may have taken over an old host's address.
    let running = presence::running(cluster.id, Some(cluster.incarnation), hosts, &restore.old_voters).await;
    if running.is_empty() {
        return Ok(());
    }

    let named: Vec<&str> = running.iter().take(HOSTS_NAMED).map(NodeName::as_str).collect();
    Err(Refusal::Restore(format!(
        "these hosts are not off: {}. Their voter processes respond, so they may still run services of the old cluster; on \
         each, run 'muster recover --follow' or 'systemctl stop muster muster-guard', or power it off",
        named.join(", ")
    )))
}

fn old_majority(restore: &Restore) -> v1::OldMajority {
    if restore.blocks_old_majority(|status| status == OldHostStatus::Followed) {
        v1::OldMajority::BlockedByFollowers
    } else if restore.old_majority_is_gone() {
        v1::OldMajority::BlockedByConfirmation
    } else {
        v1::OldMajority::Possible
    }
}

/// Returns the warning for a recovery whose safety depends on the administrator.
fn caveat(restore: &Restore) -> Option<String> {
    (old_majority(restore) != v1::OldMajority::BlockedByFollowers).then(|| {
        "the hosts that were confirmed off can form a majority of the old voters. If they start where this cluster cannot \
         reach them, they run exclusive services a second time. They may also know hosts and voter changes that are newer \
         than the source. Keep them off until they run 'muster recover --follow'"
            .to_owned()
    })
}

fn view(state: &State, restore: &Restore, wait: Option<Duration>) -> v1::RestoreView {
    let hosts = restore.hosts.iter().map(|(name, host)| v1::RestoreHost {
        name: name.to_string(),
        addresses: host.addresses.clone(),
        status: host.status.as_str().to_owned(),
        was_voter: restore.old_voters.iter().any(|voters| voters.contains(name)),
    });
    v1::RestoreView {
        base: restore.base.0,
        since_ms: restore.since.0,
        source: restore.source.clone(),
        source_revision: restore.source_revision.0,
        source_time_ms: restore.source_time.0,
        is_copy: restore.is_copy,
        finished_ms: restore.finished.map_or(0, |at| at.0),
        hosts: hosts.collect(),
        old_majority: old_majority(restore).into(),
        wait_remaining_ms: wait.map(|wait| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)),
        addresses: join_addresses(state),
    }
}

fn unknown_hosts(restore: &Restore) -> String {
    let named: Vec<&str> = restore.unknown_hosts().take(HOSTS_NAMED).map(NodeName::as_str).collect();
    match restore.unknown_hosts().count() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// Returns the problems for `status` and `check`.
pub(super) fn problems(state: &State, _now: Timestamp) -> Vec<v1::Problem> {
    let Some(restore) = &state.restore else { return Vec::new() };
    if !state.is_held() {
        return Vec::new();
    }

    let next = match unknown_hosts(restore).as_str() {
        "" => "run 'musterctl recover finish'".to_owned(),
        hosts => format!("it waits for {hosts}; see 'musterctl recover status'"),
    };
    let message = format!("a disaster recovery is not finished, so no instance is placed or stopped: {next}");
    vec![cluster_problem(kind::RESTORE_PENDING, message)]
}

/// Measures the wait for unknown hosts on this agent's monotonic clock. It holds the start of the wait, and the number of
/// old voter sets that were known then.
#[derive(Debug, Default)]
pub(super) struct LeaseWait(Mutex<Option<(Instant, usize)>>);

impl LeaseWait {
    /// Returns the time until the leases of all unknown hosts have expired, and starts the wait if necessary. Returns `None`
    /// if there is nothing to wait for, or if an old majority could still renew leases.
    fn remaining(&self, restore: &Restore, now: Instant) -> Option<Duration> {
        let is_needed = restore.finished.is_none() && restore.unknown_hosts().next().is_some();
        if !is_needed || !restore.old_majority_is_gone() {
            return None;
        }
        let mut wait = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Voters that a follower has reported since the start may have renewed leases in the meantime.
        let sets = restore.old_voters.len();
        let since = wait.filter(|(_, known)| *known == sets).map_or(now, |(since, _)| since);
        *wait = Some((since, sets));
        Some(restore.lease_wait().saturating_sub(now.saturating_duration_since(since)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use muster_core::id::Revision;
    use muster_core::state::restore::OldHost;

    use super::*;

    #[test]
    fn the_wait_starts_when_no_old_majority_exists_and_again_for_new_voter_sets() {
        let name = |name: &str| NodeName::new(name).unwrap();
        let host = |status| OldHost { addresses: Vec::new(), status };
        let mut restore = Restore {
            base: Revision(9),
            since: Timestamp(1),
            source: String::new(),
            source_revision: Revision(1),
            source_time: Timestamp(1),
            is_copy: false,
            hosts: [(name("n1"), host(OldHostStatus::Followed)), (name("n3"), host(OldHostStatus::Unknown))]
                .into(),
            old_voters: vec![["n1", "n2", "n3"].map(name).into()],
            longest_lease_ms: 0,
            notice: [].into(),
            finished: None,
        };
        let (wait, start, full) = (LeaseWait::default(), clock::monotonic(), restore.lease_wait());
        assert_eq!(wait.remaining(&restore, start), None, "n2 and n3 are a majority");
        restore.hosts.insert(name("n2"), host(OldHostStatus::ConfirmedOff));
        assert_eq!(wait.remaining(&restore, start + full), Some(full));
        assert_eq!(wait.remaining(&restore, start + 2 * full), Some(Duration::ZERO));
        restore.old_voters.push(BTreeSet::from([name("n2")]));
        assert_eq!(wait.remaining(&restore, start + 2 * full), Some(full));
    }
}
