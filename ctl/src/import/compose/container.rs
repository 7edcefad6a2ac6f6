//! What compose says of one container, as the driver `container` has it.

use std::collections::BTreeMap;
use std::path::Path;

use muster_core::id::SecretName;
use muster_core::spec::driver::container::{Engine, PublishedPort};
use muster_core::spec::file::{Choice, CommandEntry, ContainerEntry, EnvEntry, Percent, Size};
use muster_core::spec::validate::STOP_SIGNALS;
use serde_yaml_ng::Value;

use super::values::{Table, items, millis, pairs, size, text};
use super::{NO_SETTING, Place, shown};

/// What a volume of Muster's may have behind its target.
const OPTIONS: [&str; 4] = ["ro", "rw", "z", "Z"];

/// Takes out of its table what has a place in the driver's. `limits`: those of `deploy`.
pub fn read(
    name: &str,
    table: &mut Table,
    mut limits: Table,
    place: &Place<'_>,
    notes: &mut Vec<String>,
) -> ContainerEntry {
    let mut one = |key: &str| table.take(key).and_then(|value| text(&value));
    let (user, directory, network) = (one("user"), one("working_dir"), one("network_mode"));
    let memory = table.take("mem_limit").or(limits.take("memory")).and_then(|memory| size(&memory));
    let cpus = table.take("cpus").or(limits.take("cpus")).and_then(|cpus| millis(&cpus));
    notes.extend(
        limits.0.iter().map(|(key, value)| format!("deploy.resources, {key}={}: {NO_SETTING}", shown(value))),
    );
    let is_known = |network: &String| ["host", "none"].contains(&network.as_str());
    notes.extend(
        network
            .iter()
            .filter(|network| !is_known(network))
            .map(|network| format!("network_mode={network}: the containers of a service share one network")),
    );
    ContainerEntry {
        image: Some(image(name, table, place, notes)),
        command: CommandEntry(table.take("command").map(|value| command(&value)).unwrap_or_default()),
        entrypoint: CommandEntry(table.take("entrypoint").map(|value| command(&value)).unwrap_or_default()),
        user,
        directory,
        ports: ports(table, notes),
        volumes: volumes(table, place, notes),
        network: network.filter(is_known),
        stop_signal: stop_signal(table, notes),
        memory_max: memory.map(|mib| Size(u64::from(mib) << 20)),
        cpu_max: cpus.map(|millis| Percent(millis.div_ceil(10))),
        env: environment(table, place.folder, notes),
        secrets: secrets(table, notes),
        // Where the data is, and one engine for all: they share a network.
        engine: (!place.volumes.is_empty()).then_some(Choice(Engine::Docker)),
        ..ContainerEntry::default()
    }
}

fn image(name: &str, table: &mut Table, place: &Place<'_>, notes: &mut Vec<String>) -> String {
    let image = table.take("image").and_then(|image| text(&image));
    let Some(build) = table.take("build") else { return image.unwrap_or_default() };
    let image = image.unwrap_or_else(|| format!("localhost/{}-{name}", place.project));
    notes.push(format!(
        "build={}: build {image} and copy it to every host, or push it to a registry",
        shown(&build)
    ));
    image
}

/// A text is split as by a shell, a list is taken as it is.
fn command(value: &Value) -> Vec<String> {
    match value {
        Value::String(line) => shlex::split(line).unwrap_or_else(|| vec![line.clone()]),
        other => items(other),
    }
}

/// The port of the host that is taken; none if it is another one each time.
pub fn outside(port: &str) -> Option<u16> {
    port.parse::<PublishedPort>().ok().map(|port| port.outside)
}

fn ports(table: &mut Table, notes: &mut Vec<String>) -> Vec<String> {
    let ports = table.take("ports").and_then(|ports| ports.as_sequence().cloned()).unwrap_or_default();
    let mut published = Vec::new();
    for port in ports {
        let written = written_short(&port);
        for one in each_of_range(&written) {
            if one.parse::<PublishedPort>().is_ok() {
                published.push(one);
            } else {
                notes.push(format!("port {written}: specify the host port too: \"8080:{written}\""));
            }
        }
    }
    published
}

