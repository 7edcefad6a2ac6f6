//! The HTTP parts of a connection from the ingress: finding a sticky request's affinity, and the balancer's own responses.

use std::io::Write;
use std::time::Duration;

use mio::Interest;
use mio::event::Event;

use super::{Connection, FLUSH_TIME, Stage};
use crate::server::response::MAX_HEAD_BYTES;
use crate::server::{Server, Source};
use crate::sticky::{self, Search};

/// A sticky request whose head takes longer is sent to any instance. The ingress writes a head at once.
const HEAD_TIME: Duration = Duration::from_secs(5);
/// The response to a routed request that no instance has received. After a reset, the ingress would retry and wait again.
const UNAVAILABLE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: text/plain\r\ncache-control: no-store\r\n\
    content-length: 24\r\nconnection: close\r\n\r\n503 Service Unavailable\n";
/// The responses on [`crate::table::Table::health`].
const HEALTHY: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncache-control: no-store\r\n\
    content-length: 3\r\nconnection: close\r\n\r\nok\n";
const UNHEALTHY: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: text/plain\r\ncache-control: no-store\r\n\
    content-length: 39\r\nconnection: close\r\n\r\nthis host reaches no route's instances\n";

impl Server {
    pub(super) fn answer_health_check(&mut self, key: usize) {
        self.answer_client(key, if self.is_cut_off() { UNHEALTHY } else { HEALTHY });
    }

    /// Returns whether routes have ready instances, but none of them can be used (INGRESS.md I25). A service that is down, or a lost
    /// quorum, must not make all hosts fail their health checks while other routes work.
    fn is_cut_off(&self) -> bool {
        let routes = self.ports.iter().filter(|(id, port)| id.is_route() && port.is_listed);
        let mut counts = routes.map(|(_, port)| port.pool.count_ready(self.now));
        counts.clone().all(|(usable, _)| usable == 0) && counts.any(|(_, aside)| aside > 0)
    }

    pub(super) fn await_request(&mut self, key: usize) {
        let Connection { client, stage, .. } = &mut self.connections[key];
        if self.poll.registry().register(client, Source::Client(key).token(), Interest::READABLE).is_err() {
            return self.dispatch(key);
        }
        *stage = Stage::Inspecting;
        self.set_timer(key, Some(self.now + HEAD_TIME));
    }

    /// Dispatches a sticky request once its affinity is known. Its bytes stay in the kernel.
    pub(super) fn inspect_request(&mut self, key: usize, event: &Event) {
        self.request_head.resize(MAX_HEAD_BYTES, 0);
        let connection = &mut self.connections[key];
        let count = connection.client.peek(&mut self.request_head).unwrap_or(0);
        match sticky::search(&self.request_head[..count]) {
            Search::Incomplete if count < MAX_HEAD_BYTES && !event.is_read_closed() => return,
            Search::Incomplete | Search::Absent => {}
            Search::Found(affinity) => connection.attempts.affinity = Some(affinity),
        }
        self.dispatch(key);
    }

    /// Ends a connection that has found no instance.
    pub(super) fn refuse(&mut self, key: usize) {
        self.answer_client(key, UNAVAILABLE);
    }

    /// Ends a connection without an instance. Only a routed one gets the response.
    fn answer_client(&mut self, key: usize, response: &[u8]) {
        let Connection { port, client, .. } = &mut self.connections[key];
        let token = Source::Client(key).token();
        if port.is_route() && self.poll.registry().register(client, token, Interest::READABLE).is_ok() {
            self.respond(key, response);
        } else {
            self.reset(key);
        }
    }

    /// Ends a routed connection with a response of the balancer's own.
    pub(super) fn respond(&mut self, key: usize, response: &[u8]) {
        self.leave_stage(key);
        let Connection { client, stage, .. } = &mut self.connections[key];
        if client.write_all(response).is_err() {
            return self.close(key);
        }
        // Closing now, with the request unread, would signal an error before the ingress has read the response.
        *stage = Stage::Responded;
        self.set_timer(key, Some(self.now + FLUSH_TIME));
    }
}
