//! Probes a gateway on behalf of the agent, which may not open packet sockets.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use muster_core::spec::HostPath;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{MsgFlags, recv, send};
use serde::{Deserialize, Serialize};

use super::frame::{self, Mac, NeighbourMessage};
use super::{Neighbours, open_socket};
use crate::clock;

/// One lost frame must not disqualify a host.
const ATTEMPTS: usize = 3;
/// How long each attempt waits for the reply. Routers answer ARP from their CPU, which can be slow.
const REPLY_TIMEOUT: Duration = Duration::from_millis(200);

/// An ARP request or neighbour solicitation for a gateway.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GatewayProbe {
    /// The address that must answer.
    pub gateway: IpAddr,
    /// The sender address of the request.
    pub source: IpAddr,
    /// The index of the interface.
    pub interface: u32,
    /// The MAC address of the interface.
    pub mac: Mac,
}

impl GatewayProbe {
    /// Encodes the probe as an item of [`Request::Look`](crate::protocol::Request::Look). It counts as missing if the gateway does
    /// not reply.
    #[must_use]
    pub fn to_path(&self) -> HostPath {
        HostPath::Vip(serde_json::to_string(self).unwrap_or_default())
    }

    /// Runs a probe encoded by [`Self::to_path`]. Returns true if the gateway does not reply, and false if the probe cannot be sent.
    pub(crate) fn finds_silence(text: &str) -> bool {
        serde_json::from_str::<Self>(text).is_ok_and(|probe| matches!(probe.is_answered(), Ok(false)))
    }

    fn is_answered(&self) -> io::Result<bool> {
        let socket = open_socket(Neighbours::of(self.gateway), self.interface)?;
        let mut bytes = [0; frame::BYTES_MAX];
        for _ in 0..ATTEMPTS {
            send(
                socket.as_raw_fd(),
                &frame::request(self.gateway, self.mac, self.source),
                MsgFlags::empty(),
            )?;
            let begin_us = clock::monotonic_us();
            let elapsed = || Duration::from_micros(clock::monotonic_us().saturating_sub(begin_us));
            while let Some(left) = REPLY_TIMEOUT.checked_sub(elapsed()) {
                let timeout = PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO);
                if poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], timeout)? == 0 {
                    break;
                }
                let length = recv(socket.as_raw_fd(), &mut bytes, MsgFlags::empty())?;
                let message = frame::read(bytes.get(..length).unwrap_or_default(), self.gateway, &[self.mac]);
                if matches!(message, Some(NeighbourMessage::Claim { .. })) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
