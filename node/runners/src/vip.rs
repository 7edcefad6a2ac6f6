//! The runner of the `vip` driver: holds a virtual IP for as long as it runs, and answers ARP and NDP requests for it.
//!
//! The address is assigned to a device that the kernel removes when this process exits. This process answers the
//! neighbours' requests instead of the kernel, so host settings such as `arp_ignore` do not matter, IPv6 needs no
//! settings, and nothing is left behind (decision 31).
//!
//! The holder is not frozen during a suspension. It removes the address instead, on the guard's order (LEASES.md R29).

pub mod client_list;
mod connections;
mod device;
mod holder;
mod interfaces;
mod link;
mod orders;
pub mod relay;
mod tickles;
mod unannounced;

pub(crate) use device::set_mac_address;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use muster_core::spec::VipSpec;
use muster_core::spec::driver::vip as status;
use muster_guard::lan::frame::{self, Mac, NeighbourMessage};
use nix::sys::signal::{SigSet, Signal};

use self::holder::Holder;
pub use self::interfaces::Interfaces;
use self::link::{Link, Received};
use self::orders::Orders;
use crate::task_clock;
use muster_base::clock;
use muster_base::notify;

/// The environment variable that holds the lease's TTL in milliseconds. A holder that can be suspended tolerates a fault of the
/// network for that long, because a fault of the whole network leads to a suspension within that time.
pub const LEASE_VARIABLE: &str = "MUSTER_LEASE_TTL_MS";
/// Set if the address is in front of other services, whose requests are short. A graceful stop then lets them finish.
pub const FRONT_VARIABLE: &str = "MUSTER_FRONT_ADDRESS";
/// The limit of that wait. The agent has already waited for a moment without connections, so only the newest are left.
pub const LAST_REQUESTS: Duration = Duration::from_millis(500);

/// The signal of a graceful stop.
const STOP: Signal = Signal::SIGTERM;
/// The wait after each probe for an address conflict. On a LAN a reply takes less than a millisecond; every failover waits for
/// the full time.
const ANSWER_TIMES: [Duration; 2] = [Duration::from_millis(8); 2];
/// How long to wait for a killed holder, which has the address until the kernel has removed its device.
const GONE_WITHIN: Duration = Duration::from_secs(2);
/// The polling interval during that wait.
const LOOKED_EVERY: Duration = Duration::from_millis(20);

/// The address to hold.
#[derive(Clone, Debug, clap::Args)]
pub struct VipArgs {
    /// Virtual IP address
    address: IpAddr,
    /// Network interface [default: the one with an address in the virtual IP's subnet]
    #[arg(long)]
    interface: Option<String>,
    /// Add a route to the address's subnet of this prefix length
    #[arg(long)]
    prefix_length: Option<u32>,
    /// Exit when this neighbour stops responding
    #[arg(long)]
    gateway: Option<IpAddr>,
    /// Take the address even if another machine answers for it
    #[arg(long)]
    skip_conflict_check: bool,
    /// Only hold the address: no ARP or NDP, and no checks of a link
    #[arg(long)]
    unannounced: bool,
}

impl From<VipArgs> for VipSpec {
    fn from(args: VipArgs) -> Self {
        let VipArgs { address, interface, prefix_length, gateway, skip_conflict_check, unannounced } = args;
        Self {
            address,
            interface,
            prefix_length,
            gateway,
            conflict_check: !skip_conflict_check,
            announce: !unannounced,
        }
    }
}

