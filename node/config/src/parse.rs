//! Parses the configuration file and the environment variables. Errors give the location and suggest the closest known
//! key.

use std::fmt;
use std::marker::PhantomData;
use std::path::Path;

use muster_core::spec::file::nearest_known_key;
use muster_text::{Node, ParseError, Value};
use serde::de::value::SeqAccessDeserializer;
use serde::de::{self, Deserialize, Deserializer, IntoDeserializer};

use super::{Config, ConfigError, DEFAULT_PATH, Origin};

/// The prefix of every variable.
const PREFIX: &str = "MUSTER_";
/// Sections that variables may set.
const SECTIONS: [&str; 12] = [
    "node", "admin", "http", "ui", "balancer", "ingress", "dns", "timing", "guard", "log", "traces",
    "volumes",
];
/// Tables within sections.
const TABLES: [&str; 3] = ["labels", "capacity", "oidc"];
/// Keys whose values are lists.
const LISTS: [&str; 11] = [
    "listen",
    "proxy_protocol_from",
    "advertise",
    "service_address",
    "peers",
    "raft_election_ms",
    "scopes",
    "acr",
    "admin",
    "operator",
    "viewer",
];

/// Reads the configuration. Without `path` the default file is read if it exists.
///
/// # Errors
/// [`ConfigError`] with the location.
pub fn load(path: Option<&Path>, variables: &[(String, String)]) -> Result<Config, ConfigError> {
    let chosen = path.unwrap_or(Path::new(DEFAULT_PATH));
    let bytes = match std::fs::read(chosen) {
        Ok(bytes) => bytes,
        Err(error) if path.is_none() && error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(source) => return Err(ConfigError::Read { path: chosen.to_owned(), source }),
    };
    let text = muster_text::decode(&bytes).map_err(|wrong| file_error(chosen, &wrong))?;
    read(chosen, &text, variables)
}

/// Like [`load`], given the file's text. `path` is used only in errors.
///
/// # Errors
/// As [`load`].
pub fn read(path: &Path, text: &str, variables: &[(String, String)]) -> Result<Config, ConfigError> {
    let mut document = muster_text::parse_toml(text).map_err(|wrong| file_error(path, &wrong))?;
    // Read the file alone first, because only its values have line numbers.
    let mut config: Config = document.read().map_err(|wrong| file_error(path, &wrong))?;
    let mut origin = Origin::new(path, document.root.clone());
    for (name, value) in variables {
        if let Some(meant) = misspelt(name) {
            return Err(refused(
                name.clone(),
                "is not a known setting".to_owned(),
                format!("; did you mean {meant}?"),
            ));
        }
        if let Some(keys) = keys_of(name) {
            document.root.set(&keys, value_of(&keys, value));
            origin.add_variable(&keys, name);
            // Apply the variables one at a time, so that an error names the right one.
            config =
                document.read().map_err(|wrong| refused(name.clone(), message_of(&wrong), hint(&wrong)))?;
        }
    }
    Ok(Config { origin, ..config })
}

/// `MUSTER_NODE__DATA_DIR` → `["node", "data_dir"]`; none for other variables.
fn keys_of(name: &str) -> Option<Vec<String>> {
    let keys: Vec<String> = name.strip_prefix(PREFIX)?.split("__").map(str::to_lowercase).collect();
    (keys.len() > 1 && SECTIONS.contains(&keys[0].as_str())).then_some(keys)
}

/// `MUSTER_NODE_DATA_DIR` → `MUSTER_NODE__DATA_DIR`; `None` for a name that is correct or unrelated to the configuration.
fn misspelt(name: &str) -> Option<String> {
    let (section, rest) = name.strip_prefix(PREFIX)?.split_once('_')?;
    let is_one = |known: &[&str], word: &str| known.contains(&word.to_lowercase().as_str());
    if rest.starts_with('_') || !is_one(&SECTIONS, section) {
        return None;
    }
    let key = match rest.split_once('_') {
        Some((table, key)) if is_one(&TABLES, table) => format!("{table}__{}", key.trim_start_matches('_')),
        _ => rest.to_owned(),
    };
    Some(format!("{PREFIX}{section}__{key}"))
}

