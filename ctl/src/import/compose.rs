//! Compose files. Their containers become the tasks of one service, in which they reach each other by name, as they are used to.
//! What is there several times is a service of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_core::id::{ServiceName, TaskName};
use muster_core::spec::Restart;
use muster_core::spec::duration::Time;
use muster_core::spec::file::{
    Choice, HealthEntry, ModeName, PlacementEntry, ResourcesEntry, ServiceEntry, TaskEntry,
};
use muster_core::spec::validate::MAX_DURATION;
use serde_yaml_ng::Value;

use super::{Imported, Part, service_name, shell_quoted};

mod container;
mod interpolate;
mod values;

use interpolate::Variables;
use values::{Table, duration, items, millis, size, text};

/// Under docker, where nothing is said of a check.
const CHECK_EVERY: std::time::Duration = std::time::Duration::from_secs(30);

/// Makes services of the containers.
pub fn import(source: &str, file: &str, folder: &Path) -> Result<Imported, String> {
    let mut whole: Value = serde_yaml_ng::from_str(file).map_err(|error| error.to_string())?;
    whole.apply_merge().map_err(|error| error.to_string())?;
    let mut variables = Variables::read(&std::fs::read_to_string(folder.join(".env")).unwrap_or_default());
    variables.replace(&mut whole)?;
    let mut file = Table::of(&whole).ok_or("not a Compose file: the top level is not a mapping")?;
    let services = file.take("services").and_then(|services| Table::of(&services));
    let services = services.ok_or("not a Compose file: 'services' is missing")?;
    let project = file.take("name").and_then(|name| text(&name));
    let project = project.or_else(|| folder.file_name().map(|name| name.to_string_lossy().into_owned()));
    let project = project.unwrap_or_default();
    let volumes = file.take("volumes").and_then(|volumes| Table::of(&volumes)).unwrap_or_default();
    let called = |(name, value): (String, Value)| {
        let real = name_of_volume(&project, &name, &value);
        (name, real)
    };
    let volumes: BTreeMap<String, String> = volumes.0.into_iter().map(called).collect();
    let place = Place { folder, project: project.clone(), volumes };
    let mut all = Vec::new();
    for (name, service) in services.0 {
        let table = Table::of(&service).ok_or_else(|| format!("services.{name} is not a mapping"))?;
        all.push(Member::read(name, table, &place)?);
    }
    let mut notes =
        vec!["Podman or Docker must be installed on every host that may run these services".to_owned()];
    if !place.volumes.is_empty() {
        let why = "named volumes are local to each host, and their data does not move with a service";
        notes.push(format!("volumes: {why}; the existing volumes belong to Docker, so engine = \"docker\""));
    }
    if !variables.missing.is_empty() {
        notes.push(format!("unset variables, replaced with empty strings: {}", variables.missing.join(", ")));
    }
    notes.extend(file.0.iter().filter_map(|(key, value)| of_file(key, value, &place)));
    Ok(Imported {
        source: source.to_owned(),
        disable: format!("docker compose -f {} down", shell_quoted(source)),
        notes,
        services: services_of(all, &place)?,
    })
}

/// Compose puts the project before the name, unless the file says otherwise.
fn name_of_volume(project: &str, name: &str, value: &Value) -> String {
    let mut table = Table::of(value).unwrap_or_default();
    let is_external = table.take("external").is_some_and(|external| external.as_bool() != Some(false));
    match table.take("name").and_then(|own| text(&own)) {
        Some(own) => own,
        None if is_external => name.to_owned(),
        None => format!("{project}_{name}"),
    }
}

/// What compose itself puts together.
const WHOLE: &str = "import the output of 'docker compose config', which merges everything into one file";

