//! Finds likely mistakes in a new fence device. Unlike the validation at apply, these checks may change between versions.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;

use muster_core::state::State;
use muster_core::state::fence::{DeviceConfig, DeviceKind};

use super::named;

/// Parts of the names of parameters that hold credentials.
const CREDENTIAL_WORDS: [&str; 6] = ["passw", "secret", "token", "apikey", "api_key", "community"];
/// Endings of the names of parameters that only say where a credential is found.
const REFERENCE_ENDINGS: [&str; 3] = ["script", "file", "path"];

/// Returns the reason for refusing a device.
pub(super) fn check(config: &DeviceConfig) -> Result<(), String> {
    config.validate()?;
    if let Some(name) = config.parameters.keys().find(|name| is_credential(name)) {
        return Err(format!(
            "parameter {name} would be stored and shown in plain text; run 'musterctl secret create SECRET' and \
             pass --secret {name}=SECRET"
        ));
    }
    if let Some(name) = config.parameters.keys().find(|name| config.secrets.contains_key(*name)) {
        return Err(format!("parameter {name} is given both as a value and as a secret"));
    }
    // A bare name such as "reboot" would run that program on the leader.
    if !config.agent.starts_with('/') && !config.agent.starts_with("fence_") {
        return Err(format!(
            "the agent {} is not a fence agent; use a name such as fence_ipmilan, or an absolute path",
            config.agent
        ));
    }
    let mut plugs = BTreeSet::new();
    match config.plugs.iter().find(|(_, plug)| !plugs.insert(*plug)) {
        Some((node, _)) => Err(format!(
            "node {node} has the same plug as another node, so the agent cannot tell them apart; use --node \
             NODE=PLUG, or one device for each node"
        )),
        None => Ok(()),
    }
}

fn is_credential(parameter: &str) -> bool {
    let name = parameter.to_ascii_lowercase().replace('-', "_");
    CREDENTIAL_WORDS.iter().any(|word| name.contains(word))
        && !REFERENCE_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

/// Returns the reasons for which an accepted device may not work yet. `host` is the name of this node.
pub(super) async fn warnings(state: &State, config: &DeviceConfig, host: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    if !is_installed(config).await {
        warnings.push(format!(
            "{} is not installed on {host}; install it on every voter and standby (package fence-agents)",
            config.agent
        ));
    }
    let unknown = config.plugs.keys().filter(|name| state.node_named(name.as_str()).is_none());
    let unknown: Vec<String> = unknown.map(ToString::to_string).collect();
    if !unknown.is_empty() {
        warnings.push(format!("the cluster has no node named {}", named(&unknown)));
    }
    let known = state.fencing.devices.get(&config.name);
    if config.kind == DeviceKind::Power && known.is_none_or(|known| known.config != *config) {
        let voided = known.is_some_and(|known| !known.tested.is_empty());
        warnings.push(format!(
            "{}the device releases no instance of a node until it has passed 'musterctl node fence NODE --test'",
            if voided { "the change voids its tests; " } else { "" }
        ));
    }
    warnings
}

async fn is_installed(config: &DeviceConfig) -> bool {
    for path in config.agent_paths() {
        let found = tokio::fs::metadata(path).await;
        if found.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_recognized_by_their_names() {
        for name in ["password", "passwd", "snmp-priv-passwd", "secret_key", "API-Key", "community"] {
            assert!(is_credential(name), "{name}");
        }
        for name in ["ip", "username", "password_script", "token_file", "identity_file"] {
            assert!(!is_credential(name), "{name}");
        }
    }
}
