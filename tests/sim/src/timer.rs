//! The kernel timer that enforces a lease. The guard arms it at every renewal, and at a heartbeat if there was no renewal since
//! the previous one. It kills the tasks that a stalled guard leaves running (R4). A time daemon may slew its clock at any moment.

use muster_core::id::{Epoch, NodeId};
use muster_core::lease::Phase;
use muster_core::time::HostInstant;

use super::clocks::{MS, Slew, Time};
use super::events::Event;
use super::guards::KERNEL_KILLS_WITHIN;
use super::host::{Death, Host};
use super::suspension::Suspension;
use super::world::{World, log_event};

/// ρ, in parts per million.
const RHO_PPM: u64 = 10_000;
/// One, in parts per million.
const ONE_PPM: u64 = 1_000_000;

impl World {
    /// The guard has read its clocks and is about to arm the timer. It may stall between the two steps.
    pub(super) fn will_arm(&mut self, id: NodeId, now: HostInstant) {
        let at = self.now;
        let assumes_worst = self.protocol.habits.timer_assumes_worst_slew;
        let Some(host) = self.hosts.get_mut(&id) else { return };
        if host.suspension().is_some_and(Suspension::holds_timer) {
            return;
        }
        let value = if assumes_worst { sound_value(host, now) } else { value_for_observed_drift(host, now) };
        let Some(value) = value else { return };
        let epoch = host.epoch;
        let confirms = host.lease().and_then(|lease| lease.unconfirmed_epoch());
        if let Some((first, _)) = host.stall_before_arming {
            host.guard_frozen_until = at + first;
            log_event!(self, "host {id}: the guard stalls before it arms the timer");
        }
        let left = value.saturating_sub(now.boottime_ns);
        self.after(MS / 50, Event::Arm { host: id, epoch, value, left, confirms });
    }

    /// The guard arms the shim's timer, and then confirms the epoch that it held when it computed the value (R15).
    pub(super) fn guard_arms(
        &mut self,
        id: NodeId,
        epoch: u64,
        value: u64,
        left: u64,
        confirms: Option<Epoch>,
    ) {
        let number = self.number();
        let absolute = self.protocol.habits.absolute_timer;
        let at = self.now;
        let Some(host) = self.hosts.get_mut(&id).filter(|host| host.epoch == epoch && host.guard.is_some())
        else {
            return;
        };
        let value = if absolute { value } else { host.now(at).boottime_ns + left };
        host.timer = Some((value, number));
        if let Some((lease, epoch)) = host.guard.as_mut().and_then(|guard| guard.lease.as_mut()).zip(confirms)
        {
            lease.confirm_epoch(epoch);
        }
        let stall = host.stall_before_arming.take();
        if let Some((_, second)) = stall {
            host.guard_frozen_until = at + second;
        }
        self.expect_timer(id);
        if stall.is_some() && self.rng.percent(50) {
            self.slew_host(id, Slew::WORST);
        }
    }

    /// Fires the shim's timer if it is due.
    pub(super) fn timer_due(&mut self, id: NodeId, number: u64) {
        let at = self.now;
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let Some((value, _)) = host.timer.filter(|(_, armed)| *armed == number) else { return };
        if host.now(at).boottime_ns < value {
            self.expect_timer(id);
            return;
        }
        host.timer = None;
        host.shim_dead = true;
        if !host.tasks.is_empty() {
            log_event!(self, "host {id}: the kernel's timer kills what the guard left alive");
            self.kill_all(id, KERNEL_KILLS_WITHIN, Death::Lease);
        }
    }

    /// Changes the slew of a host's clock.
    pub(super) fn slew_host(&mut self, id: NodeId, slew: Slew) {
        let at = self.now;
        let Some(host) = self.hosts.get_mut(&id).filter(|host| host.machine_frozen_until <= at) else {
            return;
        };
        host.clocks.slew(at, slew);
        self.tally.fault("clock of a host slewed");
        log_event!(self, "host {id}: a time daemon slews: {slew:?}");
        self.expect_timer(id);
    }

    /// Schedules the timer's expiry according to the current rate of its clock.
    pub(super) fn expect_timer(&mut self, id: NodeId) {
        let Some(host) = self.hosts.get(&id) else { return };
        let Some((value, number)) = host.timer else { return };
        let due = host.clocks.when_boottime(value).max(self.now + 1);
        self.after(due - self.now, Event::Timer { host: id, number });
    }
}

fn sound_value(host: &mut Host, now: HostInstant) -> Option<u64> {
    host.guard.as_mut()?.lease.as_mut()?.timer_boottime_ns(now)
}

/// The timer value of a guard that corrects only for ρ and the current divergence of its clocks.
fn value_for_observed_drift(host: &mut Host, now: HostInstant) -> Option<u64> {
    let sigma_ppm = host.clocks.divergence_ppm() + RHO_PPM;
    let lease = host.guard.as_mut()?.lease.as_mut()?;
    let kill_at = lease.kill_at()?;
    if lease.phase(now) != Phase::Active {
        return Some(now.boottime_ns);
    }
    let left = Time::try_from(kill_at.shortest_since(now).as_nanos()).ok()?;
    Some(now.boottime_ns + left * ONE_PPM / (ONE_PPM + sigma_ppm))
}
