//! Selects the comments that concern failover behaviour, which are repeated on stderr.
//!
//! A lost or changed setting is selected unless it is known to be harmless, so a new kind of loss is reported by default.

use crate::Imported;

/// Phrases of the comments about a loss or a change.
const LOSSES: &[&str] = &["not converted: ", "changed: "];

/// Phrases of the losses and changes that do not affect when or where a service runs.
const HARMLESS: &[&str] = &[
    // Compose
    "'musterctl service logs' shows the output",
    "containers run without a terminal",
    "the engine's default profile applies",
    // Crontabs
    "output is not mailed",
    "the limits of PAM do not apply",
    "keeps its trailing blanks",
    // keepalived
    "Muster does not use VRRP",
    "authenticate each other with certificates",
    "a service has no initial state",
    "it configures the keepalived daemon",
    "a later or different value is used",
    "no converted track_script entry uses it",
    "became the preference for the node",
    // Pacemaker
    "it is informational",
    "no converted resource uses it",
    "use 'musterctl user create --role'",
    "does not have the label",
    "because Muster's default is 50",
];

/// Phrases of the other comments that concern failover.
const OTHERS: &[&str] = &[
    "is commented out:",
    "'apply' will reject",
    // Compose
    "does not fail over",
    "STARTS EMPTY",
    "musterctl volume import",
    "restart is not set",
    "restarts when one of them does",
    "it is taken for a setup step",
    // systemd units
    "Restart=",
    "Restart is not set",
    "StartLimit",
    "OnFailure=",
    "FailureAction=",
    "ExitStatus=",
    "Watchdog",
    "ExecStop",
    "ExecCondition=",
    "ExecStartPost=",
    "TimeoutStartSec=",
    "TimeoutStopSec=",
    "MountsFor=",
    "the '-' has no effect",
    "the program must stay in the foreground",
    "again if that host is lost",
    "readiness requires a health check",
    "Muster has no dependencies on units",
    "use placement.apart",
    "select the eligible hosts",
];

fn concerns_failover(note: &str) -> bool {
    let has = |phrases: &[&str]| phrases.iter().any(|phrase| note.contains(phrase));
    (has(LOSSES) && !has(HARMLESS)) || has(OTHERS)
}

impl Imported {
    /// The differences from the source that can change when or where a service runs, one line each.
    #[must_use]
    pub fn failover_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (at, note) in self.notes.iter().enumerate().filter(|(_, note)| concerns_failover(note)) {
            // The reasons for which a service is commented out follow as a list.
            let reasons: Vec<&str> =
                self.notes[at + 1..].iter().map_while(|next| next.strip_prefix("  - ")).collect();
            if !note.starts_with("  - ") {
                warnings
                    .push(format!("{}: {note} {}", self.source, reasons.join("; ")).trim_end().to_owned());
            }
        }
        for part in &self.services {
            let name = part.entry.name.as_ref().map_or("", |name| name.as_str());
            let notes = part.notes.iter().filter(|note| concerns_failover(note));
            warnings.extend(notes.map(|note| format!("service {name}: {note}")));
        }
        warnings
    }
}