/// Why an address cannot be held.
#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    /// Another host has the address.
    #[error("{address} is already in use by {}", frame::text(*by))]
    Taken {
        address: IpAddr,
        /// The MAC address that responded.
        by: Mac,
    },
    /// This host already has the address.
    #[error("{address} is already configured on {interface} of this host; use a free address")]
    Own {
        address: IpAddr,
        /// The interface that has it.
        interface: String,
    },
    /// This host has no link to its network.
    #[error(
        "no interface of this host has an address in the network of {0}; set interface and prefix_length"
    )]
    NoNetwork(IpAddr),
    /// The interface does not exist, or has no neighbours.
    #[error("the host has no interface {0} with a hardware address")]
    NoInterface(String),
    /// The interface is administratively down.
    #[error("{0} is down")]
    Down(String),
    /// The interface has no link.
    #[error("{0} has no carrier")]
    NoCarrier(String),
    /// Replies would not reach clients in the subnet of the address.
    #[error(
        "{interface} is not in the subnet of {address}, and the host has no route to it; set prefix_length"
    )]
    NoRoute {
        address: IpAddr,
        /// The interface that was named.
        interface: String,
    },
    /// The interface does not even have a link-local IPv6 address.
    #[error("IPv6 is disabled on {0}")]
    NoIpv6(String),
    /// The gateway does not respond.
    #[error("the gateway {gateway} does not respond on {interface}")]
    NoGateway {
        /// Its address.
        gateway: IpAddr,
        /// The interface on which it was probed.
        interface: String,
    },
    /// The device for the address cannot be created.
    #[error("cannot create a TUN device with /dev/net/tun: {0}")]
    NoTun(#[source] io::Error),
    /// The holder was asked to stop.
    #[error("it was stopped")]
    Stopped,
    /// A system operation failed.
    #[error("cannot {step}: {source}")]
    System {
        /// The step, as a verb phrase.
        step: &'static str,
        source: io::Error,
    },
}

impl HoldError {
    /// The exit status from which the agent determines the cause.
    #[must_use]
    pub fn exit_status(&self) -> u8 {
        let status = match self {
            Self::Taken { .. } => status::TAKEN,
            Self::Own { .. } => status::OWN,
            Self::NoNetwork(_) | Self::NoInterface(_) => status::NO_NETWORK,
            Self::Down(_) => status::DOWN,
            Self::NoCarrier(_) => status::NO_CARRIER,
            Self::NoRoute { .. } => status::NO_ROUTE,
            Self::NoIpv6(_) => status::NO_IPV6,
            Self::NoGateway { .. } => status::NO_GATEWAY,
            Self::NoTun(source) | Self::System { source, .. }
                if source.kind() == io::ErrorKind::PermissionDenied =>
            {
                status::NOT_PERMITTED
            }
            Self::NoTun(_) => status::NO_TUN,
            Self::Stopped | Self::System { .. } => 1,
        };
        u8::try_from(status).unwrap_or(1)
    }
}

fn failed<E: Into<io::Error>>(step: &'static str) -> impl Fn(E) -> HoldError {
    move |source| HoldError::System { step, source: source.into() }
}

/// Holds the address until this process is terminated. `log` receives messages for operators.
///
/// # Errors
/// [`HoldError`].
pub fn run(vip: &VipSpec, log: impl Fn(&str)) -> Result<(), HoldError> {
    let orders = Orders::from_standard_input()?;
    if !vip.announce {
        return unannounced::hold(vip.address, &orders, &log);
    }
    let interfaces = Interfaces::read()?;
    let address = vip.address;
    let link = Link::open(vip, interfaces.check(vip)?, interfaces.macs())?;
    if vip.prefix_length.is_none() && !interfaces.is_on_link(&link.interface.name, address) {
        log(&format!(
            "{} is not in the subnet of {address}: replies follow the host's other routes; set prefix_length to \
             reach that subnet directly",
            link.interface.name
        ));
    }
    let look = || orders.check_before_start(|| is_free(&link, vip, &orders), || link.discard(&orders));
    until_free(GONE_WITHIN, look, || pass(&link, LOOKED_EVERY, &orders))?;
    let mut holder = Holder::take(vip, link, &orders, &log)?;
    notify::ready();
    let stop = SigSet::from(STOP);
    stop.thread_block().map_err(failed("install signal handlers"))?;
    let ended = holder.serve();
    if matches!(ended, Err(HoldError::Stopped)) {
        // The kernel takes 10 ms or more to close the socket, and clients are served meanwhile. Then the signal terminates this
        // process.
        let device = holder.into_device();
        if std::env::var_os(FRONT_VARIABLE).is_some() {
            connections::await_idle(address, LAST_REQUESTS);
        }
        if let Err(error) = connections::close_all(&device) {
            log(&format!(
                "cannot reset all connections to {address}, so some clients will wait for their timeouts: {error}"
            ));
        }
        let _removed_by_the_exit = device.withdraw();
        stop.thread_unblock().map_err(failed("stop"))?;
    }
    ended
}

