//! Builds the state of a recovered cluster from a backup or from a surviving member's state (LEASES.md R17).

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::command::{NewAuthority, NodeDescription, Role};
use crate::id::{CertificateId, ClusterId, Incarnation, MembershipId, NodeId, NodeName, Revision};
use crate::lease::membership::Membership;
use crate::refusal::Refusal;
use crate::state::backup::Backups;
use crate::state::failover::Failovers;
use crate::state::fence::{FenceDevice, Fencing};
use crate::state::hook::Hook;
use crate::state::node::LostCause;
use crate::state::pinning::Pinning;
use crate::state::restore::{MAX_BASE, OldHost, OldHostStatus, Restore};
use crate::state::trust::Certificates;
use crate::state::voting::{Pin, Voting};
use crate::state::{Cluster, State, features};
use crate::time::Timestamp;

/// The inputs of [`State::recovered`].
#[derive(Clone, Debug)]
pub struct RecoveryInputs {
    /// The revision of the new state and the new incarnation. It must be above every index that the old cluster may have used.
    pub base: Revision,
    /// The wall clock.
    pub now: Timestamp,
    /// The name of this host, which becomes the only voter.
    pub name: NodeName,
    /// Its description.
    pub description: NodeDescription,
    /// Whether this host had the source's node of that name and has retired its data. If not, that node may still exist
    /// elsewhere and has to be confirmed off.
    pub is_same_host: bool,
    /// The new CA. It must not be introduced by the old one.
    pub authority: NewAuthority,
    /// A description of the source.
    pub source: String,
    /// The notice for old hosts, signed by the old CA.
    pub notice: Arc<[u8]>,
    /// The new cluster ID of a rehearsal copy. The caller has to encrypt the secrets again for it.
    pub copy: Option<ClusterId>,
}

impl State {
    /// Returns the recovered state and the ID of its only voter. That node's certificate has the ID `base`.
    ///
    /// # Errors
    /// [`Refusal::Restore`] if the base is not above the source, or the host cannot become a voter.
    pub fn recovered(mut self, inputs: RecoveryInputs) -> Result<(Self, NodeId), Refusal> {
        let cluster = self.cluster.clone().ok_or(Refusal::NoCluster)?;
        let base = inputs.base;
        if base <= self.revision || base.0 <= cluster.incarnation.0 || base.0 >= MAX_BASE {
            return Err(Refusal::Restore(format!(
                "the new log base {base} must be above the source's revision {} and below 2^53",
                self.revision
            )));
        }
        let is_copy = inputs.copy.is_some();

        // It records the source's revision, time, voters and leases, which the next steps replace.
        let restore = self.begin_restore(&inputs);

        self.revision = base;
        self.now = inputs.now;
        self.topology = base;
        self.observed = base;
        self.addresses = base;
        let id = inputs.copy.unwrap_or(cluster.id);
        self.cluster = Some(Cluster { id, incarnation: Incarnation(base.0), ..cluster });

        self.end_old_sessions()?;
        self.abandon_runs();
        let me = self.become_only_voter(&inputs)?;
        self.replace_trust(&inputs.authority)?;

        if is_copy {
            self.isolate_copy(me)?;
            self.resume_schedules(restore.source_time);
        } else if inputs.is_same_host {
            self.release_holds_of(me, "the host was recovered", &mut Vec::new());
        }
        self.restore = Some(Arc::new(restore));

        // The old cluster may have continued after the source ended, so the records about data may be outdated.
        self.failovers.abandon_all();
        for (name, set) in self.replica_sets.clone() {
            let mut set = Arc::unwrap_or_clone(set);
            set.distrust(self.now);
            self.replica_sets.insert(name, Arc::new(set));
        }
        self.distrust_data_records();
        self.distrust_volumes(is_copy);
        self.distrust_data_backups(is_copy);

        self.void_fence_tests();
        self.reset_hooks();
        // Earlier backups contain the old CA, so the next one is due as soon as the recovery is finished.
        self.backups.last_scheduled = None;
        self.backups.last_failure = None;

        self.restart_future_timers();
        self.mark_all_modified();
        Ok((self, me))
    }

    fn begin_restore(&self, inputs: &RecoveryInputs) -> Restore {
        let hosts = self.nodes.values().map(|node| {
            let is_me = inputs.is_same_host && node.name == inputs.name;
            let status = if is_me { OldHostStatus::Followed } else { OldHostStatus::Unknown };
            (node.name.clone(), OldHost { addresses: node.description.addresses.clone(), status })
        });
        let names = |voters: &BTreeSet<NodeId>| voters.iter().filter_map(|id| self.node_name(*id)).collect();
        let leases_ms = self.sessions.values().map(|session| session.current_terms().bound_ms);
        let mut restore = Restore {
            base: inputs.base,
            since: inputs.now,
            source: inputs.source.clone(),
            source_revision: self.revision,
            source_time: self.now,
            is_copy: inputs.copy.is_some(),
            hosts: hosts.collect(),
            old_voters: self.membership.configs.iter().map(names).collect(),
            longest_lease_ms: leases_ms.max().unwrap_or(0),
            notice: Arc::clone(&inputs.notice),
            finished: None,
        };

        if inputs.is_same_host {
            // The host may have joined after the backup was taken.
            let own =
                OldHost { addresses: inputs.description.addresses.clone(), status: OldHostStatus::Followed };
            restore.hosts.entry(inputs.name.clone()).or_insert(own);
        }

        // The source may itself be an unfinished recovery, whose unknown hosts and old voters still count.
        if let Some(earlier) = self.restore.as_ref().filter(|earlier| earlier.finished.is_none()) {
            for name in earlier.unknown_hosts() {
                restore.hosts.entry(name.clone()).or_insert_with(|| earlier.hosts[name].clone());
            }
            restore.old_voters.extend(earlier.old_voters.iter().cloned());
        }

        // A copy does not replace the old cluster, so it waits for none of its hosts.
        if restore.is_copy {
            restore.hosts.clear();
            restore.old_voters.clear();
            restore.notice = Arc::default();
            restore.finished = Some(inputs.now);
        }
        restore
    }

