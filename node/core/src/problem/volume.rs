//! Assesses replicated volumes: their redundancy, their problems, and the effect of losing hosts.

use std::collections::BTreeSet;

use super::{Problem, kind};
use crate::id::{NodeId, ServiceName};
use crate::probe::{self, Probe};
use crate::spec::ServiceSpec;
use crate::spec::file::Size;
use crate::state::{State, labels};
use crate::volume::choice::Choice;
use crate::volume::report::{CopyReport, Disk, Link, Pool};
use crate::volume::{Conversion, Volume, VolumeCopy, VolumeSet, local};

/// The used share of a file system from which it is reported, in percent.
pub const NEARLY_FULL_PERCENT: u64 = 90;

/// A problem of a volume or a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeProblem {
    /// The host that needs attention, if there is one.
    pub node: Option<NodeId>,
    /// Whether nothing is broken.
    pub is_advisory: bool,
    /// Its kind, service and message. The message ends with the remedy.
    pub problem: Problem,
}

impl VolumeProblem {
    /// The message is not stored in the log, so it is not truncated.
    fn new(kind: &str, service: Option<&ServiceName>, node: Option<NodeId>, message: String) -> Self {
        let problem = Problem { kind: kind.to_owned(), service: service.cloned(), message };
        Self { node, is_advisory: false, problem }
    }

    fn advisory(self) -> Self {
        Self { is_advisory: true, ..self }
    }
}

/// The effect of the loss of hosts on the volumes of one service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossEffect {
    /// No current copy is left, so the service cannot run.
    NoCurrentCopy,
    /// A current copy is left, but the service has `when_alone = "wait"`.
    WritesWait,
    /// The service can continue on the only copy that is left.
    NoRedundancy,
}

impl State {
    /// Lists the problems of all volumes and pools.
    #[must_use]
    pub fn volume_problems(&self) -> Vec<VolumeProblem> {
        let sets = self.volumes.sets.iter().filter(|(_, set)| !set.copies.is_empty());
        let mut found: Vec<VolumeProblem> =
            sets.flat_map(|(service, set)| Assessment::of(self, service, set).problems()).collect();
        found.extend(self.pool_problems());
        found
    }

    /// Returns a copy that is no evidence of redundancy, with the cause. `None` means that both copies are current, and that both
    /// hosts have reported them as connected and in sync, or that the set has fewer than two copies.
    #[must_use]
    pub fn missing_redundancy(&self, set: &VolumeSet) -> Option<(NodeId, String)> {
        if set.single_copy().is_some() {
            return None;
        }
        let gaps = set.copies.iter().filter_map(|copy| Some((copy, self.copy_gap(copy)?)));
        // Both hosts report a lost connection; the stale, silent or secondary copy is the one to name.
        let rank = |copy: &VolumeCopy| {
            (copy.is_current(), self.fresh_report(copy).map(|it| (it.seen.disk, it.seen.is_primary)))
        };
        let (copy, gap) = gaps.min_by_key(|(copy, _)| rank(copy))?;
        Some((copy.id.node, format!("the copy on {} {gap}", self.name_of(copy.id.node))))
    }

    fn copy_gap(&self, copy: &VolumeCopy) -> Option<String> {
        let Some(CopyReport { seen, progress, .. }) = self.fresh_report(copy) else {
            let gap = match self.session_of(copy.id.node) {
                None if !self.nodes.contains_key(&copy.id.node) => "has left the cluster with its host",
                None => "is lost with its host",
                Some(session) if session.is_responsive() => "has not been reported yet",
                Some(_) => "is in an unknown state, because its host is not responding",
            };
            return Some(gap.to_owned());
        };
        let gap = match (seen.link, seen.disk) {
            _ if copy.is_rolled_back => {
                "does not match the other one, because a disk was restored from an older image"
            }
            (Link::Unconfigured, _) if !copy.is_allocated => "is being created",
            (Link::Unconfigured, _) => "is not attached",
            (_, Disk::Diskless) => "has failed",
            (Link::Connected, Disk::Inconsistent) => {
                let percent = progress.map(|it| format!(" ({}%)", it.percent)).unwrap_or_default();
                return Some(format!("is being resynchronised{percent}"));
            }
            (Link::StandAlone | Link::Connecting, _) if copy.is_current() => "is not connected",
            (Link::StandAlone | Link::Connecting, _) => "is stale and not connected",
            (Link::Connected, _) if !copy.is_current() => "is stale",
            (Link::Connected, _) if !seen.is_in_sync() => "is not in sync",
            (Link::Connected, _) => return None,
        };
        Some(gap.to_owned())
    }

