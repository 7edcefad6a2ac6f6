//! Services and their instances as text.

use std::collections::BTreeSet;

use muster_core::spec::file::ServiceFile;
use muster_view::service::{Instance, Rollout, Service, ServiceDetail, ServiceList};
use muster_view::state::{InstanceState, RolloutState, ServiceState};
use serde::Serialize;

use super::{endpoint, job, replication};
use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table, View};
use crate::time_format;

fn rollout_text(rollout: &Rollout) -> String {
    let why = rollout.message.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    format!("{}, {} new, {} to be replaced{why}", rollout.state, rollout.updated, rollout.outdated)
}

/// The PID of an instance's only task; several tasks have a separate table.
fn pid(instance: &Instance) -> String {
    if let [only] = instance.processes.as_slice() { only.pid.to_string() } else { String::new() }
}

/// The service's nodes in readable form, with the reason why it is not placed elsewhere or fully.
fn place(service: &Service, screen: &Screen) -> String {
    let current = service.instances.iter().filter(|i| !i.superseded && i.state != InstanceState::Lost);
    let nodes: BTreeSet<&str> = current.filter_map(|i| i.node.as_deref()).collect();
    let nodes: Vec<&str> = nodes.into_iter().collect();
    let primary = service.replication.as_ref().and_then(|replication| replication.primary.as_deref());
    let (preposition, nodes) = match nodes.as_slice() {
        all if primary.is_some() => ("", roles(service, primary.unwrap_or_default(), all)),
        [] if service.state == ServiceState::Idle => {
            ("", service.job.as_ref().map(|status| job::outlook(status, screen)).unwrap_or_default())
        }
        [] => ("", String::new()),
        [first, second, _, _, rest @ ..] if !rest.is_empty() => {
            ("on ", format!("{first}, {second} and {} more", rest.len() + 2))
        }
        few => ("on ", few.join(", ")),
    };

    // A running service has a reason only without a quorum.
    let lacks_quorum =
        service.state == ServiceState::Running && service.reason.is_some() && service.job.is_none();
    if service.is_in_desired_state() && !lacks_quorum {
        return format!("{preposition}{nodes}");
    }

    let why = service
        .paused()
        .or_else(|| service.reason.clone())
        .or_else(|| service.instances.iter().find_map(|i| i.message.clone()));
    match why {
        // The reason may concern another host than those listed, so it comes first and stands apart.
        Some(why) if !nodes.is_empty() => format!("{why} (placed: {nodes})"),
        Some(why) => why,
        None => format!("{preposition}{nodes}"),
    }
}

fn roles(service: &Service, primary: &str, nodes: &[&str]) -> String {
    let with_lag = |node: &str| {
        let mut replicas = service.replication.iter().flat_map(|replication| &replication.instances);
        let lag = replicas.find(|it| it.node.as_deref() == Some(node)).and_then(|it| it.lag_seconds);
        lag.map_or_else(|| node.to_owned(), |seconds| format!("{node} (lag {seconds} s)"))
    };
    let standbys: Vec<String> = nodes.iter().copied().filter(|node| *node != primary).map(with_lag).collect();
    if standbys.is_empty() {
        format!("primary on {primary}")
    } else {
        format!("primary on {primary}; also {}", standbys.join(", "))
    }
}

fn since(service: &Service, now_ms: u64) -> String {
    let latest = service.instances.iter().map(|instance| instance.since_ms).max().unwrap_or(0);
    if latest == 0 { String::new() } else { time_format::relative(latest, now_ms) }
}

fn count(service: &Service) -> Cell {
    let text = format!("{}/{}", service.running, service.wanted);
    let paint = if service.running < service.wanted && service.state != ServiceState::Queued {
        Paint::Bad
    } else {
        Paint::Plain
    };
    Cell::painted(text, paint)
}