fn written_short(port: &Value) -> String {
    let Some(mut long) = Table::of(port) else { return text(port).unwrap_or_default() };
    let mut part = |key: &str| long.take(key).and_then(|value| text(&value));
    let protocol =
        part("protocol").filter(|protocol| protocol != "tcp").map(|protocol| format!("/{protocol}"));
    let parts = [part("host_ip"), part("published"), part("target")];
    parts.into_iter().flatten().collect::<Vec<_>>().join(":") + &protocol.unwrap_or_default()
}

/// `3000-3002:4000-4002` as three pairs; anything else as it is.
fn each_of_range(port: &str) -> Vec<String> {
    let range = |text: &str| {
        let (from, to) = text.split_once('-')?;
        Some((from.parse::<u16>().ok()?, to.parse::<u16>().ok()?))
    };
    let (pair, protocol) =
        port.split_once('/').map_or((port, String::new()), |(pair, of)| (pair, format!("/{of}")));
    let ranges = pair.rsplit_once(':').and_then(|(rest, inside)| {
        let (address, outside) =
            rest.rsplit_once(':').map_or(("", rest), |(address, outside)| (address, outside));
        Some((address, range(outside)?, range(inside)?))
    });
    match ranges {
        Some((address, (from, to), (inside, _))) if from <= to => {
            let address = if address.is_empty() { String::new() } else { format!("{address}:") };
            let inner = |port: u16| inside.saturating_add(port - from);
            (from..=to).map(|port| format!("{address}{port}:{}{protocol}", inner(port))).collect()
        }
        _ => vec![port.to_owned()],
    }
}

/// Where a path of the file is.
pub fn on_host(path: &str, folder: &Path) -> String {
    match path.strip_prefix("~/") {
        Some(path) => std::env::home_dir().unwrap_or_default().join(path).display().to_string(),
        None if path == "." => folder.display().to_string(),
        None => folder.join(path.trim_start_matches("./")).display().to_string(),
    }
}

fn volumes(table: &mut Table, place: &Place<'_>, notes: &mut Vec<String>) -> Vec<String> {
    let all = table.take("volumes").and_then(|volumes| volumes.as_sequence().cloned()).unwrap_or_default();
    all.iter().filter_map(|volume| mounted(volume, place, notes)).collect()
}

fn mounted(volume: &Value, place: &Place<'_>, notes: &mut Vec<String>) -> Option<String> {
    let (source, target, options) = if let Some(mut long) = Table::of(volume) {
        let mut part = |key: &str| long.take(key).and_then(|value| text(&value));
        let is_read_only = part("read_only").as_deref() == Some("true");
        let source = part("source").filter(|_| part("type").as_deref() != Some("tmpfs"));
        (
            source,
            part("target").unwrap_or_default(),
            if is_read_only { "ro".to_owned() } else { String::new() },
        )
    } else {
        let short = text(volume).unwrap_or_default();
        let mut parts = short.splitn(3, ':').map(str::to_owned);
        match (parts.next().unwrap_or_default(), parts.next(), parts.next()) {
            (target, None, _) => (None, target, String::new()),
            (source, Some(target), options) => (Some(source), target, options.unwrap_or_default()),
        }
    };
    let Some(source) = source else {
        notes.push(format!(
            "volume {target}: anonymous volume omitted; it would be recreated at each start, so the data stays in the container"
        ));
        return None;
    };
    let (kept, lost): (Vec<&str>, Vec<&str>) =
        options.split(',').filter(|option| !option.is_empty()).partition(|option| OPTIONS.contains(option));
    notes.extend(lost.iter().map(|option| format!("volume {target}, option {option}: {NO_SETTING}")));
    let options = if kept.is_empty() { String::new() } else { format!(":{}", kept.join(",")) };
    let source = if source.starts_with(['/', '.', '~']) {
        let path = on_host(&source, place.folder);
        notes.push(format!(
            "volume {path}: must exist with the same contents on every host that may run this service"
        ));
        path
    } else {
        let source = place.volumes.get(&source).cloned().unwrap_or(source);
        notes.push(format!("volume {source}: local to each host; its data does not move with the service"));
        source
    };
    Some(format!("{source}:{target}{options}"))
}