    /// The services that have a copy on one of these nodes, with the effect of their loss.
    pub fn volumes_after_loss<'a>(
        &'a self,
        lost: &'a [NodeId],
    ) -> impl Iterator<Item = (&'a ServiceName, LossEffect)> + 'a {
        self.volumes.sets.iter().filter(|(_, set)| set.is_initialized).filter_map(|(service, set)| {
            let gone = set.copies.iter().find(|copy| lost.contains(&copy.id.node))?;
            let left = set.peer_of(gone.id.node).filter(|copy| {
                copy.is_current() && !lost.contains(&copy.id.node) && self.session_of(copy.id.node).is_some()
            });
            let effect = match left {
                None => LossEffect::NoCurrentCopy,
                Some(left) if self.needs_both_copies(service) && set.waits_for_peer(left.id.node) => {
                    LossEffect::WritesWait
                }
                Some(_) => LossEffect::NoRedundancy,
            };
            Some((service, effect))
        })
    }

    /// The hosts on which a service with volumes can run; empty for other services, and until the hosts are chosen.
    #[must_use]
    pub fn volume_hosts(&self, service: &ServiceName) -> Vec<NodeId> {
        let is_declared = self.services.get(service).is_some_and(|it| !it.spec.volumes.is_empty());
        match self.volumes.sets.get(service) {
            Some(set) if is_declared => set.copies.iter().map(|copy| copy.id.node).collect(),
            _ => Vec::new(),
        }
    }

    /// Whether a service has chosen to stop writing when either host of its volumes is lost.
    #[must_use]
    pub fn needs_both_copies(&self, service: &ServiceName) -> bool {
        self.services.get(service).is_some_and(|it| it.spec.waits_for_both_copies())
    }

    /// V18: whether new volumes have a host without DRBD, and only wait for the reports of the others.
    fn may_become_local(&self, service: &ServiceName, set: &VolumeSet) -> bool {
        set.copies.is_empty()
            && Choice::new(self, service, set).ranked(None).iter().any(|it| self.lacks_drbd(*it))
    }

    /// A host that cannot store copies matters only if it has one, or if a service needs another host.
    fn pool_problems(&self) -> Vec<VolumeProblem> {
        let sets = || self.volumes.sets.iter();
        let replicated = || sets().filter(|(_, set)| !set.is_local);
        let holders: BTreeSet<NodeId> =
            replicated().flat_map(|(_, set)| &set.copies).map(|copy| copy.id.node).collect();
        let has_left = |copy: &VolumeCopy| !self.nodes.contains_key(&copy.id.node);
        let lacking =
            replicated().filter(|(_, set)| set.copies.is_empty() || set.copies.iter().any(has_left));
        let waiting: Vec<&ServiceSpec> = lacking
            .filter(|(name, set)| !self.may_become_local(name, set))
            .filter_map(|(name, _)| self.services.get(name).filter(|it| it.wanted))
            .map(|it| it.spec.as_ref())
            .collect();
        let mut found = Vec::new();
        for (&node, pool) in &self.volumes.pools {
            // The last report of a lost node is outdated.
            let Some(host) = self.nodes.get(&node).filter(|host| host.session.is_some()) else { continue };
            let name = &host.name;
            let Pool { location, error, unknown, undeleted, .. } = pool.as_ref();
            let suits = |spec: &&ServiceSpec| {
                labels::suits(host, &host.all_labels(), self.guards_secrets(spec), spec)
            };
            if let Some(error) = error
                && (holders.contains(&node) || waiting.iter().any(suits))
            {
                let verb = if pool.lacks_drbd { "replicate" } else { "store" };
                let message = format!("{name} cannot {verb} volumes: {error}");
                found.push(VolumeProblem::new(kind::VOLUME_POOL, None, Some(node), message));
            }
            if let Some(why) = undeleted {
                let message =
                    format!("{name} {why}; unmount its snapshots there, and Muster then deletes it");
                found.push(VolumeProblem::new(kind::VOLUME_POOL, None, Some(node), message));
            }
            if !unknown.is_empty() {
                let message = format!(
                    "the pool {location} on {name} contains data that belongs to no volume: {}; Muster never deletes it, \
                     so delete it on that host if it is not needed",
                    unknown.join(", ")
                );
                found.push(VolumeProblem::new(kind::VOLUME_UNKNOWN, None, Some(node), message).advisory());
            }
        }
        found
    }
}

