//! Converts one Compose service to a task, and collects the settings that concern the whole Muster service.

mod names;

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::id::TaskName;
use muster_core::spec::Restart;
use muster_core::spec::driver::container::{Protocol, PublishedPort};
use muster_core::spec::duration::Time;
use muster_core::spec::file::{Choice, CommandEntry, HealthEntry, ModeName, ResourcesEntry, TaskEntry};
use muster_core::spec::task::DEFAULT_START_TIMEOUT;
use serde_yaml_ng::Value;

use super::super::service_name;
use super::container;
use super::extension::Extension;
use super::networks::Networks;
use super::notes::Notes;
use super::storage::Storage;
use super::values::{Table, duration, flag, items, millis, number, size, text};

/// Docker's default interval and timeout of a health check.
const CHECK_TIME: Duration = Duration::from_secs(30);

/// The condition of a `depends_on` entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Started,
    Healthy,
    Completed,
}

/// One Compose service.
#[derive(Clone)]
pub struct Member {
    pub name: String,
    pub mode: ModeName,
    pub count: Option<u32>,
    pub task: TaskEntry,
    pub stop_timeout: Option<Time>,
    pub resources: ResourcesEntry,
    pub depends_on: Vec<(String, Condition)>,
    /// The names by which it reaches others, as pairs of a service and an alias.
    pub links: Vec<(String, String)>,
    /// Whether it is known to listen on a port.
    pub listens: bool,
    /// The TCP ports in it that `expose` and `ports` name.
    pub ports: BTreeSet<u16>,
    pub extension: Extension,
    pub notes: Notes,
}

impl Member {
    pub fn read(
        name: String,
        mut table: Table,
        project: &str,
        storage: &Storage,
        networks: &Networks,
    ) -> Result<Self, String> {
        let mut notes = Notes::default();
        let extension = Extension::take(&name, &mut table)?;
        let mut deploy = table.table("deploy");
        let mut resources = deploy.table("resources");
        let mut limits = resources.table("limits");
        let mut reservations = resources.table("reservations");
        let (mode, count) = mode(&mut table, &mut deploy);
        let unmapped = unmapped_ports(&table);
        let mut container =
            container::read(&mut table, &mut limits, &format!("{project}-{name}"), &mut notes);
        let ports: Vec<PublishedPort> = container.ports.iter().filter_map(|port| port.parse().ok()).collect();
        let exposed = table.convert("expose", items).unwrap_or_default();
        let listens = !(exposed.is_empty() && ports.is_empty());
        let mut inside: BTreeSet<u16> =
            exposed.iter().filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
        inside.extend(unmapped);
        inside.extend(ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.inside));
        let memory = table.convert("mem_reservation", size).max(reservations.convert("memory", size));
        let reserved = ResourcesEntry {
            cpu_millis: reservations.convert("cpus", millis).unwrap_or_default(),
            memory_mib: u32::try_from(memory.unwrap_or_default().div_ceil(1 << 20)).unwrap_or(u32::MAX),
            ports: ports.iter().map(|port| port.outside).collect(),
        };
        let task_name = TaskName::new(service_name(&name)?.as_str()).map_err(|error| error.to_string())?;
        networks.attach(&name, &mut table, &mut container, &mut notes);
        container.aliases.retain(|alias| !alias.eq_ignore_ascii_case(task_name.as_str()));
        let mut task = TaskEntry {
            name: Some(task_name),
            container: Some(container),
            health: health(&mut table, &mut notes),
            restart: restart(&mut table, &mut deploy, &mut notes),
            ..TaskEntry::default()
        };
        storage.attach(&name, &mut table, &mut task, &mut notes);
        let stop_timeout = table.convert("stop_grace_period", duration).map(Time);
        let link = |link: String| {
            link.split_once(':').map_or((link.clone(), link.clone()), |(to, alias)| (to.into(), alias.into()))
        };
        let links: Vec<_> = table.convert("links", items).unwrap_or_default().into_iter().map(link).collect();
        let mut depends_on: Vec<_> =
            table.table("depends_on").0.into_iter().map(|(name, how)| (name, condition(&how))).collect();
        depends_on.extend(links.iter().map(|(to, _)| (to.clone(), Condition::Started)));
        resources.put_back("limits", limits);
        resources.put_back("reservations", reservations);
        deploy.put_back("resources", resources);
        table.put_back("deploy", deploy);
        notes.lose_rest("", table);
        Ok(Self {
            name,
            mode,
            count,
            task,
            stop_timeout,
            resources: reserved,
            depends_on,
            links,
            listens,
            ports: inside,
            extension,
            notes,
        })
    }

    pub fn joins_external_network(&self) -> bool {
        self.task
            .container
            .iter()
            .flat_map(|container| container.networks.0.values())
            .any(|network| network.external)
    }

    /// Whether its health check connects to the other container.
    pub fn checks(&self, other: &Self) -> bool {
        let aliases = || other.task.container.iter().flat_map(|container| &container.aliases);
        let command = self.task.health.iter().flat_map(|health| &health.exec).flat_map(|command| &command.0);
        let words: Vec<_> = command.flat_map(|word| word.split_whitespace()).collect();
        host_names(&words).any(|host| host == other.name || aliases().any(|alias| alias == host))
    }
}

