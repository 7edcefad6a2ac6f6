//! An abstract DRBD 8.4 on three hosts, of which two can be connected. It follows the kernel's state rules, its handshake and its
//! use of the `fence-peer` handler. Both ends of a working connection change together; each end notices a loss by itself.

use muster_core::volume::report::{Disk, Link};

use super::Flaw;

pub const HOSTS: usize = 3;

/// The relation of a copy's data generation to that of its peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum History {
    /// It has never been synchronised.
    #[default]
    Blank,
    Shared,
    /// It has started a new generation without its peer.
    Changed,
    /// Like `Changed`, but after its peer had done so.
    ChangedLater,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Handler {
    /// None runs, or DRBD will ignore its result because a connection was established since its start.
    #[default]
    Idle,
    Running,
    /// It is about to exit with 4.
    Succeeding,
}

/// The part of a copy that survives a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stored {
    /// `Inconsistent`, `Outdated` or `Consistent`.
    pub disk: Disk,
    pub peer_is_outdated: bool,
    pub history: History,
    /// Known only to the model: it has every acknowledged write.
    pub has_all_writes: bool,
    /// Known only to the model: it differs from the other copy in blocks that no resynchronisation would copy.
    pub has_gap: bool,
    /// V11: its mark is below the recorded one.
    pub has_old_mark: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Resource {
    pub stored: Stored,
    pub link: Link,
    /// The host for which the connection is configured.
    pub configured: Option<u8>,
    /// The host to which it is connected, unless the other end has closed that connection.
    pub partner: Option<u8>,
    pub discards: bool,
    pub is_primary: bool,
    pub peer_is_primary: bool,
    pub disk: Disk,
    pub peer_disk: Disk,
    pub is_suspended: bool,
    pub handler: Handler,
    /// Without a disk: the peer has the data generation that this primary has exposed.
    pub matches_peer: bool,
}

impl Resource {
    pub fn unconfigured(stored: Stored) -> Self {
        Self {
            stored,
            link: Link::Unconfigured,
            configured: None,
            partner: None,
            discards: false,
            is_primary: false,
            peer_is_primary: false,
            disk: Disk::Unknown,
            peer_disk: Disk::Unknown,
            is_suspended: false,
            handler: Handler::Idle,
            matches_peer: false,
        }
    }

    pub fn attach(&mut self) {
        (self.link, self.disk) = (Link::StandAlone, self.stored.disk);
        if self.stored.peer_is_outdated {
            self.peer_disk = Disk::Outdated;
            if self.disk == Disk::Consistent {
                self.disk = Disk::UpToDate;
            }
        }
    }

