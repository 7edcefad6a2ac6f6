//! The names and variables of a container, and the other containers that they refer to.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use muster_core::spec::file::{ContainerEntry, EnvEntry};

use super::Member;

const OWN_HOSTS: [&str; 2] = ["localhost", "127.0.0.1"];

static NO_CONTAINER: LazyLock<ContainerEntry> = LazyLock::new(ContainerEntry::default);

impl Member {
    pub fn container(&self) -> &ContainerEntry {
        self.task.container.as_ref().unwrap_or(&NO_CONTAINER)
    }

    pub fn container_mut(&mut self) -> &mut ContainerEntry {
        self.task.container.get_or_insert_default()
    }

    pub fn task_name(&self) -> String {
        self.task.name.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    /// The names by which other containers reach it.
    pub fn host_names(&self) -> BTreeSet<String> {
        let container = self.container();
        container.aliases.iter().chain(&container.hostname).chain([&self.name]).cloned().collect()
    }

    pub fn shares_network_with(&self, other: &Self) -> bool {
        self.container().networks.0.keys().any(|name| other.container().networks.0.contains_key(name))
    }

    /// The variables whose values are in the spec.
    pub fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        self.container().env.iter().filter_map(|(name, value)| match value {
            EnvEntry::Text(text) => Some((name.as_str(), text.as_str())),
            EnvEntry::Secret(_) | EnvEntry::Derived(_) => None,
        })
    }

    pub fn variable(&self, name: &str) -> Option<&str> {
        self.variables().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    /// The words of its health check's command.
    fn check(&self) -> impl Iterator<Item = &String> {
        self.task.health.iter().flat_map(|health| &health.exec).flat_map(|command| &command.0)
    }

    /// Its own ports to which its health check connects.
    pub fn checked_ports(&self) -> impl Iterator<Item = u16> {
        let addresses =
            self.check().flat_map(|word| OWN_HOSTS.iter().flat_map(|host| word.split(host).skip(1)));
        addresses.filter_map(|after| as_host("", after)?)
    }

    /// The values of its variables, its commands and its files.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        let container = self.container();
        let release = self.extension.release.iter().flatten();
        let files = self.task.files.iter().flat_map(|file| &file.content);
        let others = container
            .command
            .0
            .iter()
            .chain(&container.entrypoint.0)
            .chain(self.check())
            .chain(release)
            .chain(files);
        self.variables().map(|(_, value)| value).chain(others.map(String::as_str))
    }

    /// One entry for each place at which it may name the other container as a host, with the port that follows there.
    pub fn mentions(&self, other: &Self) -> Vec<Option<u16>> {
        let mut found = Vec::new();
        for name in other.host_names() {
            for text in self.texts() {
                found.extend(
                    text.match_indices(&name)
                        .filter_map(|(at, _)| as_host(&text[..at], &text[at + name.len()..])),
                );
            }
        }
        found
    }
}

/// Whether the word between these texts may be a host name, and its port.
#[expect(clippy::option_option, reason = "a host may have no port")]
fn as_host(before: &str, after: &str) -> Option<Option<u16>> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let is_in_path = before.ends_with('/') && !before.ends_with("//");
    if before.ends_with(is_part) || after.starts_with(is_part) || is_in_path || after.starts_with("://") {
        return None;
    }
    let digits = after
        .strip_prefix(':')
        .map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default());
    Some(digits.and_then(|digits| digits.parse().ok()))
}
