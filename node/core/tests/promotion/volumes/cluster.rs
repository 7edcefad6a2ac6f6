//! The state of the model, and the steps that the cluster takes by itself, in any order and after any delay.

use muster_core::id::Generation;
use muster_core::volume::Denied;
use muster_core::volume::host::{self, Directive, Fencing, Promotion, Step};
use muster_core::volume::report::{Disk, Link, Observation};
use muster_core::volume::rules::Rules;

use super::Flaw;
use super::drbd::{Drbd, HOSTS, Handler, History, Resource, Stored};
use super::record::{Change, RecordId, Records, node, number};

/// The generation of the current placement, and that of all earlier ones.
pub const CURRENT: Generation = Generation(1);
const EARLIER: Generation = Generation(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    Promoting,
    Promoted,
    Formatting,
    /// Its tasks write whenever DRBD lets them, whether or not the host has a lease.
    Running,
}

/// V14: the state of a host whose tasks are frozen. Their writes still count as acknowledged whenever DRBD completes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Freeze {
    /// The tasks are thawed or killed after any delay.
    Temporary,
    /// Like `Temporary`, after V6 has completed a write on the local disk alone.
    Abandoned,
    /// The session is closed, and the guard never learns of it. The agent and DRBD continue.
    Lasting,
    /// Like `Lasting`, but the host takes no step at all.
    Isolated,
}

/// The state that an agent has stopped at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lag {
    pub record: RecordId,
    pub placement: Option<Generation>,
    pub has_epoch: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Host {
    pub holder: Option<(Generation, Phase)>,
    pub lag: Option<Lag>,
    pub was_abandoned: bool,
    pub is_rolled_back: bool,
    pub freeze: Option<Freeze>,
}

