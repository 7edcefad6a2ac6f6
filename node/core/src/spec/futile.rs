//! Declarations that are well formed and can never work: a health check that no answer satisfies, a command that names no
//! program. They are refused when somebody declares them; what a cluster has already got stays as it is.

use std::net::{Ipv6Addr, SocketAddr};

use super::validate::{SpecError, wrong};
use super::{Check, ServiceSpec, TaskSpec};

/// Checks that all tasks of a service can work.
///
/// # Errors
/// The first thing that never can.
pub fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    spec.tasks.iter().try_for_each(check_task)?;
    super::mount::check_volumes(spec)
}

/// What is probably no mistake of others, but of most: words in which a shell would replace a variable.
#[must_use]
pub fn doubts(spec: &ServiceSpec) -> Vec<String> {
    let in_task = |task: &TaskSpec| {
        let doubt = task.driver.doubt(&format!("task.{}.{}", task.name, task.driver.name()))?;
        Some(format!("service {}: {doubt}", spec.name))
    };
    spec.tasks.iter().filter_map(in_task).collect()
}

fn check_task(task: &TaskSpec) -> Result<(), SpecError> {
    let at = |key: &str| format!("task.{}.{key}", task.name);
    task.driver.check_futile(&at(task.driver.name()))?;
    match task.health.as_ref().map(|health| &health.check) {
        Some(Check::Tcp(address)) => check_tcp(address, at("health.tcp")),
        Some(Check::Http(url)) => check_http(url, at("health.http")),
        Some(Check::Exec(command)) => check_probe(command, at("health.exec")),
        Some(Check::Notify) | None => Ok(()),
    }
}

/// A whole command line as the program's name. Files and folders may have spaces, arguments look otherwise.
pub(super) fn check_program(command: &[String], at: String) -> Result<(), SpecError> {
    let program = command.first().map_or("", String::as_str);
    if program != program.trim() {
        return Err(wrong(
            at,
            format!("the program '{program}' has a space at its edge"),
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
        format!("'{program}' is one word, and no program is called so"),
        "write each argument on its own: [\"/path/program\", \"argument\"]",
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
    Err(wrong(at, format!("nothing can be reached at '{address}'"), remedy))
}

fn check_http(url: &str, at: String) -> Result<(), SpecError> {
    let place = url.strip_prefix("http://").unwrap_or_default();
    let authority = place.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let has_port = host.rfind(':') > host.rfind(']');
    let is_place = if has_port { can_be_reached(host) } else { can_be_reached(&format!("{host}:80")) };
    if is_place && !url.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Ok(());
    }
    Err(wrong(at, format!("nothing can be reached at '{url}'"), "write it as \"http://127.0.0.1:80/\""))
}

/// Whether `HOST:PORT` names a place, be it there or not.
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
            "'CMD-SHELL' is no program but a word of Compose files",
            "write [\"/bin/sh\", \"-c\", \"…\"]",
        )),
        Some("CMD") => Err(wrong(at, "'CMD' is no program but a word of Compose files", "leave it out")),
        _ => check_program(command, at),
    }
}

#[cfg(test)]
mod tests;
