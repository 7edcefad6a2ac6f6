//! Explains why a unit setting cannot be imported.

/// What every host has before Muster starts anything.
const EARLIER: [&str; 5] = ["network", "-fs.target", "nss-", "syslog", "time-sync"];

/// The reason, with the remedy where there is one.
pub fn why_not(section: &str, key: &str, value: &str) -> &'static str {
    match section {
        "Service" => of_service(key),
        "Install" => "Muster starts it by itself, on the host that it chooses",
        "Unit" => of_unit(key, value),
        _ => "Muster has nothing of this kind",
    }
}

fn of_unit(key: &str, value: &str) -> &'static str {
    let is_earlier = |unit: &str| EARLIER.iter().any(|known| unit.contains(known));
    match key {
        "Documentation" => "for those who look after it",
        "After" | "Wants" | "Requires" if value.split_whitespace().all(is_earlier) => {
            "a host has that before Muster starts anything there"
        }
        "After" | "Before" | "Wants" | "Requires" | "Requisite" | "BindsTo" | "PartOf" | "Upholds" => {
            "Muster knows services, not units: name those that run under it in placement.after or placement.with"
        }
        "Conflicts" => "keep services apart with placement.apart",
        "WantsMountsFor" => "name what must be mounted in requires_mount",
        _ if key.starts_with("Condition") || key.starts_with("Assert") => {
            "say with placement.require and labels on which hosts it may run"
        }
        _ => "Muster has no such setting",
    }
}

fn of_service(key: &str) -> &'static str {
    let begins = |words: &[&str]| words.iter().any(|word| key.starts_with(word));
    if begins(&["ExecStartPost", "ExecCondition"]) {
        "only what runs before the program has a place, as a task with once = true"
    } else if key == "ExecStop" {
        "the program is asked to stop by stop_signal alone"
    } else if key == "ExecStopPost" {
        "clean_up can do this, if the command succeeds also when there is nothing to undo"
    } else if key.ends_with("Directory") || key.ends_with("DirectoryMode") {
        "make the directory on every host where it may run, with the program's user as its owner"
    } else if begins(&["Standard", "Syslog", "Log"]) {
        "'musterctl service logs' shows the output"
    } else if begins(&["Watchdog", "Notify"]) {
        "a check says whether it is well: add [service.task.health]"
    } else if key == "PIDFile" || key == "GuessMainPID" {
        "the process that is started is the program itself"
    } else if begins(&["CPU", "Memory", "IO", "Tasks", "Slice", "Delegate", "Nice", "OOM"]) {
        "[service.task.exec.limits] has no such limit; [service.resources] keeps room free on the node"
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
        "Muster does not restrict what a program may do"
    } else {
        "Muster has no such setting"
    }
}
