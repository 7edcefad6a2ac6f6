//! Probes lost instances that still have connections. Their host may only have lost its contact with the voters, so the
//! connections are reset only if a connect fails too.

use std::io;
use std::time::Instant;

use mio::event::Event;
use mio::net::TcpStream;

use super::connections::{connect, connect_result};
use super::{Server, Source};
use crate::policy::{MemberId, Verdict};

/// The most probes at one time. Each takes an open file.
pub(super) const MAX_PROBES: usize = 32;

pub(super) struct Probe {
    pub port: u16,
    member: MemberId,
    socket: TcpStream,
    started: Instant,
    deadline: Instant,
}

impl Server {
    /// Queues the instances that need a probe, unless the previous ones are still queued.
    pub(super) fn find_suspects(&mut self) {
        if self.suspects.is_empty() {
            for (number, port) in &self.ports {
                self.suspects.extend(port.pool.suspects().map(|member| (*number, member)));
            }
        }
    }

    pub(super) fn start_probes(&mut self) {
        while self.probes.len() < MAX_PROBES
            && let Some((port, member)) = self.suspects.pop_front()
        {
            let is_probed = self.probes.iter().any(|(_, probe)| (probe.port, probe.member) == (port, member));
            let Some(pool) = self.ports.get_mut(&port).map(|port| &mut port.pool) else { continue };
            let Some(suspect) = pool.get(member).filter(|it| it.verdict() == Verdict::Probe && !is_probed)
            else {
                continue;
            };
            let (address, source) = (suspect.backend.address, Source::Probe(self.probes.vacant_key()));
            pool.acquire(member, self.now, self.connect_timeout);
            match connect(address, self.poll.registry(), source) {
                Ok(socket) => {
                    let (started, deadline) = (self.now, self.now + self.connect_timeout);
                    self.probes.insert(Probe { port, member, socket, started, deadline });
                    self.timers.insert((deadline, source));
                }
                Err(error) => {
                    self.record_connect(port, member, self.now, Err(&error));
                    self.release(port, member);
                }
            }
        }
    }

    pub(super) fn handle_probe(&mut self, key: usize, event: &Event) {
        if let Some(result) = self.probes.get(key).and_then(|probe| connect_result(&probe.socket, event)) {
            self.finish_probe(key, result);
        }
    }

    pub(super) fn finish_probe(&mut self, key: usize, result: io::Result<()>) {
        let Some(probe) = self.probes.try_remove(key) else { return };
        self.timers.remove(&(probe.deadline, Source::Probe(key)));
        self.record_connect(probe.port, probe.member, probe.started, result.as_ref().copied());
        self.release(probe.port, probe.member);
    }
}
