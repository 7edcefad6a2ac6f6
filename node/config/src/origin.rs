//! Tracks where each configuration value comes from, for error messages.

use std::path::{Path, PathBuf};

use muster_text::{Node, Value};

/// The file and the variables that a configuration was read from.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    path: PathBuf,
    /// The parsed file; `None` if it sets nothing.
    file: Option<Node>,
    /// For each variable, the key that it sets and its name.
    variables: Vec<(String, String)>,
}

impl Origin {
    pub(super) fn new(path: &Path, file: Node) -> Self {
        let file = (file.value != Value::Table(Vec::new())).then_some(file);
        Self { path: path.to_owned(), file, variables: Vec::new() }
    }

    pub(super) fn add_variable(&mut self, keys: &[String], name: &str) {
        self.variables.push((keys.join("."), name.to_owned()));
    }

    /// Where `SECTION.KEY`, or any key of `SECTION`, was set: the variable, or the file with its line. `None` when nothing was
    /// read.
    pub(super) fn of(&self, key: &str) -> Option<String> {
        let is_meant = |set: &str| set == key || set.starts_with(&format!("{key}."));
        if let Some((_, name)) = self.variables.iter().find(|(set, _)| is_meant(set)) {
            return Some(name.clone());
        }
        let found = key.split('.').try_fold(self.file.as_ref()?, |node, key| node.member(key));
        let line = found.map_or_else(String::new, |node| format!(":{}", node.line));
        Some(format!("{}{line}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_in_its_section_only() {
        let text = "# listen = here?\nlog.level = \"info\"\n[http]\nlisten = []\n\n[node]\n  listen = []\n[timing]\n";
        let file = muster_text::parse_toml(text).unwrap().root;
        let mut origin = Origin::new(Path::new("/etc/agent.toml"), file);
        assert_eq!(origin.of("node.listen").as_deref(), Some("/etc/agent.toml:7"));
        assert_eq!(origin.of("http.listen").as_deref(), Some("/etc/agent.toml:4"));
        assert_eq!(origin.of("log.level").as_deref(), Some("/etc/agent.toml:2"));
        assert_eq!(origin.of("timing").as_deref(), Some("/etc/agent.toml:8"));
        assert_eq!(origin.of("node.advertise").as_deref(), Some("/etc/agent.toml"), "it is not there");
        origin.add_variable(&["node".to_owned(), "listen".to_owned()], "MUSTER_NODE__LISTEN");
        assert_eq!(origin.of("node.listen").as_deref(), Some("MUSTER_NODE__LISTEN"));
        assert_eq!(Origin::default().of("node.name"), None);
    }
}
