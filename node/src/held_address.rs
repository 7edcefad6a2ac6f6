//! What a task of the driver `vip` runs: holds an address of the LAN while it lives, and answers for it.
//!
//! The address lies on a device that the kernel removes with this process. What neighbours ask is answered here, not by the kernel:
//! settings of the host such as `arp_ignore` don't matter, IPv6 needs none, and nothing is left behind (decision 31).

mod device;
mod frame;
mod link;

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use muster_core::spec::driver::vip::{NO_NETWORK, OWN, TAKEN};
use nix::sys::signal::{SigSet, Signal};

use self::device::Device;
use self::frame::{Heard, Mac};
use self::link::Link;
use crate::{clock, notify};

/// What an orderly stop sends.
const STOP: Signal = Signal::SIGTERM;
/// Neighbours are asked so often whether somebody has the address, and have so long to say so. On a LAN that takes them less than a
/// millisecond; every failover takes all of it.
const ANSWER_TIMES: [Duration; 2] = [Duration::from_millis(8); 2];
/// Who answers later than that, but within this time, had it before, too.
const LATE_ANSWER: Duration = Duration::from_secs(1);
/// Who was killed has the address until the kernel has taken its device down. So long that is waited for,
const GONE_WITHIN: Duration = Duration::from_secs(2);
/// and looked for this often.
const LOOKED_EVERY: Duration = Duration::from_millis(20);
/// When neighbours are told. One that learned something within the last second may ignore the first times.
const TOLD_AT: [Duration; 7] = [
    Duration::ZERO,
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_millis(1100),
    Duration::from_millis(2500),
    Duration::from_secs(5),
    Duration::from_secs(10),
];
/// And for ever after that: a switch may have forgotten.
const TOLD_EVERY: Duration = Duration::from_secs(30);
/// Against another one that claims the address the neighbours are told this often at most, so that two don't shout at each other.
const DEFENDED_EVERY: Duration = Duration::from_secs(10);

/// Why an address can't be held.
#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    /// Somebody else has it.
    #[error("{address} is taken: {} has it", frame::text(*by))]
    Taken {
        /// The address.
        address: IpAddr,
        /// Who answered.
        by: Mac,
    },
    /// This host has it already.
    #[error("this host itself has {address} on {interface}; use a free one")]
    Own {
        /// The address.
        address: IpAddr,
        /// Where it is.
        interface: String,
    },
    /// This host has no link to its network.
    #[error("no interface of this host has an address in the network of {0}; name one: interface = \"eth0\"")]
    NoNetwork(IpAddr),
    /// The interface is not there, or has no neighbours.
    #[error("the host has no interface {0} with a hardware address")]
    NoInterface(String),
    /// The interface is not the one any more on which the address was held.
    #[error("the interface {0} was removed or made anew")]
    Replaced(String),
    /// It is told to stop.
    #[error("it was stopped")]
    Stopped,
    /// A step failed in the system.
    #[error("cannot {step}: {source}")]
    System {
        /// The step, as a verb phrase.
        step: &'static str,
        /// What the system said.
        source: io::Error,
    },
}

impl HoldError {
    /// The exit status by which the agent knows what was in the way.
    #[must_use]
    pub fn exit_status(&self) -> u8 {
        let status = match self {
            Self::Taken { .. } => TAKEN,
            Self::Own { .. } => OWN,
            Self::NoNetwork(_) | Self::NoInterface(_) => NO_NETWORK,
            Self::Replaced(_) | Self::Stopped | Self::System { .. } => 1,
        };
        u8::try_from(status).unwrap_or(1)
    }
}

fn failed<E: Into<io::Error>>(step: &'static str) -> impl Fn(E) -> HoldError {
    move |source| HoldError::System { step, source: source.into() }
}

/// Holds the address until this process is ended. `said` is told what operators may want to know.
///
/// # Errors
/// [`HoldError`].
pub fn run(address: IpAddr, interface: Option<&str>, said: impl Fn(&str)) -> Result<(), HoldError> {
    let link = Link::find(address, interface)?;
    until_free(GONE_WITHIN, || is_free(&link, address), || pass(&link, address, LOOKED_EVERY))?;
    // It is there while this lives.
    let device = Device::with(address)?;
    said(&format!("{address} is held on {}, as {}", link.name, device.name));
    notify::ready();
    let stop = SigSet::from(STOP);
    stop.thread_block().map_err(failed("hear signals"))?;
    let ended = answer(&link, address, said);
    if matches!(ended, Err(HoldError::Stopped)) {
        // The kernel takes 10 ms and more to close the socket: clients are served meanwhile. Then the signal ends this process.
        drop(link);
        stop.thread_unblock().map_err(failed("stop"))?;
    }
    ended
}

