//! Recognizes images whose main process must be PID 1.

use serde_json::Value;

/// Programs that are written to be PID 1, by path and by name.
const PATHS: [&str; 3] = ["/init", "/sbin/init", "/usr/sbin/init"];
const NAMES: [&str; 13] = [
    "s6-init",
    "s6-linux-init",
    "s6-svscan",
    "systemd",
    "openrc-init",
    "runit",
    "runit-init",
    "my_init",
    "tini",
    "tini-static",
    "docker-init",
    "dumb-init",
    "catatonit",
];
/// The prefix of s6-overlay's variables. Some images start it from a script of their own.
const S6_VARIABLES: &str = "S6_";
/// The last words of s6-overlay, BusyBox init, runit and systemd when they are not PID 1, in lower case.
const COMPLAINTS: [&str; 5] = [
    "only run as pid 1",
    "must be run as pid 1",
    "must be run as process no 1",
    "alternative telinit implementation",
    "trying to run as user instance",
];

/// Whether a container with this description starts an init system. `image` is the engine's description of its image.
pub(super) fn is_started_by(container: &Value, image: &Value) -> bool {
    let image = &image["Config"];
    let words = [&container["Entrypoint"], &image["Entrypoint"], &container["Cmd"], &image["Cmd"]];
    let program = words.iter().find_map(|words| words[0].as_str()).unwrap_or_default();
    let mut variables = image["Env"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let has_own_entrypoint = container["Entrypoint"].is_null() && image["Entrypoint"][0].is_string();
    PATHS.contains(&program)
        || program.rsplit('/').next().is_some_and(|name| NAMES.contains(&name))
        || (has_own_entrypoint && variables.any(|variable| variable.starts_with(S6_VARIABLES)))
}

/// Whether a container's last output says that it must be PID 1.
pub(super) fn demands_pid_1(output: &[u8]) -> bool {
    let output = String::from_utf8_lossy(output).to_lowercase();
    COMPLAINTS.iter().any(|complaint| output.contains(complaint))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn init_system_is_detected_from_the_effective_command() {
        let is_init = |container: Value, image: Value| is_started_by(&container, &json!({ "Config": image }));
        assert!(is_init(json!({ "Cmd": ["serve"] }), json!({ "Entrypoint": ["/usr/bin/tini", "--"] })));
        assert!(is_init(json!({}), json!({ "Cmd": ["/sbin/init"] })));
        assert!(is_init(json!({}), json!({ "Entrypoint": ["/start.sh"], "Env": ["S6_KEEP_ENV=1"] })));
        assert!(!is_init(json!({ "Cmd": ["sleep"] }), json!({ "Cmd": ["/sbin/init"] })));
        assert!(!is_init(
            json!({ "Entrypoint": ["sh"] }),
            json!({ "Entrypoint": ["/init"], "Env": ["S6_KEEP_ENV=1"] })
        ));
        assert!(!is_init(json!({ "Cmd": ["/app/init"] }), Value::Null));
    }

    #[test]
    fn pid_1_warning_is_not_taken_for_a_fatal_error() {
        assert!(demands_pid_1(b"s6-overlay-suexec: fatal: can only run as pid 1\n"));
        assert!(!demands_pid_1(
            b"[WARN  tini (7)] Tini is not running as PID 1 and isn't registered as a child subreaper."
        ));
    }
}
