//! Operations that read the status of the cluster, its services and Raft.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_core::check;
use muster_core::id::NodeId;
use muster_core::refusal::Refusal;
use muster_core::scheduler;
use muster_core::state::State;
use muster_core::state::secret::SecretKey;
use muster_guard::protocol::{LeasePhase, LeaseStatus};
use muster_proto::v1;

use super::forward::CallKind;
use super::view::{LiveStatus, Page, View, raft_view};
use super::{CallContext, OpResult, Operations, convert};
use muster_auth::api_error::ApiError;
use muster_base::blocking;
use muster_base::clock;
use muster_cluster::raft::{RaftStatus, Role};

/// How long a status waits for the guard.
const GUARD_PATIENCE: Duration = Duration::from_millis(250);

impl Operations {
    /// Returns a page of the cluster status, or the part of the status that a scoped token may read.
    pub(crate) async fn get_status(
        &self,
        context: &CallContext,
        request: v1::GetStatusRequest,
    ) -> OpResult<v1::ClusterStatus> {
        match context.principal.scope() {
            Some(scope) => Box::pin(self.scoped_status(context, scope, request.stale)).await,
            None => self.status_page(context, request).await,
        }
    }

    pub(super) async fn status_page(
        &self,
        context: &CallContext,
        request: v1::GetStatusRequest,
    ) -> OpResult<v1::ClusterStatus> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, request| async move {
            Ok(self.status(state, &request).await)
        })
        .await
    }

    /// Returns a page of services with their specs.
    pub(crate) async fn list_services(
        &self,
        context: &CallContext,
        request: v1::ListServicesRequest,
    ) -> OpResult<v1::ListServicesReply> {
        let kind = CallKind::Read { stale: request.stale };
        let mut reply = self
            .on_leader(context, kind, request, |state, request| self.services_page(state, request))
            .await?;

        // A scoped token must not learn the names of users.
        if context.principal.scope().is_some() {
            for service in &mut reply.services {
                let kept = service.kept.iter_mut().flat_map(|version| &mut version.applied);
                kept.chain(&mut service.applied).for_each(|applied| applied.author.clear());
            }
        }
        Ok(reply)
    }

    /// Returns the status of Raft.
    pub(crate) async fn get_raft(
        &self,
        context: &CallContext,
        request: v1::GetRaftRequest,
    ) -> OpResult<v1::RaftView> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, _| async move { Ok(self.raft_view(&state)) }).await
    }

    pub(super) async fn status(
        &self,
        state: Arc<State>,
        request: &v1::GetStatusRequest,
    ) -> v1::ClusterStatus {
        let state = state.reported();
        let mut live_status = self.live_status(&state, request.stale).await;
        let page = Page::of(request.paged, &request.after);
        let contact = self.handles.raft.since_leader_contact();
        let leader_contact_ms = contact.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        let supplied = self.handles.supplied.clone();
        let keyring = self.handles.keyring.clone();
        let is_overview = request.overview && request.after.is_empty();
        let measured_state = Arc::clone(&state);
        let look = move || {
            live_status.supplied = supplied.of(&state, &keyring);
            live_status.warnings.extend(broken_invariants(&state));
            live_status.warnings.extend(misplaced(&state));
            let view = View::new(&state, &live_status);
            let mut status = v1::ClusterStatus { leader_contact_ms, ..view.cluster(&page) };
            if is_overview {
                view.add_sites(&mut status);
            }
            status
        };
        // This fails only while the agent is stopping.
        let mut status = blocking::run(look).await.unwrap_or_default();

        if is_overview {
            self.handles.add_measurements(&measured_state, &mut status).await;
        }
        status
    }

    async fn services_page(
        &self,
        state: Arc<State>,
        request: v1::ListServicesRequest,
    ) -> Result<v1::ListServicesReply, ApiError> {
        if !request.data_of_project.is_empty() {
            let known = super::data::known_services(&state, &request.data_of_project);
            let records_data = !state.is_upgrading();
            return Ok(v1::ListServicesReply {
                known,
                records_data,
                revision: state.revision.0,
                ..Default::default()
            });
        }

        let state = state.reported();
        let mut names = Vec::with_capacity(request.names.len());
        for name in &request.names {
            let name = convert::service_name(name)?;
            if !state.services.contains_key(&name) {
                return Err(Refusal::NoSuchService(name).into());
            }
            names.push(name);
        }
        let live_status = self.live_status(&state, request.stale).await;
        let page = Page::of(request.paged, &request.after);
        let look = move || View::new(&state, &live_status).declared(&names, &page, request.with_kept);
        // This fails only while the agent is stopping.
        Ok(blocking::run(look).await.unwrap_or_default())
    }

    fn raft_view(&self, state: &State) -> v1::RaftView {
        let view = raft_view(state, &self.handles.raft.status(), self.handles.me);
        v1::RaftView {
            clock_ms: clock::wall_now().0,
            last_log_term: self.handles.raft.last_log_term(),
            ..view
        }
    }

    /// This node's live status, which is not part of the replicated state.
    pub(super) async fn live_status(&self, state: &State, stale: bool) -> LiveStatus {
        let raft = self.handles.raft.status();
        let leader = raft.leader.map(NodeId);

        let mut warnings = self.handles.warnings.to_vec();
        let dropped = self.handles.history.dropped();
        if dropped > 0 {
            warnings.push(format!("{dropped} events are missing from the history of {}", self.handles.name));
        }
        warnings.extend(super::certificates::warnings(state, self.handles.proposer.clock().agreed()));
        warnings
            .extend(state.cluster.as_ref().and_then(|c| super::heartbeat_load::warning(state, &c.timing)));
        let lacks = |key: &&SecretKey| key.counts && self.handles.keyring.get(key.id).is_none();
        if let Some(key) = state.secret_keys.iter().find(lacks)
            && state.is_in_raft(self.handles.me)
        {
            warnings.push(format!("{} does not have the secrets key {}", self.handles.name, key.id));
        }

        let stalled = self.handles.stalled.borrow().clone();
        let own_report = Some((self.handles.me, Arc::clone(&self.handles.report.borrow())));
        let autoscaler = self.handles.autoscaler.borrow().clone();
        let voters_alive = self.voters_alive(state, &raft).await;
        // The probe of the voters takes time, so the lease is read after it.
        let lease = self.local_lease(leader.is_some()).await;

        LiveStatus {
            autoscaler,
            supplied: Default::default(),
            stalled,
            own_report,
            facts: (raft.role == Role::Leader).then(|| self.facts(state)),
            answered_by: self.handles.name.to_string(),
            term: raft.term,
            leader,
            voters_alive,
            lease,
            healths: self.handles.healths.borrow().as_ref().clone(),
            leader_contact: self.handles.raft.since_leader_contact(),
            now: self.handles.proposer.now(state),
            stale,
            warnings,
        }
    }

    /// Asks the guard only during an outage, so that an ordinary status never waits for it.
    async fn local_lease(&self, has_leader: bool) -> Option<LeaseStatus> {
        let guard = self.handles.agent.guard_view();
        if guard.boot.is_none() {
            None
        } else if has_leader && guard.phase != LeasePhase::Suspended {
            Some(LeaseStatus { phase: guard.phase, ..LeaseStatus::default() })
        } else {
            tokio::time::timeout(GUARD_PATIENCE, Box::pin(self.handles.agent.status())).await.ok()?.lease
        }
    }

    async fn voters_alive(&self, state: &State, raft: &RaftStatus) -> BTreeSet<NodeId> {
        let voters = state.membership.voters();
        if raft.role == Role::Leader {
            let up = &voters & &raft.up();
            // A new leader has had no response to its log entries yet, so it probes the voters.
            if up.len() * 2 > voters.len() {
                return up;
            }
        }
        if raft.role == Role::Leader || raft.leader.is_none() {
            return self.reachable_voters(state).await.into_iter().collect();
        }
        // A voter without its agent still renews leases, but cannot take part in a failover.
        let has_agent =
            |id: &NodeId| state.session_of(*id).is_some_and(|session| session.agent_gone.is_none());
        voters.into_iter().filter(has_agent).collect()
    }
}