/// What is to be known of a key beside `services`.
fn of_file(key: &str, value: &Value, place: &Place<'_>) -> Option<String> {
    match key {
        // It says nothing since compose has no versions any more; and nothing but places for anchors.
        "version" => None,
        key if key.starts_with("x-") => None,
        "networks" => Some("networks: the containers of a service share one network and cannot reach other container networks".to_owned()),
        "secrets" => {
            let all = Table::of(value)?.0.into_iter().map(|(name, value)| {
                let file = Table::of(&value).and_then(|mut secret| text(&secret.take("file")?));
                let file = file.map(|file| container::on_host(&file, place.folder));
                let file = file.unwrap_or_else(|| "FILE".to_owned());
                format!("musterctl secret create {name} --from-file {}", shell_quoted(&file))
            });
            Some(format!("secrets: run before 'apply': {}", all.collect::<Vec<_>>().join("; ")))
        }
        "include" => Some(format!("include={}: {WHOLE}", shown(value))),
        _ => Some(format!("{key}={}: Muster has no such setting", shown(value))),
    }
}

/// Where the file is, and what it belongs to.
pub struct Place<'a> {
    folder: &'a Path,
    project: String,
    /// What Docker calls the volumes of the file.
    volumes: BTreeMap<String, String>,
}

/// A container with what compose says of it.
struct Member {
    name: String,
    mode: ModeName,
    count: Option<u32>,
    task: TaskEntry,
    stop_timeout: Option<Time>,
    resources: ResourcesEntry,
    /// What has to run before, and whether it has to have ended.
    after: Vec<(String, bool)>,
    notes: Vec<String>,
}

impl Member {
    fn read(name: String, mut table: Table, place: &Place<'_>) -> Result<Self, String> {
        let mut notes = Vec::new();
        let mut deploy = table.take("deploy").and_then(|deploy| Table::of(&deploy)).unwrap_or_default();
        let (mode, count) = mode(&mut table, &mut deploy);
        let limits = deploy.take("resources").and_then(|resources| Table::of(&resources)).unwrap_or_default();
        let (kept, limits) = reserved(limits, &mut notes);
        let health = table.take("healthcheck").and_then(|check| health(&check, &mut notes));
        let after = depends(&mut table);
        let stop_timeout = table.take("stop_grace_period").and_then(|time| duration(&time)).map(Time);
        let restart = restart(&mut table, &mut notes);
        let container = container::read(&name, &mut table, limits, place, &mut notes);
        let outside = container.ports.iter().filter_map(|port| container::outside(port));
        let resources = ResourcesEntry { ports: outside.collect(), ..kept };
        let left = deploy.0.into_iter().map(|(key, value)| (format!("deploy.{key}"), value));
        notes.extend(table.0.into_iter().chain(left).filter_map(|(key, value)| why_not(&key, &value)));
        let task = TaskEntry {
            name: Some(TaskName::new(service_name(&name)?.as_str()).map_err(|error| error.to_string())?),
            container: Some(container),
            health,
            restart,
            ..TaskEntry::default()
        };
        Ok(Self { name, mode, count, task, stop_timeout, resources, after, notes })
    }

    fn is_only(&self) -> bool {
        self.mode == ModeName::Exclusive
    }
}

/// Those that are there once are one service, in the order in which they need each other.
fn services_of(all: Vec<Member>, place: &Place<'_>) -> Result<Vec<Part>, String> {
    let once: BTreeSet<String> = all
        .iter()
        .flat_map(|member| &member.after)
        .filter(|(_, ends)| *ends)
        .map(|(name, _)| name.clone())
        .collect();
    let (together, alone): (Vec<_>, Vec<_>) = all.into_iter().partition(Member::is_only);
    let common = match together.as_slice() {
        [only] => only.name.clone(),
        _ => place.project.clone(),
    };
    let mut parts = Vec::new();
    if !together.is_empty() {
        parts.push(joined(&common, in_order(together), &once)?);
    }
    let is_in_common = |name: &String| alone.iter().all(|member| member.name != *name);
    let common = service_name(&common);
    for member in &alone {
        let after: BTreeSet<ServiceName> = member
            .after
            .iter()
            .map(|(name, _)| if is_in_common(name) { common.clone() } else { service_name(name) })
            .collect::<Result<_, _>>()?;
        let mut notes = member.notes.clone();
        notes.push(
            "this service has several instances, so it communicates with the other services through host \
             addresses, not by name"
                .to_owned(),
        );
        let entry = ServiceEntry {
            count: member.count,
            stop_timeout: member.stop_timeout,
            placement: PlacementEntry { after: after.into_iter().collect(), ..PlacementEntry::default() },
            resources: member.resources.clone(),
            task: vec![member.task.clone()],
            ..super::service(&member.name, member.mode)?
        };
        parts.push(Part { entry, notes }.checked());
    }
    Ok(parts)
}

