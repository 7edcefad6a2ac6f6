//! Passes the outcomes of routed requests to the outlier detection.

use std::time::Instant;

use super::{Connection, Stage};
use crate::policy::outliers::{Outcome, Request, STALL_TIME};
use crate::report::Fault;
use crate::server::Server;

/// A routed request whose instance has not responded yet.
#[derive(Clone, Copy)]
pub(super) struct Pending {
    request: Request,
    /// When its latest bytes were sent.
    since: Instant,
}

impl Server {
    /// Begins to watch a connection that has just reached its instance.
    pub(super) fn begin_request(&mut self, key: usize) {
        let Connection { port, attempts, stage, pending, .. } = &mut self.connections[key];
        if !port.is_route() {
            return;
        }
        let Some(route) = self.ports.get_mut(port) else { return };
        let Stage::Open { member, .. } = stage else { return };

        let request = Request {
            client: attempts.affinity.map(|affinity| affinity.client()),
            is_trial: route.pool.begin_request(*member, self.now),
            ..Request::default()
        };
        *pending = Some(Pending { request, since: self.now });
    }

    /// Records the outcome of a request, if a transfer has produced one.
    pub(super) fn follow_request(&mut self, key: usize, has_sent: bool, has_failed: bool) {
        let Connection { port, stage, pending, .. } = &mut self.connections[key];
        let Stage::Open { member, relay, .. } = stage else { return };
        let Some(Pending { request, since }) = &mut *pending else { return };
        let Some(route) = self.ports.get_mut(port) else { return };

        if has_sent {
            *since = self.now;
        }
        let outcome = match relay.response().status {
            Some(status) => {
                let time_us = u64::try_from((self.now - *since).as_micros()).unwrap_or(u64::MAX);
                route.counters.responses += 1;
                route.counters.response_time_us = route.counters.response_time_us.saturating_add(time_us);
                Outcome::Status(status)
            }
            None if has_failed && !relay.is_abandoned() => Outcome::Closed,
            None if relay.awaits_response() => return,
            None => Outcome::Closed,
        };

        let request = Request { url: relay.response().url(), ..*request };
        route.pool.record_outcome(*member, request, outcome, self.now);
        *pending = None;
    }

    /// Records the requests that have stalled, and sets outliers aside. Call it once a second.
    pub(in crate::server) fn find_outliers(&mut self) {
        if self.ports.iter().any(|(id, port)| id.is_route() && port.counters.open > 0) {
            self.find_stalled_requests();
        }
        for (_, port) in self.ports.iter_mut().filter(|(id, _)| id.is_route()) {
            for (member, fault) in port.pool.find_outliers(self.now) {
                let Some(address) = port.pool.get(member).map(|member| member.backend.address) else {
                    continue;
                };
                let service = &port.service;
                let cause = if fault == Fault::Errors { "fail" } else { "stall" };
                self.log.write(
                    self.now,
                    format_args!("{service}: {address} is set aside, because its requests {cause}"),
                );
            }
        }
    }

    fn find_stalled_requests(&mut self) {
        for (_, Connection { port, stage, pending, .. }) in &mut self.connections {
            let Stage::Open { member, .. } = stage else { continue };
            let Some(Pending { request, since }) = pending else { continue };
            let Some(route) = self.ports.get_mut(port) else { continue };

            if request.has_stalled {
                route.pool.record_wait(self.now);
            } else if self.now >= *since + STALL_TIME {
                route.pool.record_outcome(*member, *request, Outcome::Stalled, self.now);
                request.has_stalled = true;
            }
        }
    }
}
