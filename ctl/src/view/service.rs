//! Services and their instances.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use muster_core::spec::file::{ServiceEntry, ServiceFile};
use muster_proto::v1 as pb;
use serde::Serialize;

use super::{some, time};
use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table, View};
use crate::when;

/// A service as it is.
#[derive(Clone, Debug, Serialize)]
pub struct Service {
    /// Its name.
    pub name: String,
    /// exclusive, replicated or everywhere.
    mode: String,
    /// How many instances are wanted.
    pub wanted: u32,
    /// How many run, healthy or not.
    pub running: u32,
    /// How many run and are healthy.
    healthy: u32,
    /// running, ended (all its tasks have, in order), degraded, starting, stopped or unplaced.
    pub state: String,
    /// Why it is not as wished.
    pub reason: Option<String>,
    /// The revision of its declaration, or of the last scale or rollback.
    revision: u64,
    /// Instances of a lower generation are of a former declaration, and will be replaced.
    rollout: u64,
    /// How its instances are started anew.
    pub rollout_status: Option<Rollout>,
    /// From 0 to 100.
    priority: u32,
    /// Where it is.
    pub instances: Vec<Instance>,
}

/// How the instances of a service are started anew.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Rollout {
    /// done, running, canary, paused or reverted.
    pub state: String,
    /// What failed.
    pub message: Option<String>,
    /// How many instances are new.
    pub updated: u32,
    /// How many are to be replaced.
    pub outdated: u32,
}

/// An instance of a service.
#[derive(Clone, Debug, Serialize)]
pub struct Instance {
    /// SERVICE/INDEX.
    pub id: String,
    /// Where it is.
    pub node: Option<String>,
    /// placed, starting, running, unhealthy, stopping, stopped, failed or lost.
    pub state: String,
    /// The number of its placement, which grows; also its fencing token.
    generation: u64,
    /// Since when it is in this state.
    since: Option<String>,
    /// How often it was started anew there.
    restarts: u32,
    /// What it waits for, or why it failed.
    message: Option<String>,
    /// Why it is there.
    reason: Option<String>,
    /// Whether a newer placement of the same index exists.
    superseded: bool,
    /// Whether it is of a former declaration, and will be replaced.
    outdated: bool,
    /// Only where its host was asked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    processes: Vec<Process>,
    #[serde(skip)]
    since_ms: u64,
}

/// The main process of a task.
#[derive(Clone, Debug, Serialize)]
pub struct Process {
    /// The task's name.
    task: String,
    /// Its process id, as its host sees it.
    pid: i32,
}

impl From<pb::ServiceStatus> for Service {
    fn from(wire: pb::ServiceStatus) -> Self {
        Self {
            name: wire.name,
            mode: wire.mode,
            wanted: wire.wanted,
            running: wire.running,
            healthy: wire.healthy,
            state: wire.state,
            reason: some(&wire.reason),
            revision: wire.revision,
            rollout: wire.rollout,
            rollout_status: wire.rollout_status.map(Rollout::from),
            priority: wire.priority,
            instances: wire.instances.into_iter().map(Instance::from).collect(),
        }
    }
}

impl From<pb::RolloutStatus> for Rollout {
    fn from(wire: pb::RolloutStatus) -> Self {
        let pb::RolloutStatus { state, message, updated, outdated } = wire;
        Self { state, message: some(&message), updated, outdated }
    }
}

impl From<pb::InstanceStatus> for Instance {
    fn from(wire: pb::InstanceStatus) -> Self {
        Self {
            id: wire.id,
            node: some(&wire.node),
            state: wire.state,
            generation: wire.generation,
            since: time(wire.since_ms),
            restarts: wire.restarts,
            message: some(&wire.message),
            reason: some(&wire.reason),
            superseded: wire.superseded,
            outdated: wire.outdated,
            processes: Vec::new(),
            since_ms: wire.since_ms,
        }
    }
}

