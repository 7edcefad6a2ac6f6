//! Validates the constraints on a service that its types cannot express, before replication and again at apply.

mod start;

use std::collections::BTreeSet;
use std::time::Duration;

pub use super::driver::exec::STOP_SIGNALS;
use super::{Check, Mode, Restart, ServiceSpec, TaskSpec, mount};
pub(super) use start::MAX_PATH_BYTES;

/// The maximum number of tasks in a service.
pub const MAX_TASKS: usize = 16;
/// The maximum number of ports that an instance uses.
pub const MAX_PORTS: usize = 64;
/// The upper limit of every duration in a spec.
pub const MAX_DURATION: Duration = Duration::from_secs(7 * 24 * 3600);

/// An error in a service spec, with its location.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {problem}; {remedy}")]
pub struct SpecError {
    /// The key, as a dotted path inside the service.
    pub path: String,
    pub problem: String,
    pub remedy: &'static str,
}

pub(super) fn wrong(path: impl Into<String>, problem: impl Into<String>, remedy: &'static str) -> SpecError {
    SpecError { path: path.into(), problem: problem.into(), remedy }
}

/// Checks a whole service.
///
/// # Errors
/// The first invalid setting.
pub fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    super::labels::check(&spec.labels)?;
    super::job::check(spec)?;
    super::port::check(spec)?;
    super::scale::check(spec)?;
    check_mode(spec)?;
    super::pinned::check(spec)?;
    super::min_ready::check(spec)?;
    check_times(spec)?;
    check_relations(spec)?;
    check_update(spec)?;
    check_sharing(spec)?;
    if spec.fence.is_some() && !spec.mode.is_exclusive() {
        return Err(wrong(
            "fence",
            "applies only to exclusive services",
            "remove it, or use mode = \"exclusive\"",
        ));
    }
    if spec.priority > 100 {
        return Err(wrong("priority", format!("{} is out of range", spec.priority), "use 0 to 100"));
    }
    if spec.tasks.is_empty() || spec.tasks.len() > MAX_TASKS {
        return Err(wrong("task", format!("{} tasks", spec.tasks.len()), "declare 1 to 16 tasks"));
    }
    if spec.mode != Mode::Job && spec.tasks.iter().all(|task| task.restart == Restart::Once) {
        return Err(wrong("task", "all tasks have once = true", "add a task that keeps running"));
    }
    let mut names = BTreeSet::new();
    for task in &spec.tasks {
        if let Some(other) = task.after.iter().flatten().find(|other| !names.contains(other)) {
            let problem = format!("'{other}' is not an earlier task of the service");
            return Err(wrong(
                format!("task.{}.after", task.name),
                problem,
                "declare that task before this one",
            ));
        }
        if !names.insert(&task.name) {
            return Err(wrong(
                "task.name",
                format!("'{}' appears twice", task.name),
                "give each task a unique name",
            ));
        }
        check_task(task, spec.mode)?;
        check_health_path(spec, task)?;
    }
    spec.with_example_ports().tasks.iter().try_for_each(check_health)?;
    super::driver::container::check_service(spec)?;
    super::task_file::check(spec)?;
    super::replication::check(spec)?;
    super::read_only::check(spec)?;
    super::volume::check(spec)?;
    super::backup::check(spec)?;
    super::suspension::check(spec)?;
    mount::check(spec)?;
    super::shorthand::variables::check(spec)?;
    super::release::check(spec)
}

fn check_mode(spec: &ServiceSpec) -> Result<(), SpecError> {
    match spec.mode {
        Mode::Replicated { count } if count == 0 || count > crate::state::apply::MAX_COUNT => Err(wrong(
            "count",
            format!("{count} is out of range"),
            "use 1 to 1000; to stop the service, use 'service stop'",
        )),
        Mode::Exclusive | Mode::Job if spec.on_quorum_loss != super::OnQuorumLoss::Stop => Err(wrong(
            "on_quorum_loss",
            "an exclusive service always stops without quorum",
            "remove the key, or use mode = \"replicated\"",
        )),
        Mode::Exclusive | Mode::Job | Mode::Replicated { .. } | Mode::Everywhere | Mode::Promotable(_) => {
            Ok(())
        }
    }
}

fn check_times(spec: &ServiceSpec) -> Result<(), SpecError> {
    let times = [
        ("stop_timeout", spec.stop_timeout),
        ("replace_after", spec.replace_after),
        ("restart.window", spec.restart.window),
        ("restart.backoff", spec.restart.backoff_max),
        ("update.min_healthy", spec.update.min_healthy),
    ];
    if let Some((path, _)) = times.into_iter().find(|(_, d)| *d > MAX_DURATION) {
        return Err(wrong(path, "is longer than 7 days", "use a shorter duration"));
    }
    if spec.restart.backoff_min > spec.restart.backoff_max {
        return Err(wrong(
            "restart.backoff",
            "has a minimum greater than its maximum",
            "write it as \"1s..30s\"",
        ));
    }
    Ok(())
}

fn check_update(spec: &ServiceSpec) -> Result<(), SpecError> {
    if spec.update.max_parallel == 0 {
        return Err(wrong("update.max_parallel", "is 0: nothing would ever be updated", "use 1 or more"));
    }
    if spec.mode.is_exclusive() && spec.update.canary > 0 {
        let why = "an exclusive service has only one instance, so it cannot have a canary";
        return Err(wrong("update.canary", why, "remove it"));
    }
    Ok(())
}

