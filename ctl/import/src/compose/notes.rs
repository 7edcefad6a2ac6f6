//! The comments of the generated file.

use super::values::{Table, shown};

/// Starts each comment about a setting that the generated file does not have.
pub const NOT_CONVERTED: &str = "not converted";

/// Comments about one container, or about the project.
#[derive(Clone, Default)]
pub struct Notes(pub Vec<String>);

impl Notes {
    /// Adds advice, or describes a change.
    pub fn add(&mut self, note: impl Into<String>) {
        self.0.push(note.into());
    }

    /// Reports a setting that is lost.
    pub fn lose(&mut self, setting: &str, why: &str) {
        self.0.push(format!("{NOT_CONVERTED}: {setting}: {why}"));
    }

    /// Reports all keys that remain in a table. `prefix` names the table.
    pub fn lose_rest(&mut self, prefix: &str, table: Table) {
        for (key, value) in table.rest() {
            self.lose(&format!("{prefix}{key}={}", shown(&value)), reason(&key));
        }
    }
}

fn reason(key: &str) -> &'static str {
    match key {
        "network_mode" => "containers that have neither network nor networks share one network namespace",
        "external_links" => "join the other container's network with external = true in networks",
        "ipv4_address" => "its network has no IPv4 subnet",
        "ipv6_address" | "enable_ipv6" => "the networks of an instance use only IPv4",
        "logging" => "'musterctl service logs' shows the output",
        "tty" | "stdin_open" => "containers run without a terminal",
        "privileged" => "list the capabilities and devices that it needs in cap_add and devices",
        "pid" => "the container must run in its task's PID namespace, so that it ends with the lease",
        "platform" => "each host pulls the image for its own platform; select hosts with [service.placement]",
        "deploy.placement" => "select the eligible hosts with [service.placement] and node labels",
        "deploy.update_config" | "deploy.rollback_config" => "see [service.update]",
        key if key.starts_with("deploy.restart_policy") => "see [service.restart]",
        _ => "Muster has no such setting, or does not support this value",
    }
}