/// The volumes of one service, whose hosts are chosen.
struct Assessment<'a> {
    state: &'a State,
    service: &'a ServiceName,
    set: &'a VolumeSet,
    /// The service spec, if it still declares volumes.
    spec: Option<&'a ServiceSpec>,
    is_wanted: bool,
}

impl<'a> Assessment<'a> {
    fn of(state: &'a State, service: &'a ServiceName, set: &'a VolumeSet) -> Self {
        let declared = state.services.get(service).filter(|it| !it.spec.volumes.is_empty());
        let is_wanted = declared.is_some_and(|it| it.wanted);
        Self { state, service, set, spec: declared.map(|it| it.spec.as_ref()), is_wanted }
    }

    fn problems(&self) -> Vec<VolumeProblem> {
        let mut found: Vec<VolumeProblem> = self.faults().collect();
        if self.set.is_initialized {
            found.extend(
                self.unavailable()
                    .or_else(|| self.suspended())
                    .or_else(|| self.degraded())
                    .or_else(|| self.refused_second_copy())
                    .or_else(|| self.failed_drbd_probe()),
            );
            found.extend(self.failed_write_probes());
            let is_impaired = !found.is_empty();
            for volume in &self.set.volumes {
                found.extend(self.fullness(volume).into_iter().chain(self.growth(volume, is_impaired)));
            }
            let exhaustion = self.exhaustion().filter(|new| {
                !found
                    .iter()
                    .any(|old| old.problem.kind == new.problem.kind || old.problem.kind == kind::VOLUME_FULL)
            });
            found.extend(exhaustion);
            found.extend(self.difference());
            if !is_impaired {
                found.extend(self.waits().or_else(|| self.single_copy()));
            }
        }
        found.extend(self.unused());
        found
    }

    fn problem(&self, kind: &str, node: Option<NodeId>, message: String) -> VolumeProblem {
        VolumeProblem::new(kind, Some(self.service), node, message)
    }