/// Each after those that it depends on; otherwise as they stand. What goes round in circles stays as it is.
fn in_order(mut left: Vec<Member>) -> Vec<Member> {
    let mut sorted: Vec<Member> = Vec::new();
    while !left.is_empty() {
        let waits = |member: &Member| {
            member.after.iter().any(|(name, _)| left.iter().any(|other| other.name == *name))
        };
        let next = left.iter().position(|member| !waits(member)).unwrap_or_default();
        sorted.push(left.remove(next));
    }
    sorted
}

/// One service of them all. `once`: those that have to end before others start.
fn joined(name: &str, members: Vec<Member>, once: &BTreeSet<String>) -> Result<Part, String> {
    let mut entry = super::service(name, ModeName::Exclusive)?;
    let (mut notes, is_one) = (Vec::new(), members.len() == 1);
    if !is_one {
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        notes.push(format!(
            "{} run on one host and share its network: each reaches the others by name, and no two of them may \
             listen on the same port; when one restarts, the later ones restart too",
            names.join(", ")
        ));
    }
    for member in members {
        let Member { name, mut task, stop_timeout, resources, notes: own, .. } = member;
        if once.contains(&name) {
            (task.once, task.restart, task.health) = (true, None, None);
        }
        entry.stop_timeout = entry.stop_timeout.max(stop_timeout);
        entry.resources.cpu_millis = entry.resources.cpu_millis.saturating_add(resources.cpu_millis);
        entry.resources.memory_mib = entry.resources.memory_mib.saturating_add(resources.memory_mib);
        entry.resources.ports.extend(resources.ports);
        entry.task.push(task);
        notes.extend(own.into_iter().map(|note| if is_one { note } else { format!("{name}: {note}") }));
    }
    Ok(Part { entry, notes }.checked())
}

fn mode(table: &mut Table, deploy: &mut Table) -> (ModeName, Option<u32>) {
    let number = |value: Value| text(&value)?.parse::<u32>().ok();
    let replicas = deploy.take("replicas").and_then(number);
    let scale = table.take("scale").and_then(number);
    let is_global = deploy.take("mode").is_some_and(|mode| text(&mode).is_some_and(|mode| mode == "global"));
    match replicas.or(scale) {
        _ if is_global => (ModeName::Everywhere, None),
        Some(count) if count > 1 => (ModeName::Replicated, Some(count)),
        _ => (ModeName::Exclusive, None),
    }
}

/// What is kept free on the node, and what the container may use at most.
fn reserved(mut resources: Table, notes: &mut Vec<String>) -> (ResourcesEntry, Table) {
    let mut part = |key: &str| resources.take(key).and_then(|part| Table::of(&part)).unwrap_or_default();
    let (mut kept, limits) = (part("reservations"), part("limits"));
    let entry = ResourcesEntry {
        cpu_millis: kept.take("cpus").and_then(|cpus| millis(&cpus)).unwrap_or_default(),
        memory_mib: kept.take("memory").and_then(|memory| size(&memory)).unwrap_or_default(),
        ..ResourcesEntry::default()
    };
    let why = "Muster reserves only CPU and memory";
    notes
        .extend(kept.0.iter().map(|(key, value)| format!("deploy.resources, {key}={}: {why}", shown(value))));
    (entry, limits)
}