/// The words of a command that are likely to be host names. A user or a database often has the name of a container too.
fn host_names<'a>(words: &'a [&'a str]) -> impl Iterator<Item = &'a str> {
    const CLIENTS: [&str; 4] = ["curl", "wget", "nc", "ping"];
    const BEFORE_COMMAND: [&str; 6] = ["", "-c", "&&", "||", ";", "|"];
    let pairs = || words.iter().zip(std::iter::once(&"").chain(words));
    let is_client = pairs().any(|(word, previous)| {
        BEFORE_COMMAND.contains(previous) && CLIENTS.contains(&word.rsplit('/').next().unwrap_or_default())
    });
    pairs().filter_map(move |(word, previous)| {
        let word = word.trim_matches(['"', '\'']);
        let marked = ["://", "/dev/tcp/", "host="].iter().find_map(|mark| Some(word.split_once(mark)?.1));
        let is_host = is_client || ["-h", "--host"].contains(previous) || word.contains([':', '@']);
        let address = marked.or(is_host.then_some(word))?.split('/').next()?;
        address.rsplit(['@', '=']).next()?.split(':').next()
    })
}

/// The entries of `ports` that name no port of the host.
fn unmapped_ports(table: &Table) -> Vec<u16> {
    let lists = table.0.iter().filter(|(key, _)| key == "ports").filter_map(|(_, ports)| ports.as_sequence());
    lists.flatten().filter_map(|port| text(port)?.parse().ok()).collect()
}

fn mode(table: &mut Table, deploy: &mut Table) -> (ModeName, Option<u32>) {
    let replicas = deploy.convert("replicas", number).max(table.convert("scale", number));
    let mode =
        deploy.convert("mode", |mode| text(mode).filter(|mode| mode == "global" || mode == "replicated"));
    match replicas {
        _ if mode.as_deref() == Some("global") => (ModeName::Everywhere, None),
        Some(count) if count != 1 => (ModeName::Replicated, Some(count)),
        _ => (ModeName::Exclusive, None),
    }
}

fn condition(how: &Value) -> Condition {
    match how.get("condition").and_then(Value::as_str) {
        Some("service_healthy") => Condition::Healthy,
        Some("service_completed_successfully") => Condition::Completed,
        _ => Condition::Started,
    }
}

fn health(table: &mut Table, notes: &mut Notes) -> Option<HealthEntry> {
    let mut check = table.convert("healthcheck", Table::of)?;
    let shell = |words: &[String]| [&["/bin/sh".to_owned(), "-c".to_owned()], words].concat();
    let command = check.convert("test", |test| match (test.is_string(), items(test)?.as_slice()) {
        (true, line) => Some(shell(line)),
        (false, [kind, words @ ..]) if kind == "CMD" => Some(words.to_vec()),
        (false, [kind, words @ ..]) if kind == "CMD-SHELL" => Some(shell(words)),
        (false, [kind, ..]) if kind == "NONE" => Some(Vec::new()),
        _ => None,
    });
    if check.convert("disable", flag) == Some(true) || command.as_ref().is_some_and(Vec::is_empty) {
        return None;
    }
    let Some(command) = command else {
        notes.lose("healthcheck", "the image's own check is not used; add [service.task.health]");
        return None;
    };
    let mut time =
        |key| Some(Time(check.convert(key, duration).filter(|time| !time.is_zero()).unwrap_or(CHECK_TIME)));
    let interval = time("interval");
    let timeout = time("timeout");
    let entry = HealthEntry {
        exec: Some(CommandEntry(command)),
        interval,
        timeout,
        failures: check.convert("retries", number).filter(|count| *count > 0),
        // Failures do not count until the first success, for at least this long.
        start_timeout: check
            .convert("start_period", duration)
            .filter(|time| *time > DEFAULT_START_TIMEOUT)
            .map(Time),
        ..HealthEntry::default()
    };
    // A starting task is checked more often in any case.
    check.take("start_interval");
    notes.lose_rest("healthcheck.", check);
    notes.add(
        "changed: Compose only labels a container as unhealthy, but a failing health check now restarts it, and repeated \
         restarts move the service if it can move; see on_failure of the task",
    );
    Some(entry)
}

fn restart(table: &mut Table, deploy: &mut Table, notes: &mut Notes) -> Option<Choice<Restart>> {
    let read = |value: &Value| match text(value)?.as_str() {
        // YAML 1.1 reads a plain `no` as false.
        "no" | "false" | "none" => Some((Restart::Never, false)),
        "always" | "unless-stopped" | "any" => Some((Restart::Always, false)),
        policy => policy.strip_prefix("on-failure").map(|limit| (Restart::OnFailure, !limit.is_empty())),
    };
    let mut policy = deploy.table("restart_policy");
    let own = table.convert("restart", read);
    let deployed = policy.convert("condition", read);
    deploy.put_back("restart_policy", policy);
    let Some((restart, has_limit)) = deployed.or(own) else {
        notes.add("restart is not set: Muster restarts the container if it fails; set restart = \"never\" to prevent that");
        return Some(Choice(Restart::OnFailure));
    };
    if has_limit {
        notes.lose("the retry limit of restart", "see attempts in [service.restart]");
    }
    (restart != Restart::Always).then_some(Choice(restart))
}
