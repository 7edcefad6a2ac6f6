//! Converts the settings of a Compose service to those of the driver `container`.

use std::collections::BTreeMap;

use muster_core::spec::driver::container::options::capability;
use muster_core::spec::driver::container::{PublishedPort, Pull, Ulimit};
use muster_core::spec::file::{Choice, CommandEntry, ContainerEntry, EnvEntry, Percent, Size};
use muster_core::spec::validate::STOP_SIGNALS;
use serde_yaml_ng::Value;

use super::notes::Notes;
use super::values::{Table, flag, items, millis, number, shown, size, text};

/// Takes the container's settings out of `table`, and its limits out of `limits`. `built`: the image's name if it is built.
pub fn read(table: &mut Table, limits: &mut Table, built: &str, notes: &mut Notes) -> ContainerEntry {
    let memory = table.convert("mem_limit", size).max(limits.convert("memory", size));
    let cpus = table.convert("cpus", millis).max(limits.convert("cpus", millis));
    let pids = |value: &Value| if text(value)? == "-1" { Some(0) } else { number(value) };
    let network =
        |value: &Value| text(value).filter(|mode| ["host", "none", "bridge"].contains(&mode.as_str()));
    let capabilities = |value: &Value| Some(items(value)?.iter().map(|name| capability(name)).collect());
    let mut container = ContainerEntry {
        user: table.convert("user", text),
        directory: table.convert("working_dir", text),
        ports: ports(table, notes),
        network: table.convert("network_mode", network),
        stop_signal: table.convert("stop_signal", stop_signal),
        memory_max: memory.filter(|bytes| *bytes > 0).map(Size),
        cpu_max: cpus.filter(|millis| *millis > 0).map(|millis| Percent(millis.div_ceil(10))),
        env: environment(table, notes),
        cap_add: table.convert("cap_add", capabilities).unwrap_or_default(),
        cap_drop: table.convert("cap_drop", capabilities).unwrap_or_default(),
        no_new_privileges: no_new_privileges(table, notes),
        read_only: table.convert("read_only", flag).unwrap_or_default(),
        tmpfs: table.convert("tmpfs", items).unwrap_or_default(),
        devices: table
            .convert("devices", |all| all.as_sequence()?.iter().map(device).collect())
            .unwrap_or_default(),
        shm_size: table.convert("shm_size", size).filter(|bytes| *bytes > 0).map(Size),
        pids_max: table
            .convert("pids_limit", pids)
            .max(limits.convert("pids", pids))
            .filter(|most| *most > 0),
        sysctls: table.convert("sysctls", |all| each(all, text)).unwrap_or_default(),
        ulimits: table.convert("ulimits", |all| each(all, ulimit)).unwrap_or_default(),
        labels: table.convert("labels", |all| each(all, label)).unwrap_or_default(),
        ..ContainerEntry::default()
    };
    // These values are the defaults.
    for key in ["privileged", "tty", "stdin_open"] {
        table.convert(key, |value| flag(value).filter(|is| !is));
    }
    // The task's init process reaps orphans, and no terminal is attached.
    for key in ["init", "attach"] {
        table.convert(key, flag);
    }
    if container.network.as_deref() == Some("host") && !std::mem::take(&mut container.ports).is_empty() {
        notes.add("ports are omitted: they have no effect on the host network");
    }
    image(&mut container, table, built, notes);
    program(&mut container, table, notes);
    container
}

fn each<T>(table: &Value, convert: fn(&Value) -> Option<T>) -> Option<BTreeMap<String, T>> {
    Table::of(table)?.0.into_iter().map(|(name, value)| Some((name, convert(&value)?))).collect()
}

fn label(value: &Value) -> Option<String> {
    if value.is_null() { Some(String::new()) } else { text(value) }
}

fn ulimit(value: &Value) -> Option<Ulimit> {
    let both = || Some(format!("{}:{}", text(value.get("soft")?)?, text(value.get("hard")?)?));
    text(value).or_else(both)?.parse().ok()
}

/// Devices that are named by a CDI specification have no path, and are not converted.
fn device(value: &Value) -> Option<String> {
    let long = || {
        let source = text(value.get("source")?)?;
        let part = |key| value.get(key).and_then(text);
        let target = part("target").unwrap_or_else(|| source.clone());
        Some(format!("{source}:{target}:{}", part("permissions").unwrap_or_else(|| "rwm".to_owned())))
    };
    text(value).or_else(long).filter(|device| device.starts_with('/'))
}

fn no_new_privileges(table: &mut Table, notes: &mut Notes) -> bool {
    let mut is_set = false;
    for option in table.convert("security_opt", items).unwrap_or_default() {
        match option.strip_prefix("no-new-privileges") {
            Some("" | ":true" | "=true") => is_set = true,
            Some(":false" | "=false") => {}
            _ => notes.lose(&format!("security_opt={option}"), "the engine's default profile applies"),
        }
    }
    is_set
}

fn stop_signal(value: &Value) -> Option<String> {
    let signal = text(value)?.to_ascii_uppercase().trim_start_matches("SIG").to_owned();
    STOP_SIGNALS.contains(&signal.as_str()).then_some(signal)
}

fn image(container: &mut ContainerEntry, table: &mut Table, built: &str, notes: &mut Notes) {
    container.image = table.convert("image", text);
    let policy = table.convert("pull_policy", |value| match text(value)?.as_str() {
        "always" => Some(Pull::Always),
        "never" | "build" => Some(Pull::Never),
        "missing" | "if_not_present" => Some(Pull::Missing),
        _ => None,
    });
    container.pull = policy.filter(|pull| *pull != Pull::default()).map(Choice);
    if let Some(build) = table.take("build") {
        let image = container.image.get_or_insert_with(|| format!("localhost/{built}"));
        let context = build.get("context").map_or_else(|| ".".to_owned(), shown);
        let advice = format!("build {image} and copy it to every host, or push it to a registry");
        notes.lose(&format!("build={context}"), &advice);
    }
}