    fn reports(&self) -> impl Iterator<Item = (NodeId, &'a CopyReport)> + use<'a> {
        let state = self.state;
        self.set.copies.iter().filter_map(move |copy| Some((copy.id.node, state.fresh_report(copy)?)))
    }

    /// The service has no placement, and neither copy will allow one without an operator or the return of a host.
    fn unavailable(&self) -> Option<VolumeProblem> {
        let state = self.state;
        let service = self.service;
        let spec = self.spec?;
        if !self.is_wanted || state.volume_placement(service).is_some() {
            return None;
        }

        let obstacle = |copy: &VolumeCopy| {
            let name = state.name_of(copy.id.node);
            match state.nodes.get(&copy.id.node) {
                None => Some(format!("{name} has left the cluster")),
                Some(node) if node.session.is_none() => Some(format!("{name} is lost")),
                Some(node) => {
                    let objection = state.volume_objection(spec, node).filter(|it| !it.is_pending)?;
                    Some(format!("{name} {}", objection.why))
                }
            }
        };
        // An objection may end with its remedy, so the lost host comes first.
        let mut copies: Vec<&VolumeCopy> = self.set.copies.iter().collect();
        copies.sort_by_key(|copy| state.session_of(copy.id.node).is_some());
        let obstacles: Vec<String> = copies.into_iter().map(obstacle).collect::<Option<_>>()?;
        let mut message = format!("service {service} waits for its volumes: {}", obstacles.join(", and "));
        if state.local_volume_host(service).is_some_and(|host| state.session_of(host).is_none()) {
            message += &format!("; if it does not return, {}", local::restore_remedy(service));
        }
        Some(self.problem(kind::VOLUME_UNAVAILABLE, None, message))
    }

    fn suspended(&self) -> Option<VolumeProblem> {
        let (node, _) = self.reports().find(|(_, it)| it.seen.is_suspended && it.seen.is_primary)?;
        let service = self.service;
        let name = self.state.name_of(node);
        let other = self.state.name_of(self.set.peer_of(node)?.id.node);
        let remedy = if self.state.needs_both_copies(service) {
            format!("start or reconnect {other}, or apply when_alone = \"go-on\"")
        } else {
            format!(
                "they resume once the cluster has marked that copy as stale, so check the agent on {name}"
            )
        };
        let message = format!(
            "writes to the volumes of {service} are suspended on {name}, which has lost the copy on {other}; {remedy}"
        );
        Some(self.problem(kind::VOLUME_SUSPENDED, Some(node), message))
    }

    fn degraded(&self) -> Option<VolumeProblem> {
        let state = self.state;
        let service = self.service;
        let (node, cause) = state.missing_redundancy(self.set)?;
        let name = state.name_of(node);
        let peer = self.set.peer_of(node)?;
        let seen = self.reports().find(|(on, _)| *on == node).map(|(_, report)| report.seen);
        let replace = format!("replace the copy with 'musterctl volume move {service} --from {name}'");
        let remedy = match seen.map(|seen| (seen.link, seen.disk)) {
            None if !state.nodes.contains_key(&node) => "add a host that can store the copy".to_owned(),
            None if state.session_of(node).is_some() => format!("check the agent on {name}"),
            None if peer.is_current() => format!("start {name}, or {replace}"),
            None => format!("start {name}"),
            Some(_) if self.set.has_rollback() => {
                "it is replaced as soon as the other copy is current and a pool has space for a new one"
                    .to_owned()
            }
            Some((Link::Unconfigured, _)) => format!("see 'musterctl volume show {service}'"),
            Some((_, Disk::Diskless)) => format!("repair the disk, or {replace}"),
            Some((Link::Connected, _)) => format!("'musterctl volume show {service}' shows the progress"),
            Some((Link::StandAlone | Link::Connecting, _)) => {
                format!("check that both hosts reach each other on TCP port {}", self.set.port())
            }
        };
        let mut message = format!("the volumes of {service} have no redundancy: {cause}");
        if self.is_wanted && peer.is_current() && self.set.current_count() == 1 {
            message += &format!(", so the loss of {} would stop the service", state.name_of(peer.id.node));
        }
        Some(self.problem(kind::VOLUME_DEGRADED, Some(node), format!("{message}; {remedy}")))
    }

    /// V16: another host suits the service, but cannot store the second copy.
    fn refused_second_copy(&self) -> Option<VolumeProblem> {
        let state = self.state;
        let service = self.service;
        let own = self.set.single_copy().filter(|_| !self.set.is_local)?.id.node;
        self.spec?;

        let choice = Choice::new(state, service, self.set);
        // A host that has just joined has not reported its pool yet.
        if choice.awaits_reports() {
            return None;
        }
        let others = choice.admitted().filter(|node| node.id != own && node.has_been_alive());
        // The obstacle of a host in service is the one to correct.
        let other = others.min_by_key(|node| choice.unfit(node).is_some())?;

        let why = choice.objection(other).or_else(|| choice.mismatch(other.id, own))?;
        let message = format!(
            "the volumes of {service} have no redundancy: their only copy is on {}, and {} {why}; correct that, and it gets a \
             second copy",
            state.name_of(own),
            other.name
        );
        Some(self.problem(kind::VOLUME_DEGRADED, Some(other.id), message))
    }

    fn single_copy(&self) -> Option<VolumeProblem> {
        let name = self.state.name_of(self.set.single_copy()?.id.node);
        let service = &self.spec?.name;
        if self.set.is_local {
            let message = format!(
                "the volumes of {service} are not redundant: they are directories on {name}, which bind the service to that host \
and are lost with its disk; {}",
                self.state.replication_remedy(service)
            );
            let is_advisory = !matches!(self.set.conversion, Some(Conversion::Failed(_)));
            return Some(VolumeProblem {
                is_advisory,
                ..self.problem(kind::VOLUME_SINGLE_COPY, None, message)
            });
        }
        let message = format!(
            "the volumes of {service} have only one copy, so their data is lost with the disk of {name}; add a host, which then \
             gets a second copy"
        );
        Some(self.problem(kind::VOLUME_SINGLE_COPY, None, message).advisory())
    }

    fn faults(&self) -> impl Iterator<Item = VolumeProblem> + '_ {
        self.reports().filter_map(|(node, report)| {
            let pool_error = self.state.volumes.pools.get(&node).and_then(|pool| pool.error.as_ref());
            let error = report.error.as_ref().filter(|error| Some(*error) != pool_error)?;
            let service = self.service;
            let name = self.state.name_of(node);
            let message = format!("the copy of the volumes of {service} on {name} has an error: {error}");
            Some(self.problem(kind::VOLUME_FAULT, Some(node), message))
        })
    }

