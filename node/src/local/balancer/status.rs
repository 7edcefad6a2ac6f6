//! Turns the load balancer's reports into metrics and problems.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_api::balancer_status::PortStatus;
use muster_balancer::report::{ListenFailure, PortReport, Report};
use muster_core::id::ServiceName;
use muster_core::problem::{Problem, kind};
use nix::errno::Errno;
use tokio::time::Instant;

use super::processes::Processes;
use super::table::Conflict;

/// Refused connections are reported as a problem for this long after the last one.
const REFUSALS_REPORTED_FOR: Duration = Duration::from_secs(60);
/// Ready instances that fail all connects are reported after this time. Shorter periods are part of a failover.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);
/// The most ports that are named in problems, so that they leave room in the host's report.
const MAX_NAMED_PORTS: usize = 4;

/// Returns the ports of the serving process, with the connections of all processes.
pub(super) fn ports(processes: &Processes) -> Vec<PortStatus> {
    let Some(serving) = processes.serving() else { return Vec::new() };
    let mut connections: BTreeMap<u16, u64> = BTreeMap::new();
    for port in processes.reports().flat_map(|report| &report.ports) {
        *connections.entry(port.number).or_default() += port.counters.open;
    }
    let unbound: BTreeSet<u16> =
        serving.listen_failures.iter().map(|failure| failure.address.port()).collect();
    let ports = serving.ports.iter().map(|port| PortStatus {
        number: port.number,
        service: port.service.clone(),
        is_listening: !unbound.contains(&port.number),
        ready_instances: port.usable_backends + port.set_aside_backends,
        set_aside_instances: port.set_aside_backends,
        connections: connections.get(&port.number).copied().unwrap_or_default(),
        waiting: port.counters.waiting,
        accepted: port.counters.accepted,
        resets: vec![
            ("connection_limit", port.counters.over_limit),
            ("queue_full", port.counters.queue_full),
            ("no_instance", port.counters.no_instance),
            ("instance_lost", port.counters.instance_lost),
        ],
        connect_failures: port.counters.connect_failures,
        received_bytes: port.counters.received_bytes,
        sent_bytes: port.counters.sent_bytes,
    });
    ports.collect()
}

/// See [`muster_api::balancer_status::BalancerStatus::response_times`].
pub(super) fn response_times(report: &Report) -> BTreeMap<u64, [u64; 2]> {
    let totals =
        |port: &PortReport| Some((port.route?.0, [port.counters.responses, port.counters.response_time_us]));
    report.routes.iter().filter_map(totals).collect()
}

/// Finds the problems in the reports of the serving process.
#[derive(Default)]
pub(super) struct Inspector {
    /// The total of refused connections in the previous report.
    refused: Option<u64>,
    refused_at: Option<Instant>,
    /// Since when each port has had no reachable instance, although some are ready.
    unreachable: BTreeMap<(String, u16), Instant>,
}

impl Inspector {
    pub fn problems(&mut self, node: &str, report: &Report, now: Instant) -> Vec<Problem> {
        let mut problems = listen_problems(node, report);
        let refused = report.ports.iter().chain(&report.routes).map(|port| port.counters.over_limit).sum();
        if self.refused.replace(refused).is_some_and(|before| refused > before) {
            self.refused_at = Some(now);
        }
        if self.refused_at.is_some_and(|at| now - at < REFUSALS_REPORTED_FOR) {
            let message = format!(
                "the load balancer on {node} has refused connections at its limit of {}; raise the hard limit of \
                 open files of the guard (LimitNOFILE), or spread the clients over more nodes",
                report.connection_limit
            );
            problems.push(Problem::new(kind::BALANCER, message));
        }
        problems.extend(self.unreachable_problems(node, report, now));
        problems
    }

    /// Reports ports whose ready instances all fail their connects: a firewall, or a server that listens on another address.
    fn unreachable_problems(&mut self, node: &str, report: &Report, now: Instant) -> Vec<Problem> {
        let before = std::mem::take(&mut self.unreachable);
        let mut problems = Vec::new();
        for port in report
            .ports
            .iter()
            .chain(&report.routes)
            .filter(|port| port.usable_backends == 0 && port.set_aside_backends > 0)
        {
            let key = (port.service.clone(), port.number);
            let since = before.get(&key).copied().unwrap_or(now);
            let is_first = self.unreachable.insert(key, since).is_none();
            if is_first && now - since >= UNREACHABLE_AFTER && problems.len() < MAX_NAMED_PORTS {
                let kind = if port.number == 0 {
                    "routed port".to_owned()
                } else {
                    format!("published port {}", port.number)
                };
                let message = format!(
                    "the load balancer on {node} cannot connect to any ready instance of {} ({kind}); \
                     check the firewall, and that the instances listen on their node's service address",
                    port.service
                );
                problems.push(of_service(message, Some(&port.service)));
            }
        }
        problems
    }
}

pub(super) fn conflict_problems(node: &str, conflicts: &[Conflict]) -> Vec<Problem> {
    let problem = |Conflict { service, port, key }: &Conflict| {
        let message = format!(
            "the load balancer on {node} does not open port {port} of {service}, because the agent uses it for {key}; \
             publish another port, or change {key}"
        );
        Problem::new(kind::BALANCER, message).of(service)
    };
    conflicts.iter().take(MAX_NAMED_PORTS).map(problem).collect()
}

fn of_service(message: String, service: Option<&String>) -> Problem {
    let service = service.and_then(|name| ServiceName::new(name).ok());
    Problem { service, ..Problem::new(kind::BALANCER, message) }
}

fn listen_problems(node: &str, report: &Report) -> Vec<Problem> {
    let mut by_port: BTreeMap<u16, &ListenFailure> = BTreeMap::new();
    for failure in &report.listen_failures {
        by_port.entry(failure.address.port()).or_insert(failure);
    }
    let problem = |(number, failure): (&u16, &&ListenFailure)| {
        let errno = Errno::from_raw(failure.errno);
        let remedy = match errno {
            Errno::EADDRINUSE => "stop the program that uses the port, or publish another port",
            Errno::EACCES => "run the guard as root, or publish a port above 1023",
            _ => "check balancer.listen in agent.toml",
        };
        let message = format!(
            "the load balancer on {node} cannot listen on {}: {}; {remedy}",
            failure.address,
            errno.desc()
        );
        of_service(message, report.ports.iter().find(|port| port.number == *number).map(|port| &port.service))
    };
    let mut problems: Vec<_> = by_port.iter().take(MAX_NAMED_PORTS).map(problem).collect();
    problems.extend(report.route_failures.iter().take(MAX_NAMED_PORTS).map(|(service, errno)| {
        let message = format!(
            "the load balancer on {node} cannot open the socket for a route of {service}: {}; its log names the socket, \
             and 'ss -xlp' shows the process that uses it",
            Errno::from_raw(*errno).desc()
        );
        of_service(message, Some(service))
    }));
    if by_port.len() > MAX_NAMED_PORTS {
        let message =
            format!("the load balancer on {node} cannot listen on further ports; its log lists them");
        problems.push(Problem::new(kind::BALANCER, message));
    }
    problems
}