/// Repeats the check for as long as a killed holder may still have the address.
fn until_free(
    limit: Duration,
    look: impl Fn() -> Result<(), HoldError>,
    pause: impl Fn() -> Result<(), HoldError>,
) -> Result<(), HoldError> {
    let begin = task_clock::now();
    loop {
        match look() {
            Err(HoldError::Own { .. } | HoldError::Taken { .. }) if begin.elapsed() < limit => pause()?,
            outcome => return outcome,
        }
    }
}

/// Waits, and discards the replies that arrive meanwhile because they are outdated.
fn pass(link: &Link, time: Duration, orders: &Orders) -> Result<(), HoldError> {
    let begin = clock::monotonic();
    while link.receive(time.saturating_sub(begin.elapsed()), orders)?.is_some() {}
    Ok(())
}

/// Fails if any interface of this host has the address.
fn is_absent(address: IpAddr) -> Result<(), HoldError> {
    match Interfaces::read()?.owners(address).next() {
        Some(interface) => Err(HoldError::Own { address, interface: interface.to_owned() }),
        None => Ok(()),
    }
}

fn is_free(link: &Link, vip: &VipSpec, orders: &Orders) -> Result<(), HoldError> {
    let address = vip.address;
    is_absent(address)?;
    if !vip.conflict_check {
        return Ok(());
    }
    for time in ANSWER_TIMES {
        let begin = clock::monotonic();
        link.send(&frame::question(address, link.interface.mac))?;
        while let Some(received) = link.receive(time.saturating_sub(begin.elapsed()), orders)? {
            if let Received::Vip(NeighbourMessage::Claim { by }) = received {
                return Err(HoldError::Taken { address, by });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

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

    /// Returns the number of checks until the wait ended, and whether the address was free then.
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
    fn address_conflict_is_retried_until_the_deadline() {
        const LONG: Duration = Duration::from_secs(3600);
        assert_eq!(looks(LONG, 0, own), (1, true));
        assert_eq!(looks(LONG, 3, own), (4, true));
        assert_eq!(looks(LONG, 3, taken), (4, true));
        assert_eq!(looks(Duration::ZERO, 3, own), (1, false));
        assert_eq!(looks(LONG, 3, || HoldError::NoNetwork(address())), (1, false), "that does not pass");
    }

    #[test]
    fn vip_errors_name_their_cause() {
        let message = |interface: Option<&str>, error: HoldError| {
            let vip = VipSpec { interface: interface.map(str::to_owned), ..VipSpec::new(address()) };
            vip.meaning(error.exit_status().into()).unwrap()
        };
        assert!(
            message(None, own())
                .starts_with("10.0.0.50 is already configured on the host; use a free address")
        );
        assert!(message(None, taken()).starts_with("another machine has 10.0.0.50"));
        let elsewhere = HoldError::NoNetwork(address());
        assert_eq!(message(None, elsewhere), "the host is not on a network that contains 10.0.0.50");
        let misnamed = HoldError::NoInterface("eth9".to_owned());
        assert_eq!(message(Some("eth9"), misnamed), "the host has no interface eth9 with a hardware address");
        let eth1 = || "eth1".to_owned();
        assert_eq!(message(Some("eth1"), HoldError::Down(eth1())), "eth1 is down");
        assert_eq!(message(None, HoldError::NoCarrier(eth1())), "the interface of 10.0.0.50 has no carrier");
        let no_tun = |kind: io::ErrorKind| message(None, HoldError::NoTun(kind.into()));
        assert!(no_tun(io::ErrorKind::NotFound).contains("/dev/net/tun"));
        assert!(no_tun(io::ErrorKind::PermissionDenied).contains("CAP_NET_ADMIN"));
    }
}