    /// The hosts on which a probe has failed, with the causes.
    fn failures(&self, kind: &str) -> Vec<(NodeId, &'a str)> {
        let state = self.state;
        let probe = Probe::of(kind, self.service);
        let is_own = self.spec.is_some() || !state.services.contains_key(self.service);
        if !is_own {
            return Vec::new();
        }

        let nodes = self.set.copies.iter().map(|copy| copy.id.node);
        nodes.filter_map(|node| Some((node, state.probe(node, &probe)?.failure()?))).collect()
    }

    /// The cause ends with the remedy.
    fn failed_write_probes(&self) -> Vec<VolumeProblem> {
        let problem = |(node, cause): (NodeId, &str)| {
            let service = self.service;
            let name = self.state.name_of(node);
            let message =
                format!("the write probe of the volumes of {service} has failed on {name}: {cause}");
            self.problem(kind::VOLUME_FAULT, Some(node), message)
        };
        self.failures(probe::kind::WRITE).into_iter().map(problem).collect()
    }

    /// The cause ends with the remedy. One that is also the error of the copy or its pool is a problem already.
    fn failed_drbd_probe(&self) -> Option<VolumeProblem> {
        let is_new = |(node, cause): &(NodeId, &str)| {
            !self.reports().any(|(on, report)| on == *node && report.error.as_deref() == Some(*cause))
        };
        let (node, cause) = self.failures(probe::kind::DRBD).into_iter().find(is_new)?;
        let service = self.service;
        let name = self.state.name_of(node);
        let message = format!("the drbd probe of the volumes of {service} has failed on {name}: {cause}");
        Some(self.problem(kind::VOLUME_DEGRADED, Some(node), message))
    }

    /// A lack of inodes or space that the count of used blocks may not show.
    fn exhaustion(&self) -> Option<VolumeProblem> {
        let kinds =
            [(probe::kind::SPACE, kind::VOLUME_FULL), (probe::kind::INODES, kind::VOLUME_NEARLY_FULL)];
        kinds.into_iter().find_map(|(probe, kind)| {
            let (node, cause) = self.failures(probe).pop()?;
            let name = self.state.name_of(node);
            let message = format!(
                "the {probe} probe has failed on {name}: {cause}; delete files, or {}",
                if self.set.is_local { "enlarge the disk" } else { "apply a larger size" }
            );
            Some(self.problem(kind, None, message))
        })
    }

