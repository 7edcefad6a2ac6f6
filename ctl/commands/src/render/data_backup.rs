//! The backup repository and restores as text. Times keep their milliseconds, so that each is valid for `service restore --to`.

use muster_view::data_backup::{DataBackups, DataRestore, RestoreTest, ServiceRestored};
use muster_view::size;
use muster_view::state::{BackupCondition, DataRestoreStage as Stage};

use super::backup::fields;
use crate::output::table::Cell;
use crate::output::{Screen, Table, View};
use crate::time_format::{relative, span};

impl View for DataBackups {
    fn table(&self, screen: &Screen) -> String {
        let tables = [services(self), remarks(self)].into_iter().filter(|table| !table.is_empty());
        tables.fold(repository(self), |text, table| format!("{text}\n{}", table.draw(screen)))
    }

    fn names(&self) -> Vec<String> {
        self.services.iter().map(|backup| backup.service.clone()).collect()
    }
}

fn repository(backups: &DataBackups) -> String {
    let Some(repository) = &backups.repository else {
        return fields(&[("repository", "none; see 'musterctl backup enable --help'".to_owned())]);
    };
    let disabled = if repository.enabled { "" } else { " (disabled: no new backups are taken)" };
    let saved = repository.state_revision.map_or("state not saved yet".to_owned(), |revision| {
        format!("state saved {} (revision {revision})", relative(repository.state_saved_ms, backups.now_ms))
    });
    let mut rows = vec![("repository", format!("{}{disabled}", repository.url)), ("cluster", saved)];
    rows.extend(repository.failure.clone().map(|cause| ("failure", cause)));
    fields(&rows)
}

fn services(backups: &DataBackups) -> Table {
    let table = Table::new()
        .fixed("SERVICE")
        .fixed("METHOD")
        .spare()
        .fixed("STATE")
        .fixed("RESTORABLE FROM")
        .fixed("UNTIL");
    let mut table = table.wide("LAST BACKUP").wide("SIZE").wide("PATH").wraps("RESTORE TEST");
    let tested = |test: &RestoreTest| {
        format!(
            "passed {} on {}, took {}",
            relative(test.time_ms, backups.now_ms),
            test.node,
            span(test.duration_ms)
        )
    };
    let cell = |text: Option<String>| Cell::from(text.unwrap_or_default());
    for backup in &backups.services {
        let window = backup.restorable.as_ref();
        let last = backup.last_backup.as_ref();
        table.row([
            backup.service.as_str().into(),
            cell(backup.method.clone()),
            Cell::state(&backup.condition),
            cell(window.map(|it| it.from.clone())),
            cell(window.map(|it| it.until.clone())),
            cell(last.map(|it| it.time.clone())),
            cell(last.map(|it| size::with_tenths(it.bytes))),
            cell(backup.path.clone()),
            cell(backup.last_test.as_ref().map(tested)),
        ]);
    }
    table
}

fn remarks(backups: &DataBackups) -> Table {
    let mut table = Table::new().fixed("").wraps("");
    for backup in &backups.services {
        let closed = (backup.condition == BackupCondition::Closed).then(|| {
            format!("only its backups remain; see 'musterctl service restore {} --as NAME'", backup.service)
        });
        let gaps =
            backup.gaps.iter().map(|gap| format!("not restorable between {} and {}", gap.from, gap.until));
        let restores = backups.restores.iter().filter(|it| it.service == backup.service).flat_map(unfinished);
        for remark in backup.reason.clone().or(closed).into_iter().chain(gaps).chain(restores) {
            table.row([backup.service.as_str().into(), remark.into()]);
        }
    }
    table
}

/// The state of a restore and the commands that continue it; nothing once it is finished.
pub fn unfinished(restore: &DataRestore) -> Vec<String> {
    match restore.stage {
        Stage::Finished => Vec::new(),
        _ => [format!("it {} (requested at {})", restore_text(restore), restore.since)]
            .into_iter()
            .chain(next_steps(restore))
            .collect(),
    }
}

/// The state of a restore, as the rest of a sentence about its service.
pub fn restore_text(restore: &DataRestore) -> String {
    let [progress, point] =
        [&restore.progress, &restore.point].map(|text| text.as_deref().unwrap_or_default());
    match &restore.stage {
        Stage::Preparing => format!("is being restored: {progress}"),
        Stage::Stopping => format!("is switching to the data of {point}"),
        Stage::Restored | Stage::Finished => format!("is restored, with the data up to {point}"),
        Stage::Reverting => "is switching back to its previous data".to_owned(),
        Stage::RolledBack => "has its previous data again".to_owned(),
        Stage::Failed => format!("was not restored: {progress}"),
        Stage::Unknown(stage) => format!("has a restore in the stage {stage}"),
    }
}

/// The commands that an operator can run next.
pub fn next_steps(restore: &DataRestore) -> Vec<String> {
    let step = |goal, flag| format!("to {goal}: musterctl service restore {} --{flag}", restore.service);
    match restore.stage {
        Stage::Preparing => vec![step("cancel the restore", "rollback")],
        Stage::Restored => {
            vec![step("return to the previous data", "rollback"), step("delete the previous data", "finish")]
        }
        Stage::RolledBack => vec![step("delete the restored data", "finish")],
        _ => Vec::new(),
    }
}

impl View for ServiceRestored {
    fn table(&self, screen: &Screen) -> String {
        self.file.clone().unwrap_or_else(|| self.outcome.table(screen))
    }

    fn names(&self) -> Vec<String> {
        self.outcome.names()
    }
}
