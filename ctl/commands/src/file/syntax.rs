//! Determines the syntax of a service file.

use muster_text::{ParseError, Syntax};

/// Line prefixes that identify the files of other programs, each with its message.
const FOREIGN: &[(&str, &str)] = &[
    ("services:", COMPOSE),
    ("apiVersion:", "this is a Kubernetes manifest, not a Muster service file"),
    ("[Unit]", UNIT),
    ("[Service]", UNIT),
];
const COMPOSE: &str = "this is a Compose file; apply it without other files, or convert it with 'musterctl service import FILE'";
const UNIT: &str = "this is a systemd unit; convert it with 'musterctl service import FILE'";

/// Determines the syntax from the file's name, or else from its contents.
pub fn of(file: &str, text: &str) -> Syntax {
    let extension = file.rsplit_once('.').map(|(_, extension)| extension.to_lowercase());
    match extension.as_deref() {
        Some("json") => Syntax::Json,
        Some("yaml" | "yml") => Syntax::Yaml,
        Some("toml") => Syntax::Toml,
        _ => detect_syntax(text),
    }
}

/// The first significant line decides, because strings in a file may look like any syntax.
fn detect_syntax(text: &str) -> Syntax {
    let mut lines =
        text.lines().filter(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'));
    let first = lines.next().unwrap_or_default();
    let is_key = |key: &str| !key.contains(['=', '[', '{']);
    let has_yaml_key = first
        .split_once(':')
        .is_some_and(|(key, rest)| is_key(key) && (rest.is_empty() || rest.starts_with(' ')));
    // A JSON list starts like a TOML table, but in TOML the name follows immediately.
    let begins_list = first.trim() == "[" || first.trim_start().starts_with("[{");
    if begins_list || first.trim_start().starts_with('{') {
        Syntax::Json
    } else if has_yaml_key || ["---", "%YAML", "- "].iter().any(|begin| first.starts_with(begin)) {
        Syntax::Yaml
    } else {
        Syntax::Toml
    }
}

/// Identifies a file that cannot be parsed because it belongs to another program.
pub fn foreign(file: &str, text: &str) -> Option<ParseError> {
    if text.lines().any(|line| line.starts_with("[[service") || line.starts_with("service:")) {
        return None;
    }
    text.lines().enumerate().find_map(|(at, line)| {
        let (_, template) = FOREIGN.iter().find(|(begin, _)| line.starts_with(begin))?;
        let problem =
            if file == super::STDIN_NAME { (*template).to_owned() } else { template.replace("FILE", file) };
        Some(ParseError { line: at + 1, path: Vec::new(), problem })
    })
}