impl fmt::Display for Rollout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {} new, {} to be replaced", self.state, self.updated, self.outdated)?;
        self.message.as_ref().map_or(Ok(()), |why| write!(f, ": {why}"))
    }
}

impl Instance {
    /// That of an only task; several have a table of their own.
    fn pid(&self) -> String {
        if let [only] = self.processes.as_slice() { only.pid.to_string() } else { String::new() }
    }
}

impl Service {
    /// Whether it does what its operator wants: only an operator stops a service.
    pub fn is_as_wished(&self) -> bool {
        matches!(self.state.as_str(), "running" | "ended" | "stopped") && self.paused().is_none()
    }

    /// Whether all its tasks have ended in order and are not started again.
    pub fn has_ended(&self) -> bool {
        let current = || self.instances.iter().filter(|instance| !instance.superseded);
        let ended = |instance: &Instance| instance.state == "stopped" && instance.node.is_some();
        self.wanted > 0 && current().next().is_some() && current().all(ended)
    }

    /// Whether an operator is to look at the first new instances.
    pub fn awaits_look(&self) -> bool {
        self.rollout_status.as_ref().is_some_and(|rollout| rollout.state == "canary")
    }

    /// Why its rollout waits for an operator.
    fn paused(&self) -> Option<String> {
        let rollout = self.rollout_status.as_ref().filter(|rollout| rollout.state == "paused")?;
        let why = rollout.message.as_deref().map(|why| format!(": {why}")).unwrap_or_default();
        Some(format!("the rollout is paused{why}"))
    }

    /// Takes in what the hosts of its instances say of their processes.
    pub fn take_processes(&mut self, processes: Vec<pb::Process>) {
        for process in processes {
            let is_its = |i: &&mut Instance| i.id == process.instance && i.generation == process.generation;
            if let Some(instance) = self.instances.iter_mut().find(is_its) {
                instance.processes.push(Process { task: process.task, pid: process.pid });
            }
        }
    }

    /// Where it is, and why not elsewhere or more: for people.
    fn place(&self, screen: &Screen) -> String {
        let current = self.instances.iter().filter(|i| !i.superseded && i.state != "lost");
        let nodes: BTreeSet<&str> = current.filter_map(|i| i.node.as_deref()).collect();
        let nodes: Vec<&str> = nodes.into_iter().collect();
        let nodes = match nodes.as_slice() {
            [] => String::new(),
            [first, second, _, _, rest @ ..] if !rest.is_empty() => {
                format!("on {first}, {second} and {} more", rest.len() + 2)
            }
            few => format!("on {}", few.join(", ")),
        };
        let why = self
            .paused()
            .or_else(|| self.reason.clone())
            .or_else(|| self.instances.iter().find_map(|i| i.message.clone()));
        let text = match why {
            Some(why) if !self.is_as_wished() && !nodes.is_empty() => format!("{nodes}: {why}"),
            Some(why) if !self.is_as_wished() => why,
            _ => nodes,
        };
        if screen.wide || text.chars().count() <= REASON_CHARS {
            return text;
        }
        // The start names the instance, and the end has the cause.
        let (head, skipped) = (REASON_CHARS / 3, text.chars().count() - REASON_CHARS);
        let (start, end): (String, String) =
            (text.chars().take(head).collect(), text.chars().skip(head + skipped).collect());
        format!("{start}…{end} ('service explain {}')", self.name)
    }

    fn since(&self, now_ms: u64) -> String {
        let latest = self.instances.iter().map(|instance| instance.since_ms).max().unwrap_or(0);
        if latest == 0 { String::new() } else { when::relative(latest, now_ms) }
    }

    fn count(&self) -> Cell {
        let text = format!("{}/{}", self.running, self.wanted);
        let paint = if self.running < self.wanted { Paint::Bad } else { Paint::Plain };
        Cell::painted(text, paint)
    }
}

/// Lists keep reasons to this length; `service explain` has all of it.
const REASON_CHARS: usize = 120;