    fn has_changed(&self) -> bool {
        matches!(self.stored.history, History::Changed | History::ChangedLater)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Drbd(pub [Resource; HOSTS]);

impl Drbd {
    /// The other end of a working connection.
    pub fn partner(&self, host: usize) -> Option<usize> {
        self.0[host].partner.map(usize::from)
    }

    /// This end closes its connection, or notices that it is lost.
    pub fn disconnect(&mut self, host: usize, link: Link, flaw: Option<Flaw>) {
        if let Some(partner) = self.partner(host) {
            self.0[partner].partner = None;
        }
        let own = &mut self.0[host];
        let was_connected = own.link == Link::Connected;
        (own.link, own.partner, own.peer_is_primary, own.discards) = (link, None, false, false);
        if !matches!(own.peer_disk, Disk::Inconsistent | Disk::Outdated) {
            own.peer_disk = Disk::Unknown;
        }
        if was_connected && own.is_primary && own.disk != Disk::Diskless && own.peer_disk == Disk::Unknown {
            (own.is_suspended, own.handler) = (flaw != Some(Flaw::ResourceOnly), Handler::Running);
        }
    }

    pub fn down(&mut self, host: usize) {
        self.disconnect(host, Link::StandAlone, None);
        self.0[host] = Resource::unconfigured(self.0[host].stored);
    }

    pub fn detach(&mut self, host: usize) {
        let is_unchanged = !self.0.iter().any(Resource::has_changed);
        (self.0[host].disk, self.0[host].matches_peer) = (Disk::Diskless, is_unchanged);
    }

    /// `drbdsetup primary`. If it needs the handler, [`Self::finish_handler`] completes it.
    pub fn promote(&mut self, host: usize, force: bool) {
        let own = &mut self.0[host];
        if force && own.disk == Disk::Outdated {
            // DRBD calls no handler for a disk that is not even `Consistent`.
            (own.disk, own.peer_disk) = (Disk::UpToDate, Disk::Outdated);
        }
        if own.is_primary || own.handler != Handler::Idle {
            return;
        }
        if own.link == Link::Connected {
            // The peer has to agree.
            own.is_primary = own.partner.is_some();
        } else if own.peer_disk == Disk::Unknown {
            own.handler = Handler::Running;
        } else {
            own.is_primary = own.disk == Disk::UpToDate;
        }
        own.discards &= !own.is_primary;
    }

    /// The handler exits with 4.
    pub fn finish_handler(&mut self, host: usize) {
        let own = &mut self.0[host];
        (own.handler, own.peer_disk, own.is_suspended) = (Handler::Idle, Disk::Outdated, false);
        if own.disk >= Disk::Consistent {
            (own.disk, own.is_primary, own.discards) = (Disk::UpToDate, true, false);
        }
    }

    /// The source of the resynchronisation after a handshake, or `Err` if the handshake fails. `first_wins` decides for
    /// `discard-least-changes`.
    fn source(&self, pair: [usize; 2], flaw: Option<Flaw>, first_wins: bool) -> Result<Option<usize>, ()> {
        let ends = pair.map(|host| &self.0[host]);
        let only = |has: &dyn Fn(&Resource) -> bool| match ends.map(has) {
            [true, false] => Some(0),
            [false, true] => Some(1),
            [true, true] | [false, false] => None,
        };
        if ends.iter().all(|end| end.is_primary) || ends.iter().all(|end| end.discards) {
            return Err(());
        }
        if ends.iter().any(|end| end.disk == Disk::Diskless) {
            let fits = |end: &&Resource| end.disk != Disk::Diskless || !end.is_primary || end.matches_peer;
            return if ends.iter().all(fits) { Ok(None) } else { Err(()) };
        }
        let mut source = only(&|end| end.disk != Disk::Inconsistent)
            .or_else(|| only(&|end| end.stored.history != History::Blank))
            .or_else(|| only(&Resource::has_changed));
        if source.is_none() && ends[0].has_changed() {
            source = Some(
                match flaw {
                    Some(Flaw::DiscardYoungerPrimary) => only(&|end| end.stored.history == History::Changed),
                    Some(Flaw::DiscardLeastChanges) => Some(usize::from(!first_wins)),
                    _ => only(&|end| !end.discards),
                }
                .ok_or(())?,
            );
        }
        match source {
            Some(source) if ends[1 - source].is_primary || ends[source].disk == Disk::Inconsistent => Err(()),
            source => Ok(source.map(|source| pair[source])),
        }
    }

    pub fn handshake(&mut self, pair: [u8; 2], flaw: Option<Flaw>, first_wins: bool) {
        let hosts = pair.map(usize::from);
        let source = self.source(hosts, flaw, first_wins);
        for (host, partner) in hosts.into_iter().zip([pair[1], pair[0]]) {
            let own = &mut self.0[host];
            own.discards = false;
            let Ok(source) = source else {
                own.link = Link::StandAlone;
                continue;
            };
            (own.link, own.partner) = (Link::Connected, Some(partner));
            (own.is_suspended, own.handler) = (false, Handler::Idle);
            if source.is_some_and(|source| source != host) {
                (own.disk, own.stored.has_all_writes) = (Disk::Inconsistent, false);
                if own.has_changed() {
                    own.stored.history = History::Shared;
                }
            } else if matches!(own.disk, Disk::Consistent | Disk::Outdated) {
                // Also if the peer is empty or has no disk.
                own.disk = Disk::UpToDate;
            }
        }
    }

    /// Ends a resynchronisation, or declares two new copies identical.
    pub fn synchronize(&mut self, source: usize, target: usize) {
        let has_all_writes = self.0[source].stored.has_all_writes;
        for (host, own) in self.0.iter_mut().enumerate() {
            own.stored.history = History::Blank;
            if host == source || host == target {
                (own.disk, own.stored.history) = (Disk::UpToDate, History::Shared);
                own.stored.has_all_writes = has_all_writes && !own.stored.has_gap;
            }
        }
    }

    /// The hosts that would store a write that this one acknowledges; `None` if it would block or fail.
    pub fn writes_to(&self, host: usize) -> Option<[bool; HOSTS]> {
        let own = &self.0[host];
        let awaits_peer =
            own.link == Link::Connected && own.partner.is_none() && own.peer_disk != Disk::Diskless;
        let stores = std::array::from_fn(|other| {
            (other == host || self.partner(host) == Some(other)) && self.0[other].disk == Disk::UpToDate
        });
        (own.is_primary && !own.is_suspended && !awaits_peer && stores.contains(&true)).then_some(stores)
    }

    /// Exchanges the states over working connections, starts data generations, and writes the metadata.
    pub fn settle(&mut self) {
        for host in 0..HOSTS {
            if let Some(peer) = self.partner(host).map(|partner| self.0[partner]) {
                let own = &mut self.0[host];
                (own.peer_disk, own.peer_is_primary) = (peer.disk, peer.is_primary);
                own.matches_peer = own.disk == Disk::Diskless && peer.disk == Disk::UpToDate;
            }
            let own = self.0[host];
            let is_alone = own.link != Link::Connected || own.peer_disk == Disk::Diskless;
            let is_written = (own.is_primary && !own.is_suspended) || own.peer_is_primary;
            if is_alone && is_written && own.disk == Disk::UpToDate && !own.has_changed() {
                let is_later = self.0.iter().any(Resource::has_changed);
                self.0[host].stored.history = if is_later { History::ChangedLater } else { History::Changed };
                self.0
                    .iter_mut()
                    .filter(|other| other.partner.is_none())
                    .for_each(|it| it.matches_peer = false);
            }
            let own = &mut self.0[host];
            if !matches!(own.disk, Disk::Diskless | Disk::Unknown) {
                own.stored.disk = own.disk.min(Disk::Consistent);
                own.stored.peer_is_outdated = matches!(own.peer_disk, Disk::Inconsistent | Disk::Outdated);
            }
        }
    }
}
