//! Validates the constraints on a container that its types cannot express.

use super::{ContainerSpec, PublishedPort};
use crate::spec::driver::exec::{MAX_EXEC_BYTES, STOP_SIGNALS};
use crate::spec::validate::{SpecError, wrong};

/// The maximum length of an image, network or user name.
const MAX_NAME_BYTES: usize = 512;
/// The limit on each of the numbers of volumes, ports and secrets.
const MAX_PARTS: usize = 32;
/// The reserved prefix of variables. One of them tells Docker where to run the container.
const OWN_VARIABLES: &str = "MUSTER_";
/// Engines reject a lower limit.
const MIN_MEMORY_MAX: u64 = 6 << 20;
/// The options that may follow a volume's second colon.
const VOLUME_OPTIONS: [&str; 4] = ["ro", "rw", "z", "Z"];

pub(super) fn check(container: &ContainerSpec, at: &str) -> Result<(), SpecError> {
    let key = |name: &str| format!("{at}.{name}");
    let is_name = |text: &str| {
        (1..=MAX_NAME_BYTES).contains(&text.len())
            && text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if !is_name(&container.image) {
        let remedy = "write it as \"docker.io/library/redis:7\"";
        return Err(wrong(
            key("image"),
            format!("'{}' is not a valid image reference", container.image),
            remedy,
        ));
    }
    for (name, text) in [("network", &container.network), ("user", &container.user)] {
        if let Some(text) = text.as_ref().filter(|text| !is_name(text)) {
            return Err(wrong(
                key(name),
                format!("'{text}' is not a valid name"),
                "use a name that the container engine accepts",
            ));
        }
    }
    if container.directory.as_ref().is_some_and(|path| !path.starts_with('/')) {
        return Err(wrong(key("directory"), "is a relative path", "use an absolute path"));
    }
    check_texts(container, at)?;
    check_parts(container, at)?;
    if container.memory_max_bytes.is_some_and(|bytes| bytes < MIN_MEMORY_MAX) {
        return Err(wrong(key("memory_max"), "is less than 6M", "write it as \"512M\" or \"2G\""));
    }
    if container.cpu_max_percent == Some(0) {
        return Err(wrong(key("cpu_max"), "is 0%", "write it as \"50%\" of a core"));
    }
    let bare = |name: &str| name.strip_prefix("SIG").unwrap_or(name).to_owned();
    match &container.stop_signal {
        Some(name) if !STOP_SIGNALS.contains(&bare(name).as_str()) => {
            let remedy = "use TERM, INT, QUIT, HUP, KILL, USR1, USR2 or WINCH";
            Err(wrong(key("stop_signal"), format!("'{name}' is not a supported stop signal"), remedy))
        }
        _ => Ok(()),
    }
}

fn check_texts(container: &ContainerSpec, at: &str) -> Result<(), SpecError> {
    let names = || container.env.keys().chain(container.secret_env.keys());
    let texts = || {
        let words = container.command.iter().chain(&container.entrypoint).chain(&container.volumes);
        words.chain(&container.directory).chain(names()).chain(container.env.values())
    };
    if texts().map(String::len).sum::<usize>() > MAX_EXEC_BYTES {
        return Err(wrong(at, "command and env exceed 64 KiB", "use a file"));
    }
    if texts().any(|text| text.contains('\0')) {
        return Err(wrong(at, "contains a NUL character", "remove it"));
    }
    if let Some(name) = names().find(|name| name.starts_with(OWN_VARIABLES)) {
        let problem = format!("'{name}' starts with the prefix reserved for Muster's environment variables");
        return Err(wrong(format!("{at}.env"), problem, "use another name"));
    }
    match names().find(|name| name.is_empty() || name.contains('=')) {
        Some(name) => Err(wrong(
            format!("{at}.env"),
            format!("'{name}' is not a valid environment variable name"),
            "use NAME = \"value\"",
        )),
        None => Ok(()),
    }
}

fn check_parts(container: &ContainerSpec, at: &str) -> Result<(), SpecError> {
    let counts = [
        ("ports", container.ports.len()),
        ("volumes", container.volumes.len()),
        ("secrets", container.secrets.len()),
    ];
    if container.secret_env.len() > MAX_PARTS {
        let problem = format!("has {} secrets", container.secret_env.len());
        return Err(wrong(format!("{at}.env"), problem, "declare at most 32"));
    }
    if let Some((key, count)) = counts.into_iter().find(|(_, count)| *count > MAX_PARTS) {
        return Err(wrong(format!("{at}.{key}"), format!("has {count} entries"), "declare at most 32"));
    }
    if let Some(volume) = container.volumes.iter().find(|volume| !is_volume(volume)) {
        let remedy =
            "write \"/path/on/host:/path/inside\" or \"name:/path/inside\"; append :ro for read-only";
        return Err(wrong(format!("{at}.volumes"), format!("'{volume}' is not a valid volume"), remedy));
    }
    let is_file = |name: &str| {
        (1..=MAX_NAME_BYTES / 2).contains(&name.len())
            && !name.starts_with('.')
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    if let Some(name) = container.secrets.keys().find(|name| !is_file(name)) {
        let remedy =
            "use letters, digits, '.', '_' and '-': db_password = \"NAME\" is /run/secrets/db_password";
        return Err(wrong(format!("{at}.secrets"), format!("'{name}' is not a valid file name"), remedy));
    }
    if !container.ports.is_empty() && matches!(container.network.as_deref(), Some("host" | "none")) {
        let remedy = "remove ports: on the host network the container listens on the host's ports directly";
        return Err(wrong(format!("{at}.ports"), "has no effect in this network mode", remedy));
    }
    let place = |port: &PublishedPort| (port.outside, port.protocol.as_str(), port.address);
    let is_twice = |(index, port): &(usize, &PublishedPort)| {
        container.ports[..*index].iter().any(|other| place(other) == place(port))
    };
    match container.ports.iter().enumerate().find(is_twice) {
        Some((_, port)) => Err(wrong(
            format!("{at}.ports"),
            format!("publishes {} twice", port.outside),
            "remove one of them",
        )),
        None => Ok(()),
    }
}

/// Whether the text is a volume that an engine interprets as intended.
fn is_volume(text: &str) -> bool {
    let parts: Vec<&str> = text.splitn(4, ':').collect();
    let (source, target, options) = match parts[..] {
        [source, target] => (source, target, None),
        [source, target, options] => (source, target, Some(options)),
        _ => return false,
    };

    let is_name = source.len() > 1
        && source.starts_with(|first: char| first.is_ascii_alphanumeric())
        && source.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    (source.starts_with('/') || is_name)
        && target.starts_with('/')
        && target.len() > 1
        && options.is_none_or(|options| options.split(',').all(|option| VOLUME_OPTIONS.contains(&option)))
}