fn health(check: &Value, notes: &mut Vec<String>) -> Option<HealthEntry> {
    let mut check = Table::of(check)?;
    let is_off = check.take("disable").is_some_and(|off| off.as_bool() == Some(true));
    let Some(test) = check.take("test").filter(|_| !is_off) else {
        // What is changed is the image's own check.
        notes.extend(
            (!is_off).then(|| {
                "healthcheck: no test is set, and the image's own health check is not used".to_owned()
            }),
        );
        return None;
    };
    let words = match &test {
        Value::String(line) => vec!["CMD-SHELL".to_owned(), line.clone()],
        other => items(other),
    };
    let command: Vec<String> = match words.split_first() {
        Some((kind, words)) if kind == "CMD" => words.to_vec(),
        Some((kind, words)) if kind == "CMD-SHELL" => {
            ["/bin/sh".to_owned(), "-c".to_owned()].into_iter().chain(words.iter().cloned()).collect()
        }
        _ => return None,
    };
    let mut time = |key| check.take(key).and_then(|time| duration(&time)).unwrap_or(CHECK_EVERY);
    let (interval, timeout) = (Some(Time(time("interval"))), Some(Time(time("timeout"))));
    let failures = check.take("retries").and_then(|count| text(&count)?.parse().ok());
    // Until the first success nothing counts here; this is how long that may take.
    let start_timeout = check.take("start_period").and_then(|time| duration(&time));
    let start_timeout =
        start_timeout.filter(|time| *time > muster_core::spec::task::DEFAULT_START_TIMEOUT).map(Time);
    check.take("start_interval");
    notes.extend(
        check.0.iter().map(|(key, value)| format!("healthcheck.{key}={}: {NO_SETTING}", shown(value))),
    );
    Some(HealthEntry {
        exec: Some(muster_core::spec::file::CommandEntry(command)),
        interval,
        timeout,
        failures,
        start_timeout,
        ..HealthEntry::default()
    })
}

/// What has to run before, and whether it has to have ended. Under compose it is started before; here it runs, and is healthy
/// where that is checked.
fn depends(table: &mut Table) -> Vec<(String, bool)> {
    let Some(depends) = table.take("depends_on") else { return Vec::new() };
    let Some(with_conditions) = Table::of(&depends) else {
        return items(&depends).into_iter().map(|name| (name, false)).collect();
    };
    let ends = |condition: &Value| {
        let condition = Table::of(condition).and_then(|mut table| text(&table.take("condition")?));
        condition.as_deref() == Some("service_completed_successfully")
    };
    with_conditions.0.into_iter().map(|(name, condition)| (name, ends(&condition))).collect()
}

/// YAML takes a plain `no` for false.
fn restart(table: &mut Table, notes: &mut Vec<String>) -> Option<Choice<Restart>> {
    let Some(restart) = table.take("restart").and_then(|restart| text(&restart)) else {
        let why = "restart is not set: Muster restarts a container when it exits; set restart = \"never\" to prevent \
             that";
        notes.push(why.to_owned());
        return None;
    };
    match restart.as_str() {
        "no" | "false" => Some(Choice(Restart::Never)),
        // How often stands in [service.restart].
        often if often.starts_with("on-failure") => Some(Choice(Restart::OnFailure)),
        _ => None,
    }
}

const NO_SETTING: &str = "Muster has no such setting";

/// Why a key has no place in a service file; none: it says nothing.
fn why_not(key: &str, value: &Value) -> Option<String> {
    let why = match key {
        key if key.starts_with("x-") => return None,
        // The names of tasks do for them.
        "container_name" | "expose" | "attach" => return None,
        "networks" | "links" | "external_links" => "the containers of a service share one network",
        "hostname" => "other containers reach it by its task name",
        "extends" => WHOLE,
        "profiles" => "'apply' creates every service in the file; remove the ones that you do not want",
        "configs" => "copy the file to every host and list it in volumes",
        "logging" => "'musterctl service logs' shows the output",
        "tty" | "stdin_open" => "containers run without a terminal",
        "deploy.placement" => "select the eligible hosts with [service.placement] and node labels",
        "deploy.restart_policy" => "see [service.restart]",
        _ => NO_SETTING,
    };
    Some(format!("{key}={}: {why}", shown(value)))
}

/// A value on one line.
fn shown(value: &Value) -> String {
    text(value).unwrap_or_else(|| serde_json::to_string(value).unwrap_or_default())
}

/// Times of compose files that files of Muster can hold.
fn is_legal(time: &std::time::Duration) -> bool {
    !time.is_zero() && *time <= MAX_DURATION
}
