//! Passes the connection attempts that arrive during a planned move to the next host of a virtual IP.
//!
//! No host has the address for a moment, and a client whose SYN is lost waits a second before it sends another. This program runs on
//! the old host, and keeps those frames until another host announces the address. It never claims the address or responds for it.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use muster_base::clock;
use muster_core::spec::VipSpec;
use muster_guard::lan::frame::{self, NeighbourMessage};
use muster_guard::lan::{self, segment::Syn};
use nix::sys::socket::{MsgFlags, recv};
use serde::{Deserialize, Serialize};

use super::link::{Link, Received};
use super::orders::Orders;
use super::{HoldError, Interfaces, failed};

/// The subcommand of `muster`.
pub const SUBCOMMAND: &str = "relay-connections";
/// How long the announcement is awaited. It covers the wait for a moment without connections.
const MOVE_TIME: Duration = Duration::from_secs(15);
/// How long frames are passed on after the announcement, for neighbours that miss its first copies.
const LINGER_TIME: Duration = Duration::from_millis(1500);
/// The first frames are sent again after this time. The kernel of the next host activates an IPv6 address asynchronously, and drops
/// the frames that arrive before. To a server that has received both, the second is an ordinary retransmission.
const REPEAT_AFTER: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// An older frame is dropped, because this host has probably served it.
const MAX_AGE: Duration = Duration::from_secs(5);
/// The most frames that are kept. The clients of older ones retransmit.
const MAX_FRAMES: usize = 1024;

/// The address that is about to move.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    address: IpAddr,
    interface: Option<String>,
}

impl From<&VipSpec> for Request {
    fn from(vip: &VipSpec) -> Self {
        Self { address: vip.address, interface: vip.interface.clone() }
    }
}

/// The agent gets this response as soon as frames are captured.
pub type Response = Result<(), String>;

/// Serves the request of the agent that listens on `socket`.
///
/// # Errors
/// If the agent or the network cannot be used.
pub fn run(socket: &Path) -> io::Result<()> {
    let (mut agent, request) = crate::exchange::receive(socket)?;
    let Request { address, interface } = serde_json::from_slice(&request)?;
    let opened = open(&VipSpec { interface, ..VipSpec::new(address) });
    let response: Response = opened.as_ref().map(drop).map_err(ToString::to_string);
    agent.write_all(&serde_json::to_vec(&response)?)?;
    drop(agent);
    opened.and_then(|(link, syns)| relay(address, &link, &syns)).map_err(io::Error::other)
}

fn open(vip: &VipSpec) -> Result<(Link, OwnedFd), HoldError> {
    let interfaces = Interfaces::read()?;
    let link = Link::open(vip, interfaces.locate(vip)?, interfaces.macs())?;
    let syns =
        lan::open_syn_socket(vip.address, link.interface.index).map_err(failed("listen on the LAN"))?;
    Ok((link, syns))
}

fn relay(address: IpAddr, link: &Link, syns: &OwnedFd) -> Result<(), HoldError> {
    let no_orders = Orders::new(None);
    let mut kept = VecDeque::new();
    let mut next_host = None;
    let mut repetition = None;
    let mut end = clock::monotonic() + MOVE_TIME;
    while clock::monotonic() < end {
        if let Some(Received::Vip(NeighbourMessage::Claim { by })) =
            link.receive(POLL_INTERVAL, &no_orders)?
            && next_host.is_none()
        {
            next_host = Some(by);
            end = clock::monotonic() + LINGER_TIME;
            repetition = Some((clock::monotonic() + REPEAT_AFTER, kept.clone()));
        }

        let now = clock::monotonic();
        let mut bytes = [0; frame::BYTES_MAX];
        for _ in 0..MAX_FRAMES {
            let Ok(length) = recv(syns.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) else { break };
            kept.extend(Syn::read(&bytes[..length], address, link.interface.mac).map(|syn| (now, syn)));
        }
        if let Some((_, first_frames)) = repetition.take_if(|(due, _)| now >= *due) {
            kept.extend(first_frames);
        }
        kept.retain(|(received, _)| now < *received + MAX_AGE);
        kept.drain(..kept.len().saturating_sub(MAX_FRAMES));

        if let Some(mac) = next_host {
            kept.drain(..).try_for_each(|(_, syn)| link.send(&syn.redirected(mac)))?;
        }
    }
    Ok(())
}
