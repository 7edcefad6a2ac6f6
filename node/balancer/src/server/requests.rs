//! Applies the agent's requests.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use super::{PortId, Server, TICK, count};
use crate::control::{Address, Reply, Request};
use crate::report::{ListenFailure, PortReport, Report};
use crate::table::{Table, Version};

impl Server {
    pub(super) fn answer_calls(&mut self) {
        while let Ok(call) = self.calls.try_recv() {
            let reply = self.answer(call.request, call.sockets);
            // The agent may have disconnected.
            call.reply.send(reply).ok();
        }
    }

    fn answer(&mut self, request: Request, sockets: Vec<OwnedFd>) -> (Reply, Vec<OwnedFd>) {
        let reply = match request {
            Request::Report => Reply::Report(self.report()),
            Request::SetTable { version, .. } if Some(version) < self.version => Reply::Refused(format!(
                "the table of revision {} is older than the current one",
                version.revision
            )),
            Request::SetTable { version, table } => {
                self.set_table(version, &table);
                Reply::Done
            }
            Request::ConfirmTable => {
                self.confirm_table();
                Reply::Done
            }
            Request::ShareListeners { after } => match self.listeners.share(after) {
                Ok((last, sockets)) => return (Reply::Listeners { last }, sockets),
                Err(error) => Reply::Refused(format!("cannot duplicate a listening socket: {error}")),
            },
            Request::AdoptListeners if self.exit_at.is_some() => {
                Reply::Refused("the process is retiring".to_owned())
            }
            Request::AdoptListeners => match self.listeners.adopt(sockets) {
                Ok(()) => Reply::Done,
                Err(error) => Reply::Refused(format!("cannot adopt a listening socket: {error}")),
            },
            Request::Retire { within_ms } => {
                self.retire(Duration::from_millis(within_ms.into()));
                Reply::Done
            }
        };
        (reply, Vec::new())
    }

    fn set_table(&mut self, version: Version, table: &Table) {
        self.version = Some(version);
        self.connect_timeout = Duration::from_millis(table.connect_timeout_ms.into());
        self.validity = table.validity_ms.map(|ms| Duration::from_millis(ms.into()));
        self.health = table.health;
        self.ports.values_mut().for_each(|port| port.is_listed = false);
        let mut gained = BTreeSet::new();
        let mut reassigned = BTreeSet::new();
        let published = table
            .ports
            .iter()
            .map(|it| (PortId::Published(it.number), &it.service, table.wait_ms, &it.backends));
        let routed =
            table.routes.iter().map(|it| (PortId::Route(it.id), &it.service, it.wait_ms, &it.backends));
        for (id, service, wait_ms, backends) in published.chain(routed) {
            let port = self.ports.entry(id).or_default();
            port.is_listed = true;
            port.wait = Duration::from_millis(wait_ms.into());
            if port.service != *service {
                port.service.clone_from(service);
                // Waiting requests follow their route to its new service.
                reassigned.extend((!id.is_route()).then_some(id));
            }
            if port.pool.update(backends, &table.sessions) {
                gained.insert(id);
            }
            if let Some(validity) = self.validity {
                port.pool.limit_validity(self.now + validity);
            }
        }
        for route in &table.routes {
            self.ports.entry(PortId::Route(route.id)).or_default().is_sticky = route.is_sticky;
        }
        for port in self.ports.values_mut().filter(|port| !port.is_listed) {
            port.pool.update(&[], &table.sessions);
        }
        if self.exit_at.is_none() {
            let addresses =
                |number| table.listen.iter().map(move |ip| Address::Tcp(SocketAddr::new(*ip, number)));
            let routes = table.routes.iter().map(|route| route.id).chain(table.health).map(Address::Route);
            let wanted = table.ports.iter().flat_map(|port| addresses(port.number)).chain(routes).collect();
            self.listeners.set(&wanted, self.poll.registry(), &mut self.log, self.now);
        }
        self.reset_unconnected(&reassigned);
        self.wake_waiting(&gained);
        self.needs_sweep = true;
        self.sweep();
        self.find_suspects();
    }

    fn confirm_table(&mut self) {
        let Some(validity) = self.validity else { return };
        let now = self.now;

        let confirmed = self
            .ports
            .iter_mut()
            .filter_map(|(id, port)| port.pool.confirm(now, now + validity).then_some(*id));
        let gained: BTreeSet<PortId> = confirmed.collect();
        if !gained.is_empty() {
            self.log.write(
                now,
                format_args!("the agent has confirmed the table; expired instances are used again"),
            );
            self.wake_waiting(&gained);
        }
    }

    fn retire(&mut self, limit: Duration) {
        let at = self.now + limit;
        self.exit_at = Some(self.exit_at.map_or(at, |earlier| earlier.min(at)));
        self.next_tick = self.now + TICK / 10;
        self.listeners.set(&BTreeSet::new(), self.poll.registry(), &mut self.log, self.now);
        let open = self.connections.len();
        self.log.write(self.now, format_args!("retiring; {open} connections have {limit:?} to end"));
    }

    fn report(&self) -> Report {
        let mut report = Report {
            label: self.options.label.clone(),
            version: self.version,
            is_retiring: self.exit_at.is_some(),
            connections: count(self.connections.len()),
            connection_limit: self.connection_limit(),
            ..Report::default()
        };
        for (id, port) in self.ports.iter().filter(|(_, port)| port.is_listed) {
            let (usable, aside) = port.pool.count_ready(self.now);
            let (list, number) = match *id {
                PortId::Published(number) => (&mut report.ports, number),
                PortId::Route(_) => (&mut report.routes, 0),
            };
            list.push(PortReport {
                number,
                service: port.service.clone(),
                usable_backends: count(usable),
                set_aside_backends: count(aside),
                counters: port.counters,
                route: if let PortId::Route(route) = *id { Some(route) } else { None },
                instances: port.pool.noteworthy(self.now).collect(),
                is_unresponsive: port.pool.is_unresponsive(),
            });
        }
        for (&address, &errno) in self.listeners.failures() {
            match address {
                Address::Tcp(address) => report.listen_failures.push(ListenFailure { address, errno }),
                Address::Route(id) => {
                    let port = self.ports.get(&PortId::Route(id));
                    report.route_failures.extend(port.map(|port| (port.service.clone(), errno)));
                }
            }
        }
        report
    }
}
