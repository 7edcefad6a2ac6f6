//! Explains why a unit setting cannot be imported.

/// Parts of the names of units that are active on every host before Muster starts any service.
const EARLIER: [&str; 5] = ["network", "-fs.target", "nss-", "syslog", "time-sync"];

/// The reason, with the remedy where there is one.
pub fn why_not(section: &str, key: &str, value: &str) -> &'static str {
    match section {
        "Service" => of_service(key),
        "Install" => "not needed; Muster starts the service on the host that it selects",
        "Unit" => of_unit(key, value),
        _ => "Muster has no equivalent",
    }
}

fn of_unit(key: &str, value: &str) -> &'static str {
    let is_earlier = |unit: &str| EARLIER.iter().any(|known| unit.contains(known));
    match key {
        "Documentation" => "informational only",
        "After" | "Wants" | "Requires" if value.split_whitespace().all(is_earlier) => {
            "not needed; these units are active before Muster starts any service"
        }
        "After" | "Before" | "Wants" | "Requires" | "Requisite" | "BindsTo" | "PartOf" | "Upholds" => {
            "Muster has no dependencies on units; list other Muster services in placement.after or placement.with"
        }
        "Conflicts" => "use placement.apart for anti-affinity between services",
        "WantsMountsFor" => "list the required mount points in requires_mount",
        _ if key.starts_with("Condition") || key.starts_with("Assert") => {
            "select the eligible hosts with placement.require and node labels"
        }
        _ => "Muster has no such setting",
    }
}

fn of_service(key: &str) -> &'static str {
    let begins = |words: &[&str]| words.iter().any(|word| key.starts_with(word));
    if begins(&["ExecStartPost", "ExecCondition"]) {
        "only commands that run before the program are supported, as tasks with once = true"
    } else if key == "ExecStop" {
        "the program is stopped only with stop_signal"
    } else if key == "ExecStopPost" {
        "use clean_up, provided that the command also succeeds when there is nothing to undo"
    } else if key.ends_with("Directory") || key.ends_with("DirectoryMode") {
        "create the directory on every eligible host, owned by the program's user"
    } else if begins(&["Standard", "Syslog", "Log"]) {
        "'musterctl service logs' shows the output"
    } else if begins(&["Watchdog", "Notify"]) {
        "use a health check instead: add [service.task.health]"
    } else if key == "PIDFile" || key == "GuessMainPID" {
        "not needed; the started process is the main process"
    } else if begins(&["CPU", "Memory", "IO", "Tasks", "Slice", "Delegate", "Nice", "OOM"]) {
        "[service.task.exec.limits] has no such limit; [service.resources] reserves capacity on the node"
    } else if begins(&[
        "Private",
        "Protect",
        "Restrict",
        "NoNewPriv",
        "Capab",
        "Ambient",
        "SystemCall",
        "ReadWrite",
        "ReadOnly",
        "Inacc",
        "Lock",
        "Root",
        "Bind",
        "Temporary",
        "Dynamic",
        "Secure",
        "Exec",
        "NoExec",
        "Device",
        "IPAddress",
        "Remove",
    ]) {
        "[service.task.exec.sandbox] does not support this setting or value"
    } else {
        "Muster has no such setting"
    }
}
