//! Finds the settings of a unit that prevent running it without systemd, and those that are ignored.

use crate::unit::reader::Reader;
use crate::unit::settings::Settings;
use crate::unit::values::truth;

/// Why Muster cannot run a unit: the setting, and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {why}")]
pub struct Unsupported {
    /// `KEY=VALUE`, or the position in a file.
    pub setting: String,
    /// The reason, with the remedy where there is one.
    pub why: String,
}

impl Unsupported {
    pub(in crate::unit) fn new(key: &str, value: &str, why: &str) -> Self {
        Self { setting: format!("{key}={value}"), why: why.to_owned() }
    }

    /// `problem` begins with its position.
    pub(super) fn of_file(problem: String) -> Self {
        let (place, why) = problem.split_once(": ").unwrap_or(("it", &problem));
        Self { setting: place.to_owned(), why: why.to_owned() }
    }
}

const SOCKET: &str = "socket activation is not supported: configure the program to open its own sockets, and remove this setting in a drop-in";
const CREDENTIAL: &str = "systemd credentials are not supported: store them in files on the host, and remove this setting in a drop-in";
const OTHER_ROOT: &str =
    "a separate root directory is not supported: run the program as a container, or with chroot";
const OWN_USER: &str = "dynamic users are not supported: create a user on every host, and set it in a drop-in (User=NAME, DynamicUser=no)";

/// Settings that Muster cannot provide, and without which the program cannot work.
const IMPOSSIBLE: [(&str, &str); 11] = [
    ("Sockets", SOCKET),
    ("OpenFile", SOCKET),
    ("LoadCredential", CREDENTIAL),
    ("LoadCredentialEncrypted", CREDENTIAL),
    ("SetCredential", CREDENTIAL),
    ("SetCredentialEncrypted", CREDENTIAL),
    ("ImportCredential", CREDENTIAL),
    ("RootDirectory", OTHER_ROOT),
    ("RootImage", OTHER_ROOT),
    ("RootHash", OTHER_ROOT),
    (
        "PAMName",
        "Muster does not open PAM sessions: remove this setting in a drop-in if the program does not need one",
    ),
];

/// Settings of `[Unit]` that affect a running program; the others determine when systemd starts it.
const OF_UNIT: [&str; 8] = [
    "Requires",
    "Requisite",
    "BindsTo",
    "PartOf",
    "Conflicts",
    "RequiresMountsFor",
    "JoinsNamespaceOf",
    "OnFailure",
];

/// Settings that the service file replaces, or that only systemd needs.
const SUPERSEDED_SETTINGS: [&str; 20] = [
    "Restart",
    "RestartSec",
    "RestartSteps",
    "RestartMaxDelaySec",
    "RestartMode",
    "RestartPreventExitStatus",
    "RestartForceExitStatus",
    "StandardInput",
    "SyslogIdentifier",
    "SyslogFacility",
    "SyslogLevel",
    "SyslogLevelPrefix",
    "TimeoutAbortSec",
    "SendSIGKILL",
    "FinalKillSignal",
    "Slice",
    "Delegate",
    "CPUAccounting",
    "MemoryAccounting",
    "TasksAccounting",
];

/// The prefixes of settings that only confine a program.
const SANDBOXING: [&str; 16] = [
    "Capability",
    "ExecPaths",
    "Inaccessible",
    "LockPersonality",
    "MemoryDeny",
    "NoExecPaths",
    "NoNewPrivileges",
    "Private",
    "Proc",
    "Protect",
    "ReadOnly",
    "ReadWrite",
    "RemoveIPC",
    "Restrict",
    "SecureBits",
    "SystemCall",
];

/// Checks that the unit can be run at all.
pub(super) fn check(reader: &mut Reader) -> Result<(), Unsupported> {
    for (key, why) in IMPOSSIBLE {
        if let Some(value) = reader.one(key)? {
            return Err(Unsupported::new(key, &value, why));
        }
    }
    if let Some(value) = reader.one("DynamicUser")?.filter(|value| truth(value)) {
        return Err(Unsupported::new("DynamicUser", &value, OWN_USER));
    }
    if let Some(value) = reader.one("StandardInput")?.filter(|value| value != "null") {
        return Err(Unsupported::new(
            "StandardInput",
            &value,
            "a task has no standard input: remove this setting in a drop-in",
        ));
    }
    for key in ["Requires", "BindsTo", "Requisite"] {
        let values = reader.settings.all("Unit", key);
        if let Some(value) = values.iter().find(|value| value.split_whitespace().any(is_socket)) {
            return Err(Unsupported::new(key, value, SOCKET));
        }
        // Keep them among the ignored settings.
        values.first().into_iter().for_each(|value| reader.settings.set_default("Unit", key, value));
    }
    Ok(())
}

/// Whether it is a socket that would be passed to the unit, and not one of the system's own services.
fn is_socket(unit: &str) -> bool {
    unit.strip_suffix(".socket").is_some_and(|name| name != "dbus" && !name.starts_with("systemd-"))
}

/// The settings that were not consumed, except those that are irrelevant here.
pub(super) fn left_out(settings: &mut Settings) -> Vec<String> {
    let counts = |(section, key, values): &(String, String, Vec<String>)| {
        // Skip disabled settings, and targets, which every host reaches before Muster starts any service.
        let is_empty = |value: &String| {
            matches!(value.as_str(), "no" | "false" | "off" | "0")
                || value.split_whitespace().all(|unit| unit.ends_with(".target"))
        };
        let matters = match section.as_str() {
            "Service" => !SUPERSEDED_SETTINGS.contains(&key.as_str()),
            "Unit" => {
                OF_UNIT.contains(&key.as_str()) || key.starts_with("Condition") || key.starts_with("Assert")
            }
            _ => false,
        };
        // Without a value, this one is at its strictest.
        matters && (key == "CapabilityBoundingSet" || !values.iter().all(is_empty))
    };
    let mut keys: Vec<String> = settings.rest().into_iter().filter(counts).map(|(_, key, _)| key).collect();
    // A program works without the sandbox settings, so list the ones that it may depend on first.
    keys.sort_by_key(|key| SANDBOXING.iter().any(|begin| key.starts_with(begin)));
    keys
}
