//! Ends the connections that an isolated host can no longer serve. Its kernel keeps acknowledging the clients' data and keepalives,
//! so none of their timeouts would send them to another host.

use super::{Connection, Stage};
use crate::server::Server;

impl Server {
    /// Resets routed requests, and the connections of other machines to an exclusive instance, once the instance has been silent
    /// for as long as a new client would wait. A local client has no other host to try.
    pub(in crate::server) fn reset_silent(&mut self) {
        if !self.ports.values().any(|port| port.pool.has_silent_member(self.now, port.wait)) {
            return;
        }

        let silent = self.select(|connection| {
            let Stage::Open { member, .. } = &connection.stage else { return false };
            let Some(port) = self.ports.get(&connection.port) else { return false };
            port.pool.get(*member).is_some_and(|member| {
                member.is_silent(self.now, port.wait)
                    && (connection.port.is_route() || (member.backend.is_exclusive && !is_local(connection)))
            })
        });
        for key in silent {
            self.update_counters(self.connections[key].port, |counters| counters.instance_lost += 1);
            self.reset(key);
        }
    }
}

fn is_local(Connection { client, peer, .. }: &Connection) -> bool {
    peer.is_some_and(|peer| {
        peer.ip().is_loopback() || client.local_addr().is_ok_and(|own| own.ip() == peer.ip())
    })
}