/// Validates the settings that restrict which instances share a node.
fn check_sharing(spec: &ServiceSpec) -> Result<(), SpecError> {
    if spec.ports.contains(&0) || spec.ports.len() > MAX_PORTS {
        return Err(wrong(
            "resources.ports",
            "must be at most 64 numbers from 1 to 65535",
            "list the ports that an instance uses",
        ));
    }
    super::local_data::check(spec)?;
    match spec.placement.max_per_node {
        Some(0) => Err(wrong("placement.max_per_node", "is 0: no node could take it", "use 1 or more")),
        Some(_) if !matches!(spec.mode, Mode::Replicated { .. }) => Err(wrong(
            "placement.max_per_node",
            "applies only to replicated services",
            "remove it, or use mode = \"replicated\"",
        )),
        Some(_) | None => Ok(()),
    }
}

fn check_relations(spec: &ServiceSpec) -> Result<(), SpecError> {
    let lists =
        [("with", &spec.placement.with), ("apart", &spec.placement.apart), ("after", &spec.placement.after)];
    for (key, names) in lists {
        if names.contains(&spec.name) {
            return Err(wrong(format!("placement.{key}"), "refers to the service itself", "remove it"));
        }
    }
    if spec.placement.only_primary && (spec.mode != Mode::Job || spec.placement.with.is_empty()) {
        return Err(wrong(
            "placement.only",
            "applies only to jobs with placement.with",
            "remove it, or name a database in placement.with",
        ));
    }
    if let Some(both) = spec.placement.with.iter().find(|n| spec.placement.apart.contains(n)) {
        return Err(wrong("placement", format!("'{both}' is in both with and apart"), "remove one of them"));
    }
    match spec.placement.prefer.iter().find(|p| p.weight.unsigned_abs() > 100) {
        Some(p) => {
            Err(wrong("placement.prefer.weight", format!("{} is out of range", p.weight), "use -100 to 100"))
        }
        None => Ok(()),
    }
}

fn check_task(task: &TaskSpec, mode: Mode) -> Result<(), SpecError> {
    let at = |key: &str| format!("task.{}.{key}", task.name);
    let table = at(task.driver.name());
    task.driver.check(&table)?;
    // A task of the primary never runs twice, like that of an exclusive service.
    task.driver.check_use(&table, task, if task.only_primary { Mode::Exclusive } else { mode })?;
    start::check(task)
}

fn check_health(task: &TaskSpec) -> Result<(), SpecError> {
    let Some(health) = &task.health else { return Ok(()) };
    let at = |key: &str| format!("task.{}.health.{key}", task.name);
    if health.interval.is_zero() || health.interval > MAX_DURATION {
        return Err(wrong(at("interval"), "is out of range", "use 10ms to 7d"));
    }
    if health.timeout.is_zero() || health.timeout > MAX_DURATION {
        return Err(wrong(at("timeout"), "is out of range", "use 10ms to 7d"));
    }
    if health.start_timeout.is_some_and(|time| time.is_zero() || time > MAX_DURATION) {
        return Err(wrong(at("start_timeout"), "is out of range", "use 10ms to 7d"));
    }
    if health.restart_after.is_some_and(|time| time > MAX_DURATION) {
        return Err(wrong(at("restart_after"), "is out of range", "use 0s to 7d"));
    }
    if health.failures == 0 {
        return Err(wrong(at("failures"), "is 0", "use 1 or more"));
    }
    match &health.check {
        Check::Tcp(address) if address.rsplit_once(':').is_none_or(|(_, p)| p.parse::<u16>().is_err()) => {
            Err(wrong(at("tcp"), format!("'{address}' is not HOST:PORT"), "write it as \"127.0.0.1:6379\""))
        }
        Check::Http(url) if !url.starts_with("http://") => Err(wrong(
            at("http"),
            format!("'{url}' is not an http:// URL"),
            "write it as \"http://127.0.0.1:80/\"",
        )),
        Check::Exec(command) if command.is_empty() => {
            Err(wrong(at("exec"), "is empty", "write it as [\"/path/program\", \"argument\"]"))
        }
        Check::Tcp(_) | Check::Http(_) | Check::Path(_) | Check::Exec(_) | Check::Notify => Ok(()),
    }
}

fn check_health_path(spec: &ServiceSpec, task: &TaskSpec) -> Result<(), SpecError> {
    let Some(Check::Path(path)) = task.health.as_ref().map(|health| &health.check) else { return Ok(()) };
    let at = format!("task.{}.health.path", task.name);
    // It is written into a request line.
    if !path.starts_with('/')
        || path.len() > MAX_HEALTH_PATH_BYTES
        || !path.bytes().all(|byte| byte.is_ascii_graphic())
    {
        let problem = format!(
            "is not a path of at most {MAX_HEALTH_PATH_BYTES} printable ASCII characters without spaces"
        );
        return Err(wrong(at, problem, "write it as \"/health\", with percent-encoding if needed"));
    }
    match spec.checked_port() {
        None => Err(wrong(at, "needs a port of the service", "add a [[service.port]], or use health.http")),
        Some(port) if port.proxy_protocol => Err(wrong(
            at,
            format!("cannot check the port {}, because it expects the PROXY protocol", port.name),
            "use health.tcp, or health.http with another port",
        )),
        Some(_) => Ok(()),
    }
}

/// The longest `health.path`. Common servers accept a request line of this size.
const MAX_HEALTH_PATH_BYTES: usize = 2048;