fn program(container: &mut ContainerEntry, table: &mut Table, notes: &mut Notes) {
    let words = |value: &Value| value.as_str().map_or_else(|| items(value), split_words);
    let command = table.convert("command", words);
    let entrypoint = table.convert("entrypoint", words);
    let is_cleared =
        |words: &Option<Vec<String>>| words.as_ref().is_some_and(|all| all.iter().all(String::is_empty));
    if is_cleared(&entrypoint) {
        // In Muster, an entry point replaces both the image's entry point and its command.
        container.entrypoint = CommandEntry(command.unwrap_or_default());
        if container.entrypoint.0.is_empty() {
            notes.lose("entrypoint=[]", "set entrypoint to the image's command");
        }
        return;
    }
    if command.as_ref().is_some_and(Vec::is_empty) && entrypoint.is_none() {
        notes
            .lose("command=[]", "set entrypoint to the image's entry point, which omits the image's command");
    }
    container.command = CommandEntry(command.unwrap_or_default());
    container.entrypoint = CommandEntry(entrypoint.unwrap_or_default());
}

/// Splits a command line as Compose does: with quotes and backslashes, but without comments. Compose ignores everything after an
/// unquoted shell operator; such a line is not converted.
pub fn split_words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None | Some('"'), '\\') => word.get_or_insert_default().push(chars.next()?),
            (None, '"' | '\'') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, ' ' | '\t' | '\r' | '\n') => words.extend(word.take()),
            (None, ';' | '&' | '|' | '<' | '>') => return None,
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

fn ports(table: &mut Table, notes: &mut Notes) -> Vec<String> {
    let mut published = Vec::new();
    for written in table.list("ports").iter().map(short_port) {
        let parsed: Result<Vec<PublishedPort>, _> =
            each_of_range(&written).iter().map(|one| one.parse()).collect();
        let Ok(parsed) = parsed else {
            notes.lose(
                &format!("port {written}"),
                "name one host port for each container port, as in \"8080:80\"",
            );
            continue;
        };
        for port in parsed.iter().map(ToString::to_string) {
            if !published.contains(&port) {
                published.push(port);
            }
        }
    }
    published
}

fn short_port(port: &Value) -> String {
    if !port.is_mapping() {
        return shown(port);
    }
    let part = |key: &str| port.get(key).and_then(text);
    let protocol =
        part("protocol").filter(|protocol| protocol != "tcp").map(|protocol| format!("/{protocol}"));
    let address = part("host_ip").map(|ip| if ip.contains(':') { format!("[{ip}]") } else { ip });
    [address, part("published"), part("target")].into_iter().flatten().collect::<Vec<_>>().join(":")
        + &protocol.unwrap_or_default()
}

/// Splits `3000-3002:4000-4002` into three mappings. Anything else, including more than a container may have, stays as it is.
fn each_of_range(port: &str) -> Vec<String> {
    let range = |text: &str| {
        let (from, to) = text.split_once('-')?;
        Some(from.parse::<u16>().ok()?..=to.parse::<u16>().ok()?)
            .filter(|range| (1..=32).contains(&range.len()))
    };
    let (pair, protocol) = port.split_at(port.find('/').unwrap_or(port.len()));
    let ranges = pair.rsplit_once(':').and_then(|(rest, inside)| {
        let (address, outside) = rest.split_at(rest.rfind(':').map_or(0, |at| at + 1));
        Some((address, range(outside)?, range(inside)?))
            .filter(|(_, outside, inside)| outside.len() == inside.len())
    });
    match ranges {
        Some((address, outside, inside)) => outside
            .zip(inside)
            .map(|(outside, inside)| format!("{address}{outside}:{inside}{protocol}"))
            .collect(),
        None => vec![port.to_owned()],
    }
}

fn environment(table: &mut Table, notes: &mut Notes) -> BTreeMap<String, EnvEntry> {
    let mut env = BTreeMap::new();
    let mut unset = Vec::new();
    for (name, value) in table.table("environment").0 {
        match text(&value) {
            Some(value) => drop(env.insert(name, EnvEntry::Text(value))),
            None => unset.push(name),
        }
    }
    if !unset.is_empty() {
        notes.add(format!("these variables have no value, and stay unset: {}", unset.join(", ")));
    }
    let is_secret = |name: &&String| {
        !name.ends_with("_FILE") && ["PASSWORD", "SECRET", "TOKEN"].iter().any(|word| name.contains(word))
    };
    let secrets: Vec<&str> = env.keys().filter(is_secret).map(String::as_str).collect();
    if !secrets.is_empty() {
        notes.add(format!("every user of the cluster can read env; use secrets for {}", secrets.join(", ")));
    }
    env
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_ports_are_split() {
        assert_eq!(each_of_range("3000-3001:4000-4001/udp"), ["3000:4000/udp", "3001:4001/udp"]);
        assert_eq!(each_of_range("127.0.0.1:5-5:6-6"), ["127.0.0.1:5:6"]);
        for unchanged in ["80:80", "1-2:1-3", "1-9999:1-9999"] {
            assert_eq!(each_of_range(unchanged), [unchanged]);
        }
    }

    #[test]
    fn a_command_line_has_quotes_but_no_comments() {
        assert_eq!(
            split_words(r#"a #b 'c \d' "e\"f" '' g\ h"#).unwrap(),
            ["a", "#b", r"c \d", "e\"f", "", "g h"]
        );
        assert_eq!([split_words("a && b"), split_words("a 'b")], [None, None]);
    }
}