/// A table of services.
pub fn table<'a>(services: impl IntoIterator<Item = &'a Service>, screen: &Screen) -> String {
    let mut table = Table::new()
        .shrinks("SERVICE")
        .fixed("MODE")
        .spare()
        .fixed("STATE")
        .right("RUNNING")
        .wide("HEALTHY")
        .wide("PRIORITY")
        .wide("REVISION")
        .fixed("SINCE")
        .spare()
        .wraps("WHERE");
    for service in services {
        table.row([
            service.name.as_str().into(),
            service.mode.as_str().into(),
            Cell::state(&service.state),
            count(service),
            service.healthy.to_string().into(),
            service.priority.to_string().into(),
            service.revision.to_string().into(),
            since(service, screen.now_ms).into(),
            place(service, screen).into(),
        ]);
    }
    table.draw(screen)
}

/// A table of instances.
pub fn instances_table(instances: &[Instance], screen: &Screen) -> String {
    let mut table = Table::new()
        .shrinks("INSTANCE")
        .shrinks("NODE")
        .fixed("STATE")
        .right("GENERATION")
        .spare()
        .fixed("SINCE")
        .right("RESTARTS")
        .fixed("PID")
        .wraps("REMARK");
    for instance in instances {
        let remark = match (&instance.message, &instance.reason) {
            (Some(message), _) => message.clone(),
            (None, Some(reason)) => reason.clone(),
            (None, None) => String::new(),
        };
        let remark = match (instance.superseded, instance.outdated) {
            (true, _) => format!("being replaced; {remark}"),
            (false, true) => format!("to be replaced; {remark}"),
            (false, false) => remark,
        };
        table.row([
            instance.id.as_str().into(),
            instance.node.clone().unwrap_or_default().into(),
            Cell::state(&instance.state),
            instance.generation.to_string().into(),
            time_format::relative(instance.since_ms, screen.now_ms).into(),
            instance.restarts.to_string().into(),
            pid(instance).into(),
            remark.trim_end_matches("; ").into(),
        ]);
    }
    table.draw(screen)
}

/// The processes of instances with several tasks, a line each.
fn processes_table(instances: &[Instance], screen: &Screen) -> String {
    let mut table = Table::new().shrinks("INSTANCE").shrinks("NODE").shrinks("TASK").right("PID");
    for instance in instances.iter().filter(|instance| instance.processes.len() > 1) {
        for process in &instance.processes {
            table.row([
                instance.id.as_str().into(),
                instance.node.clone().unwrap_or_default().into(),
                process.task.as_str().into(),
                process.pid.to_string().into(),
            ]);
        }
    }
    if table.is_empty() { String::new() } else { table.draw(screen) }
}

fn add_autoscaling(head: &mut Table, service: &Service, screen: &Screen) {
    let Some(autoscaling) = &service.autoscaling else { return };
    head.row(["autoscaling".into(), autoscaling.policy().into()]);
    if autoscaling.paused {
        let text = format!("paused; resume with 'musterctl service scale {} --auto'", service.name);
        head.row(["".into(), Cell::painted(text, Paint::Warn)]);
    } else if let Some(message) = &autoscaling.message {
        head.row(["".into(), message.as_str().into()]);
    }
    if autoscaling.unplaced > 0 {
        let text = format!("no node has room for {} of the instances", autoscaling.unplaced);
        head.row(["".into(), Cell::painted(text, Paint::Bad)]);
    }
    if let Some(load) = autoscaling.load() {
        let age = autoscaling.sampled_ms.map(|at| format!(" ({})", time_format::relative(at, screen.now_ms)));
        head.row(["load".into(), format!("{load}{}", age.unwrap_or_default()).into()]);
    }
}

/// The hint shown when there are no services.
pub const NO_SERVICES: &str = "no services yet; try: musterctl service init exec > orders.toml\n";

impl View for ServiceList {
    fn table(&self, screen: &Screen) -> String {
        if self.services.is_empty() { NO_SERVICES.to_owned() } else { table(&self.services, screen) }
    }

    fn names(&self) -> Vec<String> {
        self.services.iter().map(|service| service.name.clone()).collect()
    }
}

