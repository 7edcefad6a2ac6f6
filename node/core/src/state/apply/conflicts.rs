//! Rules between services: published ports, the total size of files, restart cycles, and colocation with jobs.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::ServiceName;
use crate::refusal::Refusal;
use crate::spec::port::AUTOMATIC_PORTS;
use crate::spec::{Mode, ServiceSpec};
use crate::state::State;

/// The maximum number of published ports. Each is a listening socket on every node.
pub const MAX_PUBLISHED_PORTS: usize = 1000;
/// The maximum size of the files in the current versions of all services.
pub const MAX_CLUSTER_FILES_BYTES: usize = 16 << 20;

type Specs<'a> = BTreeMap<&'a ServiceName, &'a ServiceSpec>;

impl State {
    /// Checks these specs against each other and against the other services.
    pub(super) fn check_conflicts(&self, new: &[ServiceSpec]) -> Result<(), Refusal> {
        self.check_colocation_with_jobs(new)?;
        self.check_routes(new)?;
        self.check_automatic_ports(new)?;
        let matters = |spec: &&ServiceSpec| {
            !spec.ports.is_empty() || !spec.named_ports.is_empty() || spec.files().next().is_some()
        };
        if !new.iter().any(|spec| matters(&spec)) {
            return Ok(());
        }
        let mut all: Specs<'_> =
            self.services.values().map(|s| &*s.spec).filter(matters).map(|spec| (&spec.name, spec)).collect();
        all.extend(new.iter().map(|spec| (&spec.name, spec)));
        if all.values().map(|spec| spec.files_bytes()).sum::<usize>() > MAX_CLUSTER_FILES_BYTES {
            return Err(Refusal::Limit {
                resource: "bytes in the files of all services",
                limit: MAX_CLUSTER_FILES_BYTES,
            });
        }
        check_published_ports(&all, new)?;
        self.check_ports_of_former_versions(new)?;
        check_restart_cycles(&all, new)
    }

    /// An instance keeps its automatic port, so no service can name that number meanwhile.
    fn check_automatic_ports(&self, new: &[ServiceSpec]) -> Result<(), Refusal> {
        for spec in new {
            if let Some((id, port)) = self.holder_of_fixed_port(spec) {
                let (first, last) = AUTOMATIC_PORTS.into_inner();
                let why = format!(
                    "port {port} is an automatic port of instance {id}; use a port outside {first} to {last}, or restart \
                     service {} first",
                    id.service
                );
                return Err(Refusal::InvalidService { service: spec.name.clone(), why });
            }
        }
        Ok(())
    }

    /// A job has a node only during a run, so a service that must be with it could not be placed or fail over.
    fn check_colocation_with_jobs(&self, new: &[ServiceSpec]) -> Result<(), Refusal> {
        if new.iter().all(|spec| spec.mode != Mode::Job && spec.placement.with.is_empty()) {
            return Ok(());
        }
        let all: Specs<'_> =
            self.services.values().map(|s| &*s.spec).chain(new).map(|spec| (&spec.name, spec)).collect();
        for spec in all.values() {
            let is_job = |name: &&ServiceName| all.get(name).is_some_and(|other| other.mode == Mode::Job);
            if let Some(job) = spec.placement.with.iter().find(is_job) {
                let why = format!(
                    "placement.with: {job} is a job, which has a node only during a run; name this service in the job's \
                     placement.with instead"
                );
                return Err(Refusal::InvalidService { service: spec.name.clone(), why });
            }
        }
        Ok(())
    }

    /// Until its rolling update has ended, a service needs the ports of its previous version.
    fn check_ports_of_former_versions(&self, new: &[ServiceSpec]) -> Result<(), Refusal> {
        let is_new = |spec: &ServiceSpec, port: u16| {
            self.services
                .get(&spec.name)
                .is_none_or(|known| known.spec.published_ports().all(|old| old != port))
        };
        let added = new.iter().flat_map(|spec| spec.published_ports().map(move |port| (port, spec)));
        let added: BTreeMap<u16, &ServiceSpec> = added.filter(|(port, spec)| is_new(spec, *port)).collect();
        if added.is_empty() {
            return Ok(());
        }
        for (service, id, slot) in self.slots_with_services() {
            let running =
                service.into_iter().flat_map(|s| slot.placements.iter().map(|p| s.declaration_of(p)));
            let mut conflicts =
                running.flat_map(|spec| &spec.ports).filter_map(|port| added.get_key_value(port));
            if let Some((port, spec)) = conflicts.next() {
                let why = format!(
                    "port {port} cannot be published while instance {id} uses it; move that service to another port, and \
                     publish this one when its update has finished"
                );
                return Err(Refusal::InvalidService { service: spec.name.clone(), why });
            }
        }
        Ok(())
    }
}

/// The load balancer listens on every node, so no other service can use a published port.
fn check_published_ports(all: &Specs<'_>, new: &[ServiceSpec]) -> Result<(), Refusal> {
    let published: Vec<(u16, &ServiceName)> =
        all.values().flat_map(|spec| spec.published_ports().map(|port| (port, &spec.name))).collect();
    if published.len() > MAX_PUBLISHED_PORTS {
        return Err(Refusal::Limit { resource: "published ports", limit: MAX_PUBLISHED_PORTS });
    }
    let new: BTreeSet<&ServiceName> = new.iter().map(|spec| &spec.name).collect();
    let mut publishers: BTreeMap<u16, Vec<&ServiceName>> = BTreeMap::new();
    for (port, name) in published {
        publishers.entry(port).or_default().push(name);
    }
    for spec in all.values() {
        for port in spec.ports.iter().copied().chain(spec.published_ports()) {
            let mut others = publishers.get(&port).into_iter().flatten().filter(|name| ***name != spec.name);
            let Some(publisher) = others.find(|name| new.contains(**name) || new.contains(&spec.name)) else {
                continue;
            };
            let service = if new.contains(&spec.name) { &spec.name } else { publisher };
            let why = format!(
                "port {port} is published by service {publisher} on every node, and is also used by service {}; \
                 use another port",
                spec.name
            );
            return Err(Refusal::InvalidService { service: service.clone(), why });
        }
    }
    Ok(())
}

/// A restart can change a service's endpoints, so services that restart each other would never settle.
fn check_restart_cycles(all: &Specs<'_>, new: &[ServiceSpec]) -> Result<(), Refusal> {
    // Depth-first search. A service is `true` while it is on the path, and `false` once it is known to reach no cycle.
    let mut visited: BTreeMap<&ServiceName, bool> = BTreeMap::new();
    for spec in new {
        let mut stack = vec![(&spec.name, false)];
        while let Some((name, is_finished)) = stack.pop() {
            match visited.get(name) {
                _ if is_finished => drop(visited.insert(name, false)),
                Some(false) => {}
                Some(true) => {
                    let why = format!(
                        "files: service {name} would be restarted by changes of its own endpoints, directly or through \
                         other services; use on_change = \"reload\" or \"none\" in one of their files"
                    );
                    return Err(Refusal::InvalidService { service: spec.name.clone(), why });
                }
                None => {
                    visited.insert(name, true);
                    stack.push((name, true));
                    let sources: BTreeSet<_> =
                        all.get(name).into_iter().flat_map(|s| s.restarted_by()).collect();
                    stack.extend(sources.into_iter().map(|source| (source, false)));
                }
            }
        }
    }
    Ok(())
}