impl Host {
    pub fn stays_frozen(&self) -> bool {
        matches!(self.freeze, Some(Freeze::Lasting | Freeze::Isolated))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Cluster {
    pub drbd: Drbd,
    pub hosts: [Host; HOSTS],
    pub record: RecordId,
    pub placed: Option<usize>,
    /// A command that is in transit to the leader.
    pub delayed: Option<(usize, Change)>,
    /// Whether a task has ever written.
    pub has_data: bool,
}

pub type Next = Vec<(&'static str, usize, Cluster)>;

pub struct Model<R> {
    pub records: Records<R>,
    pub flaw: Option<Flaw>,
}

impl Cluster {
    pub fn observe(&self, host: usize) -> Observation {
        let own = &self.drbd.0[host];
        Observation {
            link: own.link,
            peer_number: own.configured.map(|peer| number(peer.into())),
            is_primary: own.is_primary,
            peer_is_primary: own.peer_is_primary,
            disk: own.disk,
            peer_disk: own.peer_disk,
            is_suspended: own.is_suspended,
            holder: self.hosts[host].holder.map(|(generation, _)| generation),
            was_abandoned: self.hosts[host].was_abandoned,
            is_rolled_back: self.hosts[host].is_rolled_back,
        }
    }

    pub fn is_placed(&self, host: usize) -> bool {
        self.hosts[host].holder.is_some_and(|(generation, _)| generation == CURRENT)
    }

    pub fn report(&self, host: usize) -> Change {
        let has_epoch = self.hosts[host].lag.is_none_or(|lag| lag.has_epoch);
        Change::Report { seen: self.observe(host), has_epoch, is_placed: self.is_placed(host) }
    }

    pub fn placement(&self, host: usize) -> Option<Generation> {
        self.hosts[host].lag.map_or((self.placed == Some(host)).then_some(CURRENT), |lag| lag.placement)
    }

    /// The holder is not killed, because the model assumes no lease.
    pub fn end_placement(&mut self) {
        self.placed = None;
        for host in &mut self.hosts {
            host.holder = host.holder.map(|(_, phase)| (EARLIER, phase));
            host.lag = host.lag.map(|lag| Lag { placement: lag.placement.and(Some(EARLIER)), ..lag });
        }
        if let Some((_, Change::Report { is_placed, .. } | Change::Exclude { is_placed })) = &mut self.delayed
        {
            *is_placed = false;
        }
    }

    fn set_phase(&mut self, host: usize, phase: Phase) {
        self.hosts[host].holder = self.hosts[host].holder.map(|(generation, _)| (generation, phase));
    }
}

impl<R: Rules> Model<R> {
    /// Copies that have just been allocated.
    pub fn start() -> Cluster {
        let (disk, history) = (Disk::Inconsistent, History::Blank);
        let stored = Stored {
            disk,
            peer_is_outdated: false,
            history,
            has_all_writes: true,
            has_gap: false,
            has_old_mark: false,
        };
        Cluster {
            drbd: Drbd([Resource::unconfigured(stored); HOSTS]),
            hosts: [Host::default(); HOSTS],
            record: Records::<R>::FIRST,
            placed: None,
            delayed: None,
            has_data: false,
        }
    }

    pub fn commit(&mut self, cluster: &mut Cluster, host: usize, change: Change) -> Result<(), Denied> {
        let (record, is_new_epoch) = self.records.change(cluster.record, host, change)?;
        cluster.record = record;
        if is_new_epoch {
            cluster
                .hosts
                .iter_mut()
                .filter_map(|host| host.lag.as_mut())
                .for_each(|lag| lag.has_epoch = false);
            if let Some((_, Change::Report { has_epoch, .. })) = &mut cluster.delayed {
                *has_epoch = false;
            }
        }
        Ok(())
    }

    pub fn directive(&self, cluster: &Cluster, host: usize) -> Option<Directive> {
        let record = cluster.hosts[host].lag.map_or(cluster.record, |lag| lag.record);
        let mut directive = self.records.get(record).directives[host]?;
        directive.placement = cluster.placement(host);
        if let Some(peer) = &mut directive.peer {
            peer.is_empty &= self.flaw != Some(Flaw::AnySource);
        }
        Some(directive)
    }

    pub fn steps(&mut self, cluster: &Cluster, next: &mut Next) {
        if let Some((host, change)) = cluster.delayed {
            let mut after = Cluster { delayed: None, ..*cluster };
            let _may_be_refused = self.commit(&mut after, host, change);
            next.push(("the delayed command is committed", host, after));
        }
        for host in (0..HOSTS).filter(|host| cluster.hosts[*host].freeze != Some(Freeze::Isolated)) {
            let mut take = |step: &mut dyn FnMut(&mut Cluster) -> Option<&'static str>| {
                let mut after = *cluster;
                if let Some(name) = step(&mut after).filter(|_| after != *cluster) {
                    next.push((name, host, after));
                }
            };
            take(&mut |after| self.converge(after, host));
            take(&mut |after| self.add_copy(after, host));
            take(&mut |after| self.commit(after, host, cluster.report(host)).ok().and(Some("reports")));
            take(&mut |after| after.hosts[host].lag.take().and(Some("catches up with the log")));
            if !cluster.hosts[host].stays_frozen() {
                take(&mut |after| self.schedule(after, host));
                if cluster.hosts[host].freeze.is_none() {
                    take(&mut |after| self.hold(after, host));
                } else {
                    take(&mut |after| Self::thaw(after, host));
                    take(&mut |after| Self::close_session(after, host));
                    take(&mut |after| Some(Self::kill_frozen(after, host)));
                }
                take(&mut |after| Self::release(after, host));
            }
            take(&mut |after| self.handle(after, host));
            take(&mut |after| self.replicate(after, host, true));
            if self.flaw == Some(Flaw::DiscardLeastChanges) {
                take(&mut |after| self.replicate(after, host, false));
            }
        }
    }

    /// V16. The second copy goes to the first host that has never had one.
    fn add_copy(&mut self, cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        let is_unused = |host: &usize| {
            let own = &cluster.drbd.0[*host];
            own.link == Link::Unconfigured
                && own.stored.disk == Disk::Inconsistent
                && own.stored.history == History::Blank
        };
        let is_single = self.records.get(cluster.record).set.single_copy().is_some();
        if !is_single || (1..HOSTS).find(is_unused) != Some(host) {
            return None;
        }
        self.commit(cluster, host, Change::AddCopy).ok()?;
        Some("joins, and gets the second copy")
    }

    fn schedule(&self, cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        let is_allowed = self.records.get(cluster.record).set.allows_placement::<R>(node(host));
        if cluster.placed.is_none() && is_allowed {
            cluster.placed = Some(host);
            Some("is given the placement")
        } else if cluster.placed == Some(host) && !is_allowed {
            cluster.end_placement();
            Some("loses the placement, because its copy is stale")
        } else {
            None
        }
    }

    fn thaw(cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        let is_old = cluster.hosts[host].holder.is_some_and(|(generation, _)| generation != CURRENT);
        if is_old || cluster.placed != Some(host) {
            return None;
        }
        if cluster.hosts[host].freeze.take() == Some(Freeze::Abandoned) {
            for (other, copy) in cluster.drbd.0.iter_mut().enumerate() {
                copy.stored.has_all_writes &= other == host;
            }
        }
        Some("thaws its tasks")
    }

    fn close_session(cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        cluster.is_placed(host).then(|| {
            cluster.end_placement();
            "its suspended session is closed"
        })
    }

    /// At the limit of the suspension, after the close, or after a refused exclusion.
    fn kill_frozen(cluster: &mut Cluster, host: usize) -> &'static str {
        (cluster.hosts[host].holder, cluster.hosts[host].freeze) = (None, None);
        "kills its frozen tasks and their holder"
    }

    fn converge(&self, cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        let seen = cluster.observe(host);
        let directive = self.directive(cluster, host);
        let step = match &directive {
            Some(directive) => host::next_step(directive, &seen)?,
            // The state no longer has a copy on this host.
            None if seen.is_primary => host::next_step(&Directive::default(), &seen)?,
            None => Step::Down,
        };
        let (drbd, is_diskless) = (&mut cluster.drbd, seen.disk == Disk::Diskless);
        match step {
            Step::Attach => {
                drbd.0[host].attach();
                cluster.hosts[host].is_rolled_back =
                    drbd.0[host].stored.has_old_mark && self.flaw != Some(Flaw::IgnoresMark);
            }
            Step::Down => {
                drbd.down(host);
                cluster.hosts[host].is_rolled_back = false;
            }
            Step::Connect { discard } => {
                let own = &mut drbd.0[host];
                (own.link, own.discards) = (Link::Connecting, discard);
                own.configured = Some(directive?.peer?.endpoint.key[0]);
            }
            Step::Disconnect if is_diskless && self.flaw == Some(Flaw::DisklessSecondaryListens) => {
                drbd.0[host].is_primary = false;
            }
            Step::Disconnect => drbd.disconnect(host, Link::StandAlone, self.flaw),
            Step::Initialize => drbd.synchronize(host, drbd.partner(host)?),
            Step::InitializeAlone => {
                let own = &mut drbd.0[host];
                (own.disk, own.peer_disk, own.is_primary) = (Disk::UpToDate, Disk::Outdated, true);
            }
            Step::Demote => (drbd.0[host].is_primary, drbd.0[host].handler) = (false, Handler::Idle),
            Step::Abandon => self.abandon(cluster, host),
        }
        Some(match step {
            Step::Attach => "attaches",
            Step::Down => "takes the resource down",
            Step::Connect { discard: true } => "waits for its peer, with --discard-my-data",
            Step::Connect { discard: false } => "waits for its peer",
            Step::Disconnect => "disconnects",
            Step::Initialize => "declares the new copies identical",
            Step::InitializeAlone => "forces the promotion of its new copy",
            Step::Demote => "demotes",
            Step::Abandon => "abandons the suspended writes",
        })
    }

    fn abandon(&self, cluster: &mut Cluster, host: usize) {
        cluster.drbd.disconnect(host, Link::StandAlone, self.flaw);
        if self.flaw != Some(Flaw::ResumeWithoutDetach) {
            cluster.hosts[host].was_abandoned = cluster.drbd.0[host].disk == Disk::UpToDate;
            cluster.drbd.detach(host);
        }
        cluster.hosts[host].freeze = cluster.hosts[host].freeze.and(Some(Freeze::Abandoned));
        (cluster.drbd.0[host].is_suspended, cluster.drbd.0[host].handler) = (false, Handler::Idle);
    }

    /// The next step of the mount holder.
    fn hold(&mut self, cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        let (directive, is_placed) = (self.directive(cluster, host)?, cluster.is_placed(host));
        let Some((generation, phase)) = cluster.hosts[host].holder else {
            cluster.hosts[host].holder = Some((directive.placement?, Phase::Promoting));
            return Some("starts the mount holder");
        };
        match phase {
            Phase::Promoting => match host::promotion::<R>(&directive, &cluster.observe(host), generation) {
                Promotion::Wait(_) => None,
                Promotion::Disconnect if self.flaw == Some(Flaw::AwaitsDemotion) => None,
                Promotion::Disconnect => {
                    cluster.drbd.disconnect(host, Link::StandAlone, self.flaw);
                    Some("disconnects from the old primary")
                }
                Promotion::Promote { force } => {
                    cluster.drbd.promote(host, force);
                    if cluster.drbd.0[host].is_primary {
                        cluster.set_phase(host, Phase::Promoted);
                    }
                    Some("runs drbdsetup primary")
                }
            },
            Phase::Promoted if host::may_mount(&directive) || self.flaw == Some(Flaw::MountsWhileForced) => {
                let (phase, name) = match self.commit(cluster, host, Change::BeginFormat { is_placed }) {
                    Ok(()) => (Phase::Formatting, "begins to format"),
                    Err(Denied::Formatted) => (Phase::Running, "starts the tasks"),
                    Err(_) => return None,
                };
                cluster.set_phase(host, phase);
                Some(name)
            }
            Phase::Formatting if cluster.drbd.writes_to(host).is_some() => {
                let result = self.commit(cluster, host, Change::FinishFormat { is_placed });
                cluster.set_phase(host, Phase::Running);
                matches!(result, Ok(()) | Err(Denied::Formatted))
                    .then_some("has formatted, and starts the tasks")
            }
            Phase::Promoted | Phase::Formatting | Phase::Running => None,
        }
    }

    /// A holder gives up waiting, has lost its placement, or has a failed disk.
    fn release(cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        let (generation, phase) = cluster.hosts[host].holder.take()?;
        (generation != CURRENT || phase == Phase::Promoting || cluster.drbd.0[host].disk == Disk::Diskless)
            .then_some("the mount holder exits")
    }

    /// The decision of a running handler.
    pub fn fencing(&self, cluster: &Cluster, host: usize) -> Option<Fencing> {
        let is_forced = self.directive(cluster, host).is_some_and(|directive| directive.is_forced);
        (cluster.drbd.0[host].handler == Handler::Running)
            .then(|| host::fencing::<R>(is_forced, &cluster.observe(host)))
    }

    fn handle(&mut self, cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        if cluster.drbd.0[host].handler == Handler::Succeeding {
            cluster.drbd.finish_handler(host);
            return Some("the handler exits with 4");
        }
        let mut action = self.fencing(cluster, host)?;
        if let Fencing::Exclude(generation) = action {
            let exclude = Change::Exclude { is_placed: generation == CURRENT };
            if self.flaw == Some(Flaw::ExitBeforeCommit) && cluster.delayed.is_none() {
                (cluster.drbd.0[host].handler, cluster.delayed) =
                    (Handler::Succeeding, Some((host, exclude)));
                return Some("the handler sends the exclusion");
            }
            if self.commit(cluster, host, exclude).is_ok() {
                cluster.drbd.0[host].handler = Handler::Succeeding;
                return Some("its exclusion of the peer is committed");
            }
            action = host::without_exclusion(&cluster.observe(host));
        }
        let own = cluster.hosts[host];
        if action == Fencing::Abandon && own.freeze.is_some() && own.holder.is_some() {
            // V6 waits for the holder's death. For running tasks, the kill is part of this step.
            return None;
        }
        cluster.drbd.0[host].handler = Handler::Idle;
        if action != Fencing::Abandon {
            return Some("the handler exits with 1");
        }
        self.abandon(cluster, host);
        Some("the handler abandons the suspended writes")
    }

    /// The steps of the kernel.
    fn replicate(&self, cluster: &mut Cluster, host: usize, first_wins: bool) -> Option<&'static str> {
        let drbd = &mut cluster.drbd;
        let own = drbd.0[host];
        match (own.link, drbd.partner(host)) {
            (Link::Connected, None) => {
                drbd.disconnect(host, Link::Connecting, self.flaw);
                Some("notices that the connection is lost")
            }
            (Link::Connected, Some(peer))
                if (own.disk, own.peer_disk) == (Disk::Inconsistent, Disk::UpToDate) =>
            {
                drbd.synchronize(peer, host);
                Some("finishes its resynchronisation")
            }
            (Link::Connecting, _) => {
                let pair = [u8::try_from(host).unwrap(), own.configured?];
                let peer = &drbd.0[usize::from(pair[1])];
                let is_accepted =
                    peer.configured == Some(pair[0]) || self.flaw == Some(Flaw::OldHostAccepted);
                if peer.link != Link::Connecting || !is_accepted {
                    return None;
                }
                drbd.handshake(pair, self.flaw, first_wins);
                Some(if drbd.partner(host).is_some() { "connects" } else { "fails the handshake" })
            }
            _ => None,
        }
    }
}
