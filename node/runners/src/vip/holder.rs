//! The holder's loop: answers and announces, verifies that clients can reach the address, and repairs faults where possible.

#[cfg(test)]
pub(super) mod tests;

use std::time::Duration;

use muster_core::spec::VipSpec;
use muster_guard::lan::frame::{self, Mac, NeighbourMessage};
use muster_guard::withdrawal::Order;
use tokio::time::Instant;

use super::device::{self, Device};
use super::interfaces::Interfaces;
use super::link::{Link, Received};
use super::orders::Orders;
use super::tickles::Tickles;
use super::{HoldError, LEASE_VARIABLE};
use muster_base::{clock, pause_file};

/// How often the interface, the address and the route are verified.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(250);
/// A fault that lasts this long ends the task. A shorter one, such as a bond changing its port, is cheaper than a failover.
const FAULT_GRACE: Duration = Duration::from_secs(1);
/// No fault ends the task for this long after a suspension. The ports of a switch do not all return at the same time.
const RESUME_GRACE: Duration = Duration::from_secs(3);
/// A gateway that answers is probed this often; one that does not, at every check.
const PROBE_EVERY: Duration = Duration::from_millis(450);
/// This many unanswered probes in a row end the task. They are counted, so that a stalled holder does not blame the gateway.
/// They last longer than the agents' own probes, so the scheduler knows by then if every host has lost the gateway.
const PROBES_LOST_MAX: u32 = 6;
/// A host that replies after the conflict check, but within this time, already had the address.
const LATE_ANSWER: Duration = Duration::from_secs(1);
/// The times of the announcements. A neighbour that updated its cache within the last second may ignore the first ones.
const ANNOUNCE_AT: [Duration; 7] = [
    Duration::ZERO,
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_millis(1100),
    Duration::from_millis(2500),
    Duration::from_secs(5),
    Duration::from_secs(10),
];
/// The interval of all later announcements, in case a switch has expired its entry.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(30);
/// The minimum interval between announcements against another host that claims the address, so that two hosts do not flood the
/// LAN.
const DEFENDED_EVERY: Duration = Duration::from_secs(10);

/// During a pause, the network is expected to be down, and the task waits for it.
fn is_paused() -> bool {
    std::env::var_os(pause_file::VARIABLE).is_some_and(|path| pause_file::is_paused(path.as_ref()))
}

/// See [`LEASE_VARIABLE`].
fn lease() -> Duration {
    let ms = std::env::var(LEASE_VARIABLE).ok().and_then(|text| text.parse().ok());
    Duration::from_millis(ms.unwrap_or(0))
}

/// A virtual IP that this process holds.
pub(super) struct Holder<'a> {
    vip: &'a VipSpec,
    log: &'a dyn Fn(&str),
    orders: &'a Orders,
    link: Link,
    device: Device,
    lease: Duration,
    resumed: Option<Instant>,
    started: Instant,
    announcements: Announcements,
    defended: Option<Instant>,
    faulty_since: Option<Instant>,
    probed: Instant,
    probes_lost: u32,
    /// The time of the first of those probes.
    silent_since: Instant,
}

/// A series of announcements according to [`ANNOUNCE_AT`].
struct Announcements {
    begin: Instant,
    sent: usize,
    next: Instant,
}

impl Announcements {
    fn starting(begin: Instant) -> Self {
        Self { begin, sent: 0, next: begin }
    }

    /// Whether one is to be sent now; if so it counts as sent.
    fn take_due(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next;
        if is_due {
            self.sent += 1;
            self.next = ANNOUNCE_AT.get(self.sent).map_or(now + ANNOUNCE_EVERY, |at| self.begin + *at);
        }
        is_due
    }
}

impl<'a> Holder<'a> {
    /// Configures the address on the host.
    pub fn take(
        vip: &'a VipSpec,
        link: Link,
        orders: &'a Orders,
        log: &'a dyn Fn(&str),
    ) -> Result<Self, HoldError> {
        let device = Device::with(vip.address)?;
        device::ensure_route(vip, link.interface.index)?;
        log(&format!("{} is held on {}, as {}", vip.address, link.interface.name, device.name));
        let now = clock::monotonic();
        Ok(Self {
            vip,
            log,
            orders,
            link,
            device,
            lease: lease(),
            resumed: None,
            started: now,
            announcements: Announcements::starting(now),
            defended: None,
            faulty_since: None,
            probed: now,
            probes_lost: 0,
            silent_since: now,
        })
    }

    /// Serves until the task is stopped or clients cannot reach the address.
    pub fn serve(&mut self) -> Result<(), HoldError> {
        let mut check_at = self.started + CHECK_EVERY;
        let mut tickles = Tickles::start(self.vip.address, self.log);
        loop {
            if let Some(Order::Withdraw(number)) = self.orders.take() {
                self.suspend(number)?;
            }
            let now = clock::monotonic();
            if now >= check_at {
                check_at = now + CHECK_EVERY;
                self.verify(now)?;
            }
            if self.announcements.take_due(now) {
                self.announce()?;
            }
            let tickle_at = tickles.as_mut().and_then(Tickles::send_due).unwrap_or(check_at);
            let wake_at = check_at.min(self.announcements.next).min(tickle_at);
            let limit = wake_at.saturating_duration_since(clock::monotonic());
            match self.link.receive(limit, self.orders)? {
                None => {}
                Some(Received::Gateway) => self.probes_lost = 0,
                Some(Received::Vip(NeighbourMessage::Request { by, from })) => {
                    self.link.send(&frame::answer(self.vip.address, self.link.interface.mac, by, from))?;
                }
                Some(Received::Vip(NeighbourMessage::Claim { by })) => self.defend(by)?,
            }
        }
    }

