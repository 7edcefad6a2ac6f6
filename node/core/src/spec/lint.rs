//! Lints for service specs that are well formed. Errors are settings that can never work, such as a health check that no
//! response satisfies; warnings are probable mistakes. Errors reject a new or changed spec; stored specs are not affected.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::validate::{SpecError, wrong};
use super::{Check, Mode, ServiceSpec, TaskSpec, delegate};

/// Checks that all tasks of a service can work.
///
/// # Errors
/// The first setting that can never work.
pub fn errors(spec: &ServiceSpec) -> Result<(), SpecError> {
    spec.with_example_ports().tasks.iter().try_for_each(check_task)?;
    super::release::lint_errors(spec)?;
    super::mount::check_volumes(spec)
}

/// Warnings about settings that are valid but probably mistakes.
#[must_use]
pub fn warnings(spec: &ServiceSpec) -> Vec<String> {
    let example = spec.with_example_ports();
    let of_drivers = example
        .tasks
        .iter()
        .filter_map(|task| task.driver.warning(&format!("task.{}.{}", task.name, task.driver.name())));
    let all = of_drivers
        .chain(delegate::warnings(spec))
        .chain(undeclared_port(spec))
        .chain(fixed_check(spec))
        .chain(unpinned_data(spec))
        .chain(super::read_only::warning(spec));
    all.map(|warning| format!("service {}: {warning}", spec.name)).collect()
}

/// Only the cluster knows how many nodes a constraint leaves, so any constraint silences this warning.
fn unpinned_data(spec: &ServiceSpec) -> Option<String> {
    let is_free = !spec.pinned && spec.placement.require.is_empty() && spec.placement.with.is_empty();
    if !is_free {
        return None;
    }

    let data = spec.local_data().next()?;
    Some(format!(
        "each host has its own '{data}', so an instance is bound to the node of its first start; to let it move, use a replicated \
         volume, or add portable_data = [\"{data}\"] to [service.placement] if the data is shared or may stay behind"
    ))
}

/// Instances that listen on a fixed port cannot share a host, and the scheduler knows that only if it is declared.
fn undeclared_port(spec: &ServiceSpec) -> Option<String> {
    let may_share_a_host = matches!(spec.mode, Mode::Replicated { .. })
        && !spec.pinned
        && spec.ports.is_empty()
        && spec.automatic_ports().next().is_none()
        && spec.placement.max_per_node.is_none();
    if !may_share_a_host {
        return None;
    }

    let checked = |task| Some((task, local_port(task)?));
    let (task, port): (&TaskSpec, _) = spec.tasks.iter().find_map(checked)?;
    Some(format!(
        "task.{}.health: checks local port {port}, but two instances may be placed on one host, where the second cannot bind \
         it; add ports = [{port}] to [service.resources], or max_per_node = 1 to [service.placement]",
        task.name
    ))
}

/// A check that was written for a fixed port keeps its number when that port becomes automatic.
fn fixed_check(spec: &ServiceSpec) -> Option<String> {
    spec.automatic_ports().next()?;
    let stale =
        |task| Some((task, local_port(task).filter(|port| spec.fixed_ports().all(|it| it != *port))?));
    let (task, port): (&TaskSpec, _) = spec.tasks.iter().find_map(stale)?;
    Some(format!(
        "task.{}.health: checks local port {port}, but the service's port is automatic; use health.path, or write ${{PORT}} or \
         ${{MUSTER_PORT_NAME}} in place of the number",
        task.name
    ))
}

/// The port on the task's own host that its health check connects to.
fn local_port(task: &TaskSpec) -> Option<u16> {
    let address = match &task.health.as_ref()?.check {
        Check::Tcp(address) => address.clone(),
        Check::Http(url) => address_of(url),
        Check::Path(_) | Check::Exec(_) | Check::Notify => return None,
    };
    let (host, port) = address.rsplit_once(':')?;
    let is_local = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.is_loopback() || address.is_unspecified(),
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    };
    if is_local { port.parse().ok() } else { None }
}

fn check_task(task: &TaskSpec) -> Result<(), SpecError> {
    let at = |key: &str| format!("task.{}.{key}", task.name);
    task.driver.lint_errors(&at(task.driver.name()))?;
    match task.health.as_ref().map(|health| &health.check) {
        Some(Check::Tcp(address)) => check_tcp(address, at("health.tcp")),
        Some(Check::Http(url)) => check_http(url, at("health.http")),
        Some(Check::Exec(command)) => check_probe(command, at("health.exec")),
        Some(Check::Path(_) | Check::Notify) | None => Ok(()),
    }
}

/// Rejects a whole command line in place of the program's name. Paths may contain spaces, so they are distinguished from
/// arguments by their form.
pub(super) fn check_program(command: &[String], at: String) -> Result<(), SpecError> {
    let program = command.first().map_or("", String::as_str);
    if program != program.trim() {
        return Err(wrong(
            at,
            format!("the program '{program}' has a leading or trailing space"),
            "remove the space",
        ));
    }
    let mut arguments = program.split_whitespace().skip(1).peekable();
    let is_path = |word: &str| word.find('/').is_some_and(|at| at > 0);
    if arguments.peek().is_none() || (!program.contains(" -") && arguments.any(is_path)) {
        return Ok(());
    }
    Err(wrong(
        at,
        format!("'{program}' is a whole command line, not a program name"),
        "write each argument separately: [\"/path/program\", \"argument\"]",
    ))
}

fn check_tcp(address: &str, at: String) -> Result<(), SpecError> {
    let remedy = "write HOST:PORT, such as \"127.0.0.1:6379\"";
    if address.contains("://") {
        return Err(wrong(at, format!("'{address}' is a URL"), remedy));
    }
    if can_be_reached(address) {
        return Ok(());
    }
    Err(wrong(at, format!("'{address}' is not a reachable address"), remedy))
}

/// The `HOST:PORT` of an HTTP URL.
fn address_of(url: &str) -> String {
    let place = url.strip_prefix("http://").unwrap_or_default();
    let authority = place.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let has_port = host.rfind(':') > host.rfind(']');
    if has_port { host.to_owned() } else { format!("{host}:80") }
}

fn check_http(url: &str, at: String) -> Result<(), SpecError> {
    if can_be_reached(&address_of(url)) && !url.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Ok(());
    }
    Err(wrong(at, format!("'{url}' is not a reachable URL"), "write it as \"http://127.0.0.1:80/\""))
}

/// Whether `HOST:PORT` is a valid address, regardless of whether it exists.
fn can_be_reached(address: &str) -> bool {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return address.port() > 0;
    }
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let is_name = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    (is_name || host.parse::<Ipv6Addr>().is_ok()) && port.parse::<u16>().is_ok_and(|port| port > 0)
}

fn check_probe(command: &[String], at: String) -> Result<(), SpecError> {
    match command.first().map(String::as_str) {
        Some("CMD-SHELL") => Err(wrong(
            at,
            "'CMD-SHELL' is a Compose keyword, not a program",
            "write [\"/bin/sh\", \"-c\", \"…\"]",
        )),
        Some("CMD") => Err(wrong(at, "'CMD' is a Compose keyword, not a program", "remove it")),
        _ => check_program(command, at),
    }
}

#[cfg(test)]
mod tests;