    fn end_old_sessions(&mut self) -> Result<(), Refusal> {
        // A host needs this version to follow, whichever version it last reported.
        for id in self.nodes.clone().keys() {
            self.edit_node(*id, |node| {
                let (_, highest_level) = &mut node.description.features;
                *highest_level = features::HIGHEST.max(*highest_level);
                node.boot = None;
                node.report = Arc::default();
            });
        }
        self.raise_features(features::HIGHEST, &mut Vec::new())?;

        self.stop_awaiting_hosts();
        for session in self.sessions.clone().keys() {
            self.close_session(*session, LostCause::Silent, None, &mut Vec::new());
        }
        self.pause = None;
        self.fencing.attempts.clear();
        Ok(())
    }

    /// The events before the recovery are not in the new history.
    fn reset_hooks(&mut self) {
        let cursor = (self.revision.0, u32::MAX);
        let hooks = std::mem::take(&mut self.hooks).into_iter();
        self.hooks = hooks.map(|(name, hook)| (name, Hook { cursor, failure: None, ..hook })).collect();
    }

    /// Another machine may take over a node's name, while the node's plug still controls the old machine.
    fn void_fence_tests(&mut self) {
        for (name, device) in &self.fencing.devices.clone() {
            let mut device = FenceDevice::clone(device);
            device.tested.clear();
            self.fencing.devices.insert(name.clone(), Arc::new(device));
        }
    }

    fn become_only_voter(&mut self, inputs: &RecoveryInputs) -> Result<NodeId, Refusal> {
        let known = self.node_named(inputs.name.as_str()).map(|node| node.id);
        if let Some(old) = known
            && !inputs.is_same_host
            && inputs.copy.is_none()
        {
            // This host takes the place of the old one, but has neither its instances nor their data.
            self.forget_placements_on(std::iter::once(old));
            self.unpin_from(old);
        }

        let me = known.unwrap_or(NodeId(inputs.base.0));
        if known.is_none() {
            self.insert_node(
                me,
                inputs.name.clone(),
                Role::Auto,
                inputs.description.clone(),
                &mut Vec::new(),
            );
        }
        self.describe_node(me, &inputs.description, &mut Vec::new())?;

        // The only voter must be allowed to vote.
        self.edit_node(me, |node| {
            if node.role == Role::Worker {
                node.role = Role::Auto;
            }
        });
        if self.voting.pins.get(&me) == Some(&Pin::NonVoter) {
            self.voting.pins.remove(&me);
        }

        self.membership = Membership::uniform(MembershipId(inputs.base.0), [me]);
        self.standbys.clear();

        self.secret_keys.retain(|key| key.counts);
        for key in &mut self.secret_keys {
            key.holders = imbl::OrdSet::unit(me);
        }
        Ok(me)
    }

    /// It is unknown which certificates were revoked after the source ended, so none remains valid.
    fn replace_trust(&mut self, authority: &NewAuthority) -> Result<(), Refusal> {
        let id = CertificateId(self.revision.0);
        let own = Certificates::first(id, self.end_of_node_certificate());

        // The other nodes get a certificate when they follow. Until then they must not be reported as expired, because
        // the remedy for that is a plain join.
        for node in self.nodes.clone().keys() {
            self.edit_node(*node, |node| node.certificates = own);
        }

        for name in self.users.clone().keys() {
            let Some(user) = self.users.get_mut(name) else { continue };
            // A user that never had a certificate keeps the expiry time 0.
            let ends = if user.certificates.ends == Timestamp(0) { Timestamp(0) } else { self.now };
            user.certificates = Certificates::first(id, ends);
        }

        self.tokens.clear();
        self.bearers.clear();
        self.authorities.clear();
        self.add_authority(authority, &mut Vec::new()).map(drop)
    }

    /// A copy must not touch production: it has no other hosts, running services, fence devices, backup schedule or hooks.
    fn isolate_copy(&mut self, me: NodeId) -> Result<(), Refusal> {
        let nodes = self.nodes.clone();
        self.forget_placements_on(nodes.keys().copied());
        for name in self.services.clone().keys() {
            if self.services.get(name).is_some_and(|service| service.wanted) {
                self.set_wanted(name, false, &mut Vec::new())?;
            }
            self.edit_pinning(name, |pinning| *pinning = Pinning::default());
        }

        self.forget_all_homes();
        for id in nodes.keys().filter(|id| **id != me) {
            self.remove_node(*id, true, &mut Vec::new())?;
        }

        self.fencing = Fencing::default();
        self.backups = Backups::default();
        self.voting = Voting::default();
        self.failovers = Failovers::default();
        self.hooks.clear();
        Ok(())
    }
}