    /// Closes the socket. The address stays until the returned device is dropped.
    pub fn into_device(self) -> Device {
        self.device
    }

    /// Gives up the address until the guard orders it to be restored.
    fn suspend(&mut self, number: u64) -> Result<(), HoldError> {
        self.device.withdraw()?;
        self.orders.stay_withdrawn(number, || self.link.discard(self.orders))?;
        self.device.restore();
        let now = clock::monotonic();
        self.announcements = Announcements::starting(now);
        self.resumed = Some(now);
        self.faulty_since = None;
        self.probes_lost = 0;
        (self.log)(&format!("{} is held again after a suspension", self.vip.address));
        // The route to the subnet was removed with the address, or has expired.
        self.verify(now)
    }

    /// Whether a fault that began at `since` may be one of the whole network, before or after a suspension.
    fn may_be_blackout(&self, since: Instant, now: Instant) -> bool {
        (self.orders.socket().is_some() && now - since < self.lease)
            || self.resumed.is_some_and(|resumed| now - resumed < RESUME_GRACE)
    }

    fn announce(&self) -> Result<(), HoldError> {
        self.link.send(&frame::claim(self.vip.address, self.link.interface.mac))
    }

    fn defend(&mut self, by: Mac) -> Result<(), HoldError> {
        let address = self.vip.address;
        if self.vip.conflict_check && self.started.elapsed() < LATE_ANSWER {
            return Err(HoldError::Taken { address, by });
        }
        if self.defended.is_none_or(|last| last.elapsed() >= DEFENDED_EVERY) {
            (self.log)(&format!("{} also claims {address}", frame::text(by)));
            self.defended = Some(clock::monotonic());
            self.announce()?;
        }
        Ok(())
    }

    fn verify(&mut self, now: Instant) -> Result<(), HoldError> {
        match (self.repair(now), self.faulty_since) {
            (Ok(()), None) => self.probe_gateway(now),
            (Ok(()), Some(_)) => {
                (self.log)(&format!("{} is usable again", self.link.interface.name));
                // A switch forgets the addresses of a port that went down.
                self.announcements = Announcements::starting(now);
                self.faulty_since = None;
                self.probes_lost = 0;
                Ok(())
            }
            (Err(fault), None) => {
                (self.log)(&fault.to_string());
                self.faulty_since = Some(now);
                Ok(())
            }
            (Err(_), Some(since)) if self.may_be_blackout(since, now) => Ok(()),
            (Err(fault), Some(since)) if now - since >= FAULT_GRACE && !is_paused() => Err(fault),
            (Err(_), Some(_)) => Ok(()),
        }
    }

    /// Follows changes of the interface, and restores the address and its route. Fails if the interface is not usable.
    fn repair(&mut self, now: Instant) -> Result<(), HoldError> {
        let interfaces = Interfaces::read()?;
        let address = self.vip.address;
        let interface = interfaces.locate(self.vip)?;
        self.link.own = interfaces.macs();
        if interface != self.link.interface {
            let name = &interface.name;
            let mac = frame::text(interface.mac);
            let message = format!("the interface changed: announcing {address} on {name} with {mac}");
            self.link = Link::open(self.vip, interface, interfaces.macs())?;
            self.announcements = Announcements::starting(now);
            (self.log)(&message);
        }
        if !interfaces.is_configured(&self.device.name, address) {
            let old = std::mem::replace(&mut self.device, Device::with(address)?);
            (self.log)(&format!("{} lost {address} or was down: restored as {}", old.name, self.device.name));
        }
        device::ensure_route(self.vip, self.link.interface.index)
    }

    fn probe_gateway(&mut self, now: Instant) -> Result<(), HoldError> {
        let Some(gateway) = self.vip.gateway else { return Ok(()) };
        if self.probes_lost >= PROBES_LOST_MAX && is_paused() {
            // The switch may have forgotten the address meanwhile.
            self.probes_lost = 0;
            self.announcements = Announcements::starting(now);
        }
        if self.probes_lost >= PROBES_LOST_MAX && !self.may_be_blackout(self.silent_since, now) {
            return Err(HoldError::NoGateway { gateway, interface: self.link.interface.name.clone() });
        }

        if self.probes_lost > 0 || now - self.probed >= PROBE_EVERY {
            if self.probes_lost == 0 {
                self.silent_since = now;
            }
            self.probed = now;
            self.probes_lost += 1;
            self.link.send(&frame::request(gateway, self.link.interface.mac, self.vip.address))?;
        }
        Ok(())
    }
}