/// Converts a variable's text to a value. Lists are separated by commas.
fn value_of(keys: &[String], text: &str) -> Value {
    let is_label = keys.get(1).is_some_and(|table| table == "labels");
    let is_list = !is_label && keys.last().is_some_and(|key| LISTS.contains(&key.as_str()));
    let plain = |text: &str| Value::Plain(text.to_owned());
    if is_list {
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        Value::List(items.map(|item| Node { line: 1, value: plain(item) }).collect())
    } else {
        plain(text)
    }
}

/// A list, or the only element of one.
pub(super) fn one_or_more<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    struct OneOrMore<T>(PhantomData<T>);
    impl<'de, T: Deserialize<'de>> de::Visitor<'de> for OneOrMore<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Vec<T>, E> {
            T::deserialize(text.into_deserializer()).map(|only| vec![only])
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, items: A) -> Result<Vec<T>, A::Error> {
            Vec::deserialize(SeqAccessDeserializer::new(items))
        }
    }
    from.deserialize_any(OneOrMore(PhantomData))
}

fn refused(place: String, problem: String, hint: String) -> ConfigError {
    ConfigError::Parse { place, problem, hint }
}

fn file_error(path: &Path, wrong: &ParseError) -> ConfigError {
    refused(format!("{}:{}", path.display(), wrong.line), message_of(wrong), hint(wrong))
}

/// The library's message for an invalid address does not state the accepted form.
fn message_of(wrong: &ParseError) -> String {
    wrong
        .to_string()
        .replace(": invalid socket address syntax", " is not an address: write IP:PORT")
        .replace(": invalid IP address syntax", " is not an IP address: write one, without a port")
}