/// Looks again and again for as long as a holder that was killed may still have the address.
fn until_free(
    limit: Duration,
    look: impl Fn() -> Result<(), HoldError>,
    pause: impl Fn() -> Result<(), HoldError>,
) -> Result<(), HoldError> {
    let begin = clock::monotonic();
    loop {
        match look() {
            Err(HoldError::Own { .. } | HoldError::Taken { .. }) if begin.elapsed() < limit => pause()?,
            outcome => return outcome,
        }
    }
}

/// Lets time pass. Answers that come meanwhile are about what was.
fn pass(link: &Link, address: IpAddr, time: Duration) -> Result<(), HoldError> {
    let begin = clock::monotonic();
    while link.hear(address, time.saturating_sub(begin.elapsed()))?.is_some() {}
    Ok(())
}

fn is_free(link: &Link, address: IpAddr) -> Result<(), HoldError> {
    if let Some(interface) = link::own_interface(address)? {
        return Err(HoldError::Own { address, interface });
    }
    for time in ANSWER_TIMES {
        let begin = clock::monotonic();
        link.send(&frame::question(address, link.mac))?;
        while let Some(heard) = link.hear(address, time.saturating_sub(begin.elapsed()))? {
            if let Heard::Claim { by } = heard {
                return Err(HoldError::Taken { address, by });
            }
        }
    }
    Ok(())
}

fn answer(link: &Link, address: IpAddr, said: impl Fn(&str)) -> Result<(), HoldError> {
    let begin = clock::monotonic();
    let (mut told, mut next, mut defended) = (0, Duration::ZERO, None);
    loop {
        if begin.elapsed() >= next {
            link.send(&frame::claim(address, link.mac))?;
            told += 1;
            next = TOLD_AT.get(told).copied().unwrap_or_else(|| begin.elapsed() + TOLD_EVERY);
        }
        match link.hear(address, next.saturating_sub(begin.elapsed()))? {
            None => {}
            Some(Heard::Question { by, from }) => {
                link.send(&frame::answer(address, link.mac, by, from))?;
            }
            Some(Heard::Claim { by }) if begin.elapsed() < LATE_ANSWER => {
                return Err(HoldError::Taken { address, by });
            }
            Some(Heard::Claim { by }) => {
                let now = begin.elapsed();
                if defended.is_none_or(|last| now.saturating_sub(last) >= DEFENDED_EVERY) {
                    said(&format!("{} claims {address} as well", frame::text(by)));
                    link.send(&frame::claim(address, link.mac))?;
                    defended = Some(now);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use muster_core::spec::VipSpec;
    use muster_core::spec::driver::DriverTable;

    use super::*;

    fn address() -> IpAddr {
        "10.0.0.50".parse().unwrap()
    }

    fn own() -> HoldError {
        HoldError::Own { address: address(), interface: "eth0".to_owned() }
    }

    fn taken() -> HoldError {
        HoldError::Taken { address: address(), by: [2; 6] }
    }

    /// How often is looked before it comes to an end, and whether the address is free then.
    fn looks(limit: Duration, had: u32, by: fn() -> HoldError) -> (u32, bool) {
        let count = Cell::new(0);
        let look = || {
            count.set(count.get() + 1);
            if count.get() > had { Ok(()) } else { Err(by()) }
        };
        let is_free = until_free(limit, look, || Ok(())).is_ok();
        (count.get(), is_free)
    }

    #[test]
    fn who_was_killed_may_have_the_address_for_a_moment() {
        const LONG: Duration = Duration::from_secs(3600);
        assert_eq!(looks(LONG, 0, own), (1, true));
        assert_eq!(looks(LONG, 3, own), (4, true));
        assert_eq!(looks(LONG, 3, taken), (4, true));
        assert_eq!(looks(Duration::ZERO, 3, own), (1, false));
        assert_eq!(looks(LONG, 3, || HoldError::NoNetwork(address())), (1, false), "that does not pass");
    }

    #[test]
    fn operators_are_told_what_was_in_the_way() {
        let told = |interface: Option<&str>, error: HoldError| {
            let vip = VipSpec { address: address(), interface: interface.map(str::to_owned) };
            vip.meaning(error.exit_status().into()).unwrap()
        };
        assert!(told(None, own()).starts_with("the host itself has 10.0.0.50, use a free one"));
        assert!(told(None, taken()).starts_with("another machine has 10.0.0.50"));
        let elsewhere = HoldError::NoNetwork(address());
        assert_eq!(told(None, elsewhere), "the host is in no network with 10.0.0.50");
        let misnamed = HoldError::NoInterface("eth9".to_owned());
        assert_eq!(told(Some("eth9"), misnamed), "the host has no interface eth9 with a hardware address");
    }
}