/// The ports, the routes and the nodes of pinned instances.
fn add_addresses(head: &mut Table, service: &Service) {
    for port in &service.ports {
        head.row(["port".into(), endpoint::port_text(port).into()]);
        if let Some(urls) = endpoint::urls_text(port) {
            head.row(["route".into(), urls.into()]);
        }
    }
    if service.pinned {
        let nodes: Vec<String> =
            service.pinned_nodes.iter().map(|(id, node)| format!("{id} to {node}")).collect();
        let text = if nodes.is_empty() { "no instance has a node".to_owned() } else { nodes.join(", ") };
        head.row(["pinned".into(), text.into()]);
    }
    if let Some(why) = &service.bound {
        head.row(["bound".into(), why.clone().into()]);
    }
}

/// The sections below the head of `service show`. Those of a promotable service are abridged, because it has more.
fn details(detail: &ServiceDetail, screen: &Screen) -> String {
    let service = &detail.service;
    let mut sections = Vec::from_iter(service.replication.iter().map(|it| replication::details(it, screen)));
    if !service.instances.is_empty() {
        sections.push(instances_table(&service.instances, screen));
    }
    if service.replication.is_some() && !screen.wide {
        sections.push(
            "'-o wide' adds the service file, all connection strings and the PID of each task.\n".to_owned(),
        );
    } else {
        sections.extend([processes_table(&service.instances, screen), detail.file.clone()]);
    }
    sections.iter().filter(|section| !section.is_empty()).flat_map(|section| ["\n", section]).collect()
}

impl View for ServiceDetail {
    fn table(&self, screen: &Screen) -> String {
        let service = &self.service;
        let mut head = Table::new().fixed("").wraps("");
        head.row(["service".into(), Cell::painted(service.name.as_str(), Paint::Bold)]);
        head.row(["state".into(), Cell::state(&service.state)]);
        if let Some(reason) = &service.reason {
            head.row(["reason".into(), reason.as_str().into()]);
        }
        if let Some(replicas) = &service.replication
            && service.wanted > 0
        {
            replication::add_summary(&mut head, replicas, self.only_database.as_deref());
            if let Some(address) = &self.local_address {
                head.row(["connect".into(), format!("{address} (on a node)").into()]);
            }
        }

        let counts =
            format!("{} desired, {} running, {} healthy", service.wanted, service.running, service.healthy);
        match &service.job {
            Some(status) => job::add_summary(&mut head, status, screen),
            None => head.row(["instances".into(), counts.into()]),
        }
        add_autoscaling(&mut head, service, screen);
        add_addresses(&mut head, service);
        if let Some(set) = &self.volume_set {
            super::volume::add_summary(&mut head, set);
        }
        if let Some(rollout) =
            service.rollout_status.as_ref().filter(|rollout| rollout.state != RolloutState::Done)
        {
            head.row(["rollout".into(), rollout_text(rollout).into()]);
        }
        for line in self.restore.iter().flat_map(super::data_backup::unfinished) {
            head.row(["restore".into(), line.into()]);
        }

        let revision = format!(
            "{}, created {}",
            service.revision,
            self.created.as_deref().unwrap_or("at an unknown time")
        );
        head.row(["revision".into(), revision.into()]);
        if !self.kept.is_empty() {
            let kept: Vec<String> = self.kept.iter().map(ToString::to_string).collect();
            let text =
                format!("{} (musterctl service rollback {} --to REVISION)", kept.join(", "), service.name);
            head.row(["previous".into(), text.into()]);
        } else if self.former > 0 {
            let text = format!("{} (musterctl service rollback {})", self.former, service.name);
            head.row(["previous".into(), text.into()]);
        }

        for (kind, pairs) in [("label", &service.labels), ("annotation", &self.annotations)] {
            for (key, value) in pairs {
                head.row([kind.into(), format!("{key} = {value}").into()]);
            }
        }
        head.draw(screen) + &details(self, screen)
    }

    fn names(&self) -> Vec<String> {
        vec![self.service.name.clone()]
    }
}

/// `service export`.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct Exported {
    /// The service file, as `apply` accepts it.
    pub file: ServiceFile,
    /// The same as TOML.
    #[serde(skip)]
    pub text: String,
}

impl View for Exported {
    fn table(&self, _screen: &Screen) -> String {
        self.text.clone()
    }

    fn names(&self) -> Vec<String> {
        self.file.service.iter().filter_map(|service| Some(service.name.as_ref()?.to_string())).collect()
    }
}