/// serde names the unknown key first and then the known ones, each in backquotes.
fn hint(wrong: &ParseError) -> String {
    if !wrong.problem.starts_with("unknown field") {
        return String::new();
    }
    let mut quoted = wrong.problem.split('`').skip(1).step_by(2);
    let Some(unknown) = quoted.next() else { return String::new() };
    let known: Vec<&str> = quoted.collect();
    nearest_known_key(unknown, &known).map_or_else(String::new, |k| format!("; did you mean `{k}`?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_text(text: &str, variables: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("agent.toml");
        std::fs::write(&path, text).unwrap();
        let variables: Vec<_> = variables.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        load(Some(&path), &variables)
    }

    #[test]
    fn an_unknown_key_is_named_with_its_line_and_the_nearest_one() {
        let error = load_text("[node]\nname = \"n1\"\nlisten_on = []\n", &[]).unwrap_err().to_string();
        assert!(error.contains("agent.toml:3:"), "{error}");
        assert!(error.contains("did you mean `listen`?"), "{error}");
    }

    #[test]
    fn a_variable_wins_over_the_file() {
        let config = load_text(
            "[node]\nname = \"n1\"\n",
            &[("MUSTER_NODE__NAME", "n2"), ("MUSTER_NODE__LISTEN", "127.0.0.1:1, 127.0.0.2:1")],
        )
        .unwrap();
        assert_eq!(config.node_name().unwrap().as_str(), "n2");
        assert_eq!(config.node.listen.len(), 2);
    }

    #[test]
    fn advertise_and_peers_accept_host_names() {
        let text = "[node]\nlisten = [\"0.0.0.0:7420\"]\nadvertise = [\"n1.example.org\"]\n";
        let config = load_text(text, &[("MUSTER_NODE__PEERS", "n2.example.org:7430,10.0.0.3")]).unwrap();
        config.check().unwrap();
        assert_eq!(config.advertised().unwrap()[0].as_str(), "n1.example.org:7420");
        assert_eq!(config.node.peers[1].as_str(), "10.0.0.3:7420");
        let error = load_text("[node]\nadvertise = [\"10.0.0:1\"]\n", &[]).unwrap_err().to_string();
        assert!(
            error.contains("agent.toml:2: ") && error.contains("'10.0.0:1' is not an address"),
            "{error}"
        );
    }

    #[test]
    fn admin_listener_can_have_its_own_addresses() {
        let config = load_text("[admin]\nlisten = [\"10.0.0.1:7430\"]\n", &[]).unwrap();
        assert_eq!(config.admin.listen.len(), 1);
    }

    #[test]
    fn a_timing_that_breaks_the_inequality_is_refused() {
        let config = load_text("[timing]\nlease_ttl_ms = 500\n", &[]).unwrap();
        let error = config.check().unwrap_err().to_string();
        assert!(error.contains("agent.toml:1: timing: "), "{error}");
    }

    #[test]
    fn unachievable_timing_is_refused_for_a_new_cluster() {
        let config = load_text("[log]\n[timing]\nkill_budget_ms = 1\n", &[]).unwrap();
        config.check().expect("an agent whose file says so goes on to start");
        let error = config.timing_of_new_cluster().unwrap_err().to_string();
        assert!(error.contains("agent.toml:2: ") && error.contains("kill_budget_ms"), "{error}");
    }

    #[test]
    fn only_an_explicit_timing_that_differs_from_the_cluster_warns() {
        let cluster = muster_core::time::Timing::CLOUD;
        let quiet = load_text("[log]\nlevel = \"info\"\n", &[]).unwrap();
        assert_eq!(quiet.timing_mismatch(&cluster), None);
        let same = load_text("[timing]\nprofile = \"cloud\"\n", &[]).unwrap();
        assert_eq!(same.timing_mismatch(&cluster), None);
        let other = load_text("[log]\n[timing]\nprofile = \"lan\"\n", &[]).unwrap();
        let warning = other.timing_mismatch(&cluster).unwrap();
        assert!(
            warning.contains("agent.toml:2: ") && warning.contains("lan (") && warning.contains("cloud ("),
            "{warning}"
        );
    }

    #[test]
    fn a_wrong_variable_is_named() {
        let variables = [("MUSTER_NODE__NAME", "n2"), ("MUSTER_TIMING__LEASE_TTL_MS", "soon")];
        let error = load_text("", &variables).unwrap_err().to_string();
        assert!(error.starts_with("MUSTER_TIMING__LEASE_TTL_MS: "), "{error}");
        let config = load_text("", &[("MUSTER_NODE__NAME", "no spaces please")]).unwrap();
        let error = config.check().unwrap_err().to_string();
        assert!(error.starts_with("MUSTER_NODE__NAME: node.name: "), "{error}");
    }

    #[test]
    fn variable_with_a_single_underscore_is_rejected() {
        for (name, meant) in [
            ("MUSTER_NODE_NAME", "MUSTER_NODE__NAME"),
            ("MUSTER_LOG_LEVEL", "MUSTER_LOG__LEVEL"),
            ("MUSTER_NODE_LABELS_ZONE", "MUSTER_NODE__LABELS__ZONE"),
        ] {
            let error = load_text("", &[(name, "a")]).unwrap_err().to_string();
            assert_eq!(error, format!("{name}: is not a known setting; did you mean {meant}?"));
        }
        for name in ["MUSTER_NODE", "MUSTER_SESSION", "MUSTER_AGENT_OPTIONS", "NODE_NAME"] {
            load_text("", &[(name, "a")]).unwrap();
        }
    }

    #[test]
    fn utf16_crlf_file_with_a_scalar_address_is_accepted() {
        let text = "\u{feff}[node]\r\nlisten = \"10.0.0.1:7420\"\r\nlabels = { rack = 4 }\r\n";
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("agent.toml");
        std::fs::write(&path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
        let config = load(Some(&path), &[("MUSTER_HTTP__DETAILS".to_owned(), "true".to_owned())]).unwrap();
        assert_eq!((config.node.listen.len(), config.node.labels["rack"].as_str()), (1, "4"));
        assert!(config.http.details);
    }

    #[test]
    fn values_that_can_never_work_are_named_with_the_remedy() {
        for (text, expected) in [
            (
                "[node]\ndata_dir = \"~/muster\"",
                "agent.toml:2: node.data_dir = \"~/muster\": use an absolute path",
            ),
            ("[node]\nrun_dir = \"run\"", "agent.toml:2: node.run_dir = \"run\": use an absolute path"),
            (
                "[log]\nlevel = \"warning\"",
                "agent.toml:2: log.level = \"warning\": use error, warn, info, debug or trace",
            ),
            ("[log]\nlevel = \"info,muster=loud\"", "agent.toml:2: log.level = "),
        ] {
            let error = load_text(text, &[]).unwrap().check().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        for level in ["off", "INFO", "debug", "info,muster::raft=debug"] {
            load_text(&format!("[log]\nlevel = \"{level}\""), &[]).unwrap().check().unwrap();
        }
        let error = load_text("[node]\nlisten = [\"web:7420\"]", &[]).unwrap_err().to_string();
        assert!(
            error.ends_with("agent.toml:2: node.listen.#1: \"web:7420\" is not an address: write IP:PORT"),
            "{error}"
        );
    }
}