    fn fullness(&self, volume: &Volume) -> Option<VolumeProblem> {
        let usage = self.reports().find_map(|(_, report)| report.volume(&volume.name)?.usage)?;
        let (kind, extent) = match usage.percent() {
            100.. => (kind::VOLUME_FULL, "full".to_owned()),
            percent @ NEARLY_FULL_PERCENT.. => (kind::VOLUME_NEARLY_FULL, format!("{percent}% full")),
            _ => return None,
        };
        let service = self.service;
        let name = &volume.name;
        let size = Size(volume.agreed_bytes);
        let message = match self.set.single_copy().filter(|_| self.set.is_local) {
            Some(copy) => format!(
                "the disk of volume {service}/{name} on {} is {extent}; delete files, or enlarge the disk",
                self.state.name_of(copy.id.node)
            ),
            None => {
                format!("volume {service}/{name} is {extent}; delete files, or apply a size above {size}")
            }
        };
        Some(self.problem(kind, None, message))
    }

    /// The problem is advisory unless the volumes are impaired.
    fn growth(&self, volume: &Volume, is_impaired: bool) -> Option<VolumeProblem> {
        let is_smaller = |(_, report): (NodeId, &CopyReport)| {
            report.volume(&volume.name).is_some_and(|it| (1..volume.agreed_bytes).contains(&it.device_bytes))
        };
        if volume.wanted_bytes <= volume.agreed_bytes && !self.reports().any(is_smaller) {
            return None;
        }
        let service = self.service;
        let name = &volume.name;
        let size = Size(volume.wanted_bytes);
        let message = format!(
            "volume {service}/{name} has not grown to {size} yet; both copies must be connected, and both pools need the space"
        );
        Some(VolumeProblem { is_advisory: !is_impaired, ..self.problem(kind::VOLUME_GROWING, None, message) })
    }

    fn difference(&self) -> Option<VolumeProblem> {
        let service = self.service;
        let set = self.set;
        let differing = set.verified.map(|it| Size(it.differing_bytes)).filter(|size| size.0 > 0);
        let is_overwritten = set.kept.is_some() && !set.has_differences();
        let mut message = match differing {
            _ if is_overwritten => format!(
                "a comparison found differences between the copies of the volumes of {service}, and their earlier versions are \
                 kept in snapshots; check the files ('musterctl volume show {service}'), then run 'musterctl volume verify \
                 {service} --forget'"
            ),
            Some(differing) => format!(
                "the copies of the volumes of {service} differed in {differing} at the latest comparison; check the disks of both \
                 hosts, then replace the damaged copy with 'musterctl volume move'"
            ),
            None => return None,
        };
        for (node, report) in self.reports() {
            if let Some(why) = report.volumes.iter().find_map(|it| it.kept.as_ref()?.result.as_ref().err()) {
                message += &format!(". No snapshot keeps the version on {}: {why}", self.state.name_of(node));
            }
        }
        Some(self.problem(kind::VOLUME_DIFFERS, None, message))
    }

    fn waits(&self) -> Option<VolumeProblem> {
        let service = self.service;
        let [first, second] = self.set.copies.as_slice() else { return None };
        (self.is_wanted && self.state.needs_both_copies(service)).then(|| {
            let message = format!(
                "service {service} accepts no writes while {} or {} is down, because its volumes have when_alone = \"wait\"; \
                 for a failover, apply when_alone = \"go-on\"",
                self.state.name_of(first.id.node),
                self.state.name_of(second.id.node)
            );
            self.problem(kind::VOLUME_NEEDS_BOTH, None, message).advisory()
        })
    }

    fn unused(&self) -> Option<VolumeProblem> {
        let service = self.service;
        let space = match self.set.single_copy().filter(|_| self.set.is_local) {
            Some(copy) => format!("are on {}", self.state.name_of(copy.id.node)),
            None => format!("take {} on each of their hosts", Size(self.set.bytes())),
        };
        self.spec.is_none().then(|| {
let message = format!(
"no service uses the volumes of {service}, which {space}; apply the service again, or delete their data with \
'musterctl volume remove {service} --yes'"
);
            self.problem(kind::VOLUME_UNUSED, None, message).advisory()
        })
    }
}
