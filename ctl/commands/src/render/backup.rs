//! Backups as text.

use muster_view::backup::{BackupSchedule, BackupStatus, SnapshotInspected, SnapshotKey, SnapshotSaved};
use muster_view::state::BackupState;

use crate::output::plain::one_line;
use crate::output::{Screen, View};
use crate::time_format::{relative, span};

/// One line for each field. Values are not wrapped, so that paths and keys can be copied.
pub(super) fn fields(rows: &[(&str, String)]) -> String {
    rows.iter().map(|(label, value)| format!("{label:<12}{}\n", one_line(value))).collect()
}

impl View for SnapshotSaved {
    fn table(&self, _screen: &Screen) -> String {
        let backup = &self.backup;
        let location = one_line(&backup.location);
        format!(
            "saved revision {} to {location} ({} bytes)\nsha256 {}\n",
            backup.revision, backup.bytes, backup.sha256
        )
    }

    fn names(&self) -> Vec<String> {
        vec![self.backup.location.clone()]
    }
}

impl View for SnapshotKey {
    fn table(&self, _screen: &Screen) -> String {
        format!("{}\n", self.recipient)
    }

    fn names(&self) -> Vec<String> {
        vec![self.recipient.clone()]
    }
}

impl View for SnapshotInspected {
    fn table(&self, screen: &Screen) -> String {
        let mut rows = vec![
            ("file", self.file.clone()),
            ("size", format!("{} bytes", self.bytes)),
            ("sha256", self.sha256.clone()),
            ("recipients", self.recipients.to_string()),
        ];
        let Some(content) = &self.content else {
            rows.push(("checked", "the age header and the length".to_owned()));
            return fields(&rows)
                + "\nNot verified: which cluster and time it is from, whether its content is intact,\n\
                   and whether your key decrypts it. Add --key FILE to verify all of these.\n";
        };
        let nodes = content.nodes;
        let services = content.services;
        let secrets = content.secrets;
        let users = content.users;
        rows.extend([
            ("cluster", format!("{} ({})", content.cluster, content.cluster_id)),
            ("created", format!("{} ({})", content.created, relative(content.created_ms, screen.now_ms))),
            ("made by", format!("{}, Muster {}", content.node, content.version)),
            ("revision", format!("{} (feature level {})", content.revision, content.feature_level)),
            ("voters", content.voters.join(", ")),
            ("contains", format!("nodes: {nodes}, services: {services}, secrets: {secrets}, users: {users}")),
            ("verified", "the checksum, all records, and a key for every secret".to_owned()),
        ]);
        fields(&rows)
    }

    fn names(&self) -> Vec<String> {
        vec![self.file.clone()]
    }
}

impl View for BackupStatus {
    fn table(&self, screen: &Screen) -> String {
        let repository = self.data.table(screen);
        if self.data.repository.is_some() && self.state == BackupState::None {
            return repository;
        }
        format!("{repository}\nSnapshots of the cluster state\n{}", snapshots(self))
    }

    fn names(&self) -> Vec<String> {
        self.last_good.iter().map(|last| last.location.clone()).collect()
    }
}

fn snapshots(status: &BackupStatus) -> String {
    let mut rows = vec![("state", explained(&status.state))];
    match &status.last_good {
        Some(last) => rows.extend([
            ("last good", format!("{} ({} ago)", last.time, span(status.age_ms.unwrap_or_default()))),
            ("", format!("revision {}, {} bytes, made by {}", last.revision, last.bytes, last.node)),
            ("location", last.location.clone()),
            ("sha256", last.sha256.clone()),
        ]),
        None => rows.push(("last good", "never".to_owned())),
    }
    if let Some(failure) = &status.last_failure {
        rows.extend([
            ("failed", format!("{} on {}", failure.time, failure.node)),
            ("", failure.message.clone()),
        ]);
    }
    let Some(schedule) = &status.schedule else {
        rows.push(("schedule", "none; see 'musterctl snapshot schedule --help'".to_owned()));
        return fields(&rows);
    };
    rows.push(("schedule", format!("every {}, keep {}", span(schedule.every_ms), schedule.keep)));
    rows.push(destination(schedule));
    rows.extend(schedule.recipients.iter().map(|key| ("recipient", key.clone())));
    if status.next.is_some() {
        let is_due = status.next_ms <= status.now_ms;
        rows.push(("next", if is_due { "now".to_owned() } else { relative(status.next_ms, status.now_ms) }));
    }
    fields(&rows)
}

fn explained(state: &BackupState) -> String {
    let meaning = match state {
        BackupState::None => "no snapshot of this cluster has been recorded",
        BackupState::Manual => "snapshots are not scheduled",
        BackupState::Pending => "the schedule has no result yet",
        BackupState::Failing => "the latest scheduled snapshot failed and is retried",
        BackupState::Stale => "there has been no snapshot for more than two intervals",
        BackupState::Held => "the schedule waits for 'musterctl recover finish'",
        BackupState::Ok | BackupState::Unknown(_) => return state.to_string(),
    };
    format!("{state}: {meaning}")
}

fn destination(schedule: &BackupSchedule) -> (&'static str, String) {
    match &schedule.directory {
        Some(directory) => ("directory", format!("{directory} on the leader's host")),
        None => {
            let quoted = shlex::try_join(schedule.command.iter().map(String::as_str));
            ("command", quoted.unwrap_or_else(|_| schedule.command.join(" ")))
        }
    }
}