fn stop_signal(table: &mut Table, notes: &mut Vec<String>) -> Option<String> {
    let signal = table.take("stop_signal").and_then(|signal| text(&signal))?;
    let bare = signal.trim_start_matches("SIG").to_owned();
    if !STOP_SIGNALS.contains(&bare.as_str()) {
        notes.push(format!("stop_signal={signal}: must be one of {}", STOP_SIGNALS.join(", ")));
        return None;
    }
    Some(bare)
}

/// Its variables, those of its files included: hosts have no such files.
fn environment(table: &mut Table, folder: &Path, notes: &mut Vec<String>) -> BTreeMap<String, EnvEntry> {
    let mut env = BTreeMap::new();
    for file in table.take("env_file").map(|files| files_of(&files)).unwrap_or_default() {
        let path = on_host(&file, folder);
        match std::fs::read_to_string(&path) {
            Ok(text) => {
                env.extend(
                    super::Variables::read(&text)
                        .file
                        .into_iter()
                        .map(|(name, value)| (name, EnvEntry::Text(value))),
                );
                notes.push(format!(
                    "env_file={file}: its variables were copied to env; store passwords as secrets instead"
                ));
            }
            Err(error) => notes.push(format!("env_file={file}: {error}; add its variables to env")),
        }
    }
    for (variable, value) in table.take("environment").map(|env| pairs(&env)).unwrap_or_default() {
        match value {
            Some(value) => drop(env.insert(variable, EnvEntry::Text(value))),
            None => notes.push(format!("environment {variable}: set its value in env")),
        }
    }
    env
}

/// A path, several, or tables with one each.
fn files_of(value: &Value) -> Vec<String> {
    let one =
        |value: &Value| Table::of(value).map_or_else(|| text(value), |mut long| text(&long.take("path")?));
    match value {
        Value::Sequence(all) => all.iter().filter_map(one).collect(),
        other => one(other).into_iter().collect(),
    }
}

fn secrets(table: &mut Table, notes: &mut Vec<String>) -> BTreeMap<String, SecretName> {
    let all = table.take("secrets").and_then(|secrets| secrets.as_sequence().cloned()).unwrap_or_default();
    let mut used = BTreeMap::new();
    for secret in &all {
        let (source, target) = match Table::of(secret) {
            Some(mut long) => {
                let source = long.take("source").and_then(|source| text(&source)).unwrap_or_default();
                let target = long.take("target").and_then(|target| text(&target));
                (source.clone(), target.unwrap_or(source))
            }
            None => (text(secret).unwrap_or_default(), text(secret).unwrap_or_default()),
        };
        let file = target.trim_start_matches("/run/secrets/").to_owned();
        match SecretName::new(&source) {
            Ok(name) => drop(used.insert(file, name)),
            Err(error) => notes.push(format!("secret {source}: {error}")),
        }
    }
    used
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_ports_are_taken_apart() {
        assert_eq!(each_of_range("3000-3001:4000-4001/udp"), ["3000:4000/udp", "3001:4001/udp"]);
        assert_eq!(each_of_range("127.0.0.1:5-5:6-6"), ["127.0.0.1:5:6"]);
        assert_eq!(each_of_range("80:80"), ["80:80"]);
    }

    #[test]
    fn long_ports_are_written_short() {
        let port: Value = serde_yaml_ng::from_str("{target: 53, published: 5353, protocol: udp}").unwrap();
        assert_eq!(written_short(&port), "5353:53/udp");
    }
}