/// The number of broken invariants that are listed. One is enough as a warning, and more would be repetitive.
const NAMED_VIOLATIONS: usize = 3;
/// How many misplaced instances are named.
const NAMED_MISPLACED: usize = 3;

/// Describes the instances that stay on an unsuitable node because no other can take them.
fn misplaced(state: &State) -> Vec<String> {
    let found = scheduler::misplaced(state);
    let more = found.len().saturating_sub(NAMED_MISPLACED);
    let named = found.iter().take(NAMED_MISPLACED).map(|instance| {
        let is_pinned = state.replica_sets.contains_key(&instance.slot.service);
        let remedy = if is_pinned { "; it stays with its data until you run 'musterctl move'" } else { "" };
        format!("misplaced instance: {instance}{remedy}")
    });
    let rest = (more > 0).then(|| format!("{more} more instances are misplaced"));
    named.chain(rest).collect()
}

/// Describes the invariants that the state violates. Each indicates a bug in Muster.
fn broken_invariants(state: &State) -> Vec<String> {
    let found = check::violations(state);
    let named = found.iter().take(NAMED_VIOLATIONS);
    named
        .map(|violation| format!("a state invariant is violated, please report this bug: {violation}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use muster_core::command::Command;
    use muster_core::id::Revision;
    use muster_core::spec::selector::{Requirement, Test};
    use muster_core::time::Timestamp;

    use super::*;

    #[test]
    fn only_violated_invariants_are_reported() {
        let mut state = State::default();
        assert_eq!(broken_invariants(&state), Vec::<String>::new());
        state.topology = Revision(1);
        let messages = broken_invariants(&state);
        let expected =
            "a state invariant is violated, please report this bug: the topology: is newer than the state";
        assert_eq!(messages, [expected]);
    }

    #[test]
    fn three_misplaced_instances_are_named_and_the_others_counted() {
        for (count, last) in [(3, "misplaced instance: "), (5, "2 more instances are misplaced")] {
            let mut state = muster_fixtures::newest();
            muster_fixtures::open_session(&mut state);
            let mut services: Vec<_> =
                (0..count).map(|number| muster_fixtures::service(&format!("s{number}"))).collect();
            muster_fixtures::write(
                &mut state,
                Timestamp(0),
                Command::PutServices { services: services.clone(), if_revision: None },
            );
            let plan = scheduler::plan(&state, Timestamp(0));
            muster_fixtures::write(&mut state, Timestamp(0), Command::ApplyPlan(plan));
            for service in &mut services {
                service.placement.require.push(Requirement { label: "gpu".into(), test: Test::Has });
            }
            muster_fixtures::write(
                &mut state,
                Timestamp(0),
                Command::PutServices { services, if_revision: None },
            );
            let messages = misplaced(&state);
            assert!(
                messages.len() == count.min(4) && messages.last().unwrap().starts_with(last),
                "{messages:?}"
            );
        }
    }
}
