//! The hosts with ordered certificates, sorted by the time of their next order or request for renewal information.
//!
//! It follows the differences between states, so its work is proportional to the routes and hosts that have changed.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use muster_core::id::{Revision, ServiceName};
use muster_core::spec::route::{CertificateSource, Host};
use muster_core::state::State;
use muster_core::state::ingress::{IngressSettings, ManagedHost};
use muster_core::state::service::Service;
use muster_core::time::Timestamp;

/// The pause after a task whose host is still due, for example because its order could not be recorded.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A host that is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Due {
    pub host: Host,
    pub work: Work,
    /// When it became due.
    pub since: Timestamp,
    /// The oldest current revision of a service that routes it.
    pub declared: Revision,
}

/// The reason why a host is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Order a certificate.
    Order,
    /// Request the renewal information for the certificate of this order.
    Check(Revision),
}

/// When to request the renewal information for the certificate of an order again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NextCheck {
    pub order: Revision,
    pub at: Timestamp,
}

#[derive(Default)]
struct Entry {
    /// The services that route the host, and their revisions.
    services: BTreeMap<ServiceName, Revision>,
    next_check: Option<NextCheck>,
    /// Its time in the queue.
    queued: Option<Timestamp>,
}

/// It is empty while the cluster orders no certificates.
#[derive(Default)]
pub(super) struct OrderQueue {
    settings: Arc<IngressSettings>,
    clock_corrected: Revision,
    services: OrdMap<ServiceName, Arc<Service>>,
    managed: OrdMap<Host, Arc<ManagedHost>>,
    entries: BTreeMap<Host, Entry>,
    queue: BTreeSet<(Timestamp, Host)>,
}

impl OrderQueue {
    /// Applies the changes since the previous state.
    pub(super) fn follow(&mut self, state: &State, now: Timestamp) {
        let settings = Arc::clone(&state.ingress.settings);
        let clock_corrected = state.clock_corrected;
        let is_active = state.check_orders().is_ok();
        // All renewal information is then requested again, which also updates the account's contact address.
        if !is_active || settings != self.settings || clock_corrected != self.clock_corrected {
            *self = Self { settings, clock_corrected, ..Self::default() };
        }
        if !is_active {
            return;
        }
        let services = std::mem::replace(&mut self.services, state.services.clone());
        let managed = std::mem::replace(&mut self.managed, state.ingress.hosts.clone());
        let mut changed: BTreeSet<&Host> =
            managed.diff(&state.ingress.hosts).map(|it| sides(&it).0).collect();
        for (name, old, new) in services.diff(&state.services).map(|it| sides(&it)) {
            let is_same = |(old, new): (&Arc<Service>, &Arc<Service>)| {
                old.declared == new.declared && Arc::ptr_eq(&old.spec, &new.spec)
            };
            if old.zip(new).is_some_and(is_same) {
                continue;
            }
            for host in old.into_iter().flat_map(|old| acme_hosts(old)) {
                self.entries.get_mut(host).and_then(|entry| entry.services.remove(name));
                changed.insert(host);
            }
            let Some(new) = new else { continue };
            for host in acme_hosts(new) {
                self.entries.entry(host.clone()).or_default().services.insert(name.clone(), new.declared);
                changed.insert(host);
            }
        }
        changed.into_iter().for_each(|host| self.schedule(state, host, now));
    }

    /// The time at which the next host is due.
    pub(super) fn next(&self) -> Option<Timestamp> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// Removes the host that has been due for the longest time from the queue. [`Self::finish`] or a change returns it.
    pub(super) fn take_due(&mut self, state: &State, now: Timestamp) -> Option<Due> {
        while self.next()? <= now {
            let (since, host) = self.queue.pop_first()?;
            let entry = self.entries.get_mut(&host)?;
            entry.queued = None;
            let declared = entry.services.values().min().copied().unwrap_or_default();
            let check = next_check(state, &host, entry).filter(|check| check.at <= now);
            if state.next_order(&host) <= now {
                return Some(Due { host, work: Work::Order, since, declared });
            } else if let Some(check) = check {
                return Some(Due { host, work: Work::Check(check.order), since, declared });
            }
            self.schedule(state, &host, now);
        }
        None
    }

    /// Returns a host to the queue after its task has ended.
    pub(super) fn finish(&mut self, state: &State, host: &Host, check: Option<NextCheck>, now: Timestamp) {
        let Some(entry) = self.entries.get_mut(host) else { return };
        entry.next_check = check.or(entry.next_check);
        if let Some(at) = entry.queued.take() {
            self.queue.remove(&(at, host.clone()));
        }
        self.schedule(state, host, now.plus(RETRY_PAUSE));
    }

    /// A host that is already waiting keeps its position in the queue.
    fn schedule(&mut self, state: &State, host: &Host, earliest: Timestamp) {
        let Some(entry) = self.entries.get_mut(host) else { return };
        let previous = entry.queued.take();
        if let Some(at) = previous {
            self.queue.remove(&(at, host.clone()));
        }
        if entry.services.is_empty() {
            self.entries.remove(host);
            return;
        }
        let order = state.next_order(host);
        let due = next_check(state, host, entry).map_or(order, |check| check.at.min(order));
        let at = due.max(previous.map_or(earliest, |previous| previous.min(earliest)));
        entry.queued = Some(at);
        self.queue.insert((at, host.clone()));
    }
}

/// A certificate of the configured CA is checked at once, and then at the time that the CA has asked for.
fn next_check(state: &State, host: &Host, entry: &Entry) -> Option<NextCheck> {
    let issued = state.ingress.hosts.get(host)?.certificate.as_ref()?;
    let known = entry.next_check.filter(|check| check.order == issued.order);
    let check = known.unwrap_or(NextCheck { order: issued.order, at: Timestamp(0) });
    (issued.directory == state.ingress.settings.directory()).then_some(check)
}

fn acme_hosts(service: &Service) -> impl Iterator<Item = &Host> {
    service
        .spec
        .routes()
        .filter(|route| *route.certificate == CertificateSource::Acme)
        .map(|route| route.host)
}

/// The key of a change, and its old and new values.
fn sides<'a, K, V>(change: &DiffItem<'a, 'a, K, V>) -> (&'a K, Option<&'a V>, Option<&'a V>) {
    match *change {
        DiffItem::Add(key, new) => (key, None, Some(new)),
        DiffItem::Update { old: (_, old), new: (key, new) } => (key, Some(old), Some(new)),
        DiffItem::Remove(key, old) => (key, Some(old), None),
    }
}
