//! Holds an address whose packets a router or a cloud delivers to this host. No link is involved.

use std::net::IpAddr;

use muster_base::{clock, notify};
use muster_guard::withdrawal::Order;

use super::device::Device;
use super::holder::CHECK_EVERY;
use super::orders::{IDLE_WAIT, Orders};
use super::tickles::Tickles;
use super::{GONE_WITHIN, HoldError, Interfaces, LOOKED_EVERY, is_absent, until_free};

/// Holds the address until a signal ends this process, and restores it if it is removed.
pub(super) fn hold(address: IpAddr, orders: &Orders, log: &dyn Fn(&str)) -> Result<(), HoldError> {
    Interfaces::read()?.check_unused(address)?;
    let idle = || orders.wait(IDLE_WAIT);
    let look = || orders.check_before_start(|| is_absent(address), idle);
    until_free(GONE_WITHIN, look, || orders.wait(LOOKED_EVERY))?;
    let mut device = Device::with(address)?;
    log(&format!("{address} is held as {}, and is not announced", device.name));
    notify::ready();
    let mut tickles = Tickles::start(address, log);
    loop {
        let tickle_at = tickles.as_mut().and_then(Tickles::send_due);
        let pause = tickle_at.map_or(CHECK_EVERY, |at| at.saturating_duration_since(clock::monotonic()));
        orders.wait(pause.min(CHECK_EVERY))?;
        if let Some(Order::Withdraw(number)) = orders.take() {
            device.withdraw()?;
            orders.stay_withdrawn(number, idle)?;
            device.restore();
            log(&format!("{address} is held again after a suspension"));
        }
        if !Interfaces::read()?.is_configured(&device.name, address) {
            let old = std::mem::replace(&mut device, Device::with(address)?);
            log(&format!("{} lost {address} or was down: restored as {}", old.name, device.name));
        }
    }
}