/// A table of services.
pub fn table<'a>(services: impl IntoIterator<Item = &'a Service>, screen: &Screen) -> String {
    let mut table = Table::new()
        .shrinks("SERVICE")
        .fixed("MODE")
        .spare()
        .fixed("STATE")
        .right("RUN")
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
            service.count(),
            service.healthy.to_string().into(),
            service.priority.to_string().into(),
            service.revision.to_string().into(),
            service.since(screen.now_ms).into(),
            service.place(screen).into(),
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
        let remark = if instance.outdated { format!("to be replaced; {remark}") } else { remark };
        let remark = if instance.superseded { format!("being replaced; {remark}") } else { remark };
        table.row([
            instance.id.as_str().into(),
            instance.node.clone().unwrap_or_default().into(),
            Cell::state(&instance.state),
            instance.generation.to_string().into(),
            when::relative(instance.since_ms, screen.now_ms).into(),
            instance.restarts.to_string().into(),
            instance.pid().into(),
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

/// What to do when there are no services.
pub const NO_SERVICES: &str = "no services yet; try: musterctl service init exec > orders.toml\n";

/// `service list`.
#[derive(Debug, Serialize)]
pub struct ServiceList {
    /// All services, by name.
    pub services: Vec<Service>,
}

impl View for ServiceList {
    fn table(&self, screen: &Screen) -> String {
        if self.services.is_empty() { NO_SERVICES.to_owned() } else { table(&self.services, screen) }
    }

    fn names(&self) -> Vec<String> {
        self.services.iter().map(|service| service.name.clone()).collect()
    }
}

/// `service show`: what was declared, and what is.
#[derive(Debug, Serialize)]
pub struct ServiceDetail {
    /// What is.
    #[serde(flatten)]
    pub service: Service,
    /// What was declared; null if this version cannot read it.
    pub spec: Option<ServiceEntry>,
    /// The declaration as a file.
    #[serde(skip)]
    pub file: String,
    /// Notes.
    pub annotations: BTreeMap<String, String>,
    /// When it was declared first.
    pub created: Option<String>,
    /// How many declarations `rollback` can go back.
    pub former: u32,
    /// The revisions that made the declarations to which `rollback --to` can go.
    pub kept: Vec<u64>,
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
        let counts =
            format!("{} wanted, {} running, {} healthy", service.wanted, service.running, service.healthy);
        head.row(["instances".into(), counts.into()]);
        if let Some(rollout) = service.rollout_status.as_ref().filter(|rollout| rollout.state != "done") {
            head.row(["rollout".into(), rollout.to_string().into()]);
        }
        let revision =
            format!("{}, created {}", service.revision, self.created.as_deref().unwrap_or("before"));
        head.row(["revision".into(), revision.into()]);
        if !self.kept.is_empty() {
            let kept: Vec<String> = self.kept.iter().map(ToString::to_string).collect();
            let text =
                format!("{} (musterctl service rollback {} --to REVISION)", kept.join(", "), service.name);
            head.row(["former".into(), text.into()]);
        } else if self.former > 0 {
            let text = format!("{} (musterctl service rollback {})", self.former, service.name);
            head.row(["former".into(), text.into()]);
        }
        for (key, value) in &self.annotations {
            head.row(["annotation".into(), format!("{key} = {value}").into()]);
        }
        let mut text = head.draw(screen);
        if !service.instances.is_empty() {
            text.push('\n');
            text.push_str(&instances_table(&service.instances, screen));
        }
        let processes = processes_table(&service.instances, screen);
        if !processes.is_empty() {
            text.push('\n');
            text.push_str(&processes);
        }
        if !self.file.is_empty() {
            text.push('\n');
            text.push_str(&self.file);
        }
        text
    }

    fn names(&self) -> Vec<String> {
        vec![self.service.name.clone()]
    }
}

/// `service export`.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct Exported {
    /// What `apply` reads.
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
