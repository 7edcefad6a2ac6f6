//! The commands and tables of feature level 17. Every field has a value of its own.

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::Command;
use muster_core::id::{Generation, NodeId, NodeName, Revision};
use muster_core::promotion::ReplicaSet;
use muster_core::repository::{
    ArchiveGap, ArchiveReport, DataBackups, DataRestore, Gap, JobKind, JobOutcome, JobReport, Lineage,
    Location, Marker, PassedTest, Repository, RepositoryCommand, RestoreRequest, RestoreSource, RestoreStage,
    TakenBackup, WalEnd,
};
use muster_core::spec::ServiceSpec;
use muster_core::spec::backup::BackupPolicy;
use muster_core::time::Timestamp;

use super::{db, spec};

fn location() -> Location {
    Location { url: "https://s3.example.com/b".into(), region: "eu".into(), ca: Some("pem".into()) }
}

fn wal_end() -> WalEnd {
    WalEnd { segment: "05".into(), until: Timestamp(4), missing: Some("06".into()) }
}

fn source() -> RestoreSource {
    RestoreSource { location: location(), path: "c/db/1".into(), is_foreign: true, wal_end: Some(wal_end()) }
}

fn backup() -> TakenBackup {
    let marker = Some(Marker { name: "m".into(), segment: "02".into() });
    TakenBackup { label: "F".into(), time: Timestamp(1), bytes: 2, marker }
}

fn gap() -> Gap {
    Gap { segment: "03".into(), intact_until: Some(Timestamp(3)) }
}

pub fn archive_report() -> ArchiveReport {
    ArchiveReport {
        lineage: Some("c/db/1".into()),
        until: Some(Timestamp(4)),
        gap: Some(gap()),
        backup_start: Some("04".into()),
        needs_backup: true,
        until_segment: Some("05".into()),
    }
}

pub fn commands() -> Vec<Command> {
    let outcomes = [
        JobOutcome::BackedUp { backup: backup(), oldest: Timestamp(5), problem: Some("denied".into()) },
        JobOutcome::Tested { label: "F".into(), duration_ms: 6 },
        JobOutcome::Untested("full".into()),
        JobOutcome::Restored { point: Timestamp(7) },
        JobOutcome::Failed("down".into()),
    ];
    let reports = outcomes.map(JobReport::Ended).into_iter().chain([JobReport::Progress("1%".into())]);
    let policy = BackupPolicy {
        is_disabled: true,
        schedule: Some("@daily".into()),
        keep: Some(Duration::from_secs(8)),
    };
    let copy = Some(Arc::new(ServiceSpec { backup: policy, ..spec() }));
    let start = RestoreRequest::Start { source: source(), to: Some(Timestamp(9)), accept_loss: true, copy };
    [
        RepositoryCommand::Enable { location: location(), recipient: "age1".into() },
        RepositoryCommand::Disable,
        RepositoryCommand::StateSaved(Revision(10)),
        RepositoryCommand::Failed("down".into()),
        RepositoryCommand::Deleted { service: db(), created: Revision(11) },
        RepositoryCommand::Advance,
        RepositoryCommand::DismissGap(db()),
    ]
    .into_iter()
    .chain(reports.map(|report| RepositoryCommand::Report {
        node: NodeId(1),
        job: db(),
        generation: Generation(12),
        report,
    }))
    .chain(
        [start, RestoreRequest::RollBack, RestoreRequest::Finish]
            .map(|request| RepositoryCommand::Restore { service: db(), request }),
    )
    .map(|command| Command::Repository(Box::new(command)))
    .collect()
}

pub fn tables() -> DataBackups {
    let node = NodeName::new("n1").expect("a legal name");
    let lineage = Lineage {
        path: "c/db/1".into(),
        spec: Arc::new(spec()),
        data: "db-1".into(),
        created: Revision(13),
        since: Timestamp(14),
        closed: Some(Timestamp(15)),
        first_backup: Some(Revision(16)),
        window: Some((Timestamp(17), Timestamp(18))),
        gaps: vec![(Timestamp(19), Timestamp(20))],
        backup: Some(backup()),
        test: Some(PassedTest { label: "D".into(), time: Timestamp(21), duration_ms: 22, node }),
        backup_failure: Some("a".into()),
        test_failure: Some("b".into()),
        test_obstacle: Some("c".into()),
        wal_end: Some(wal_end()),
    };
    let restore = DataRestore {
        waiting_since: None,
        request: Revision(23),
        since: Timestamp(24),
        stage: RestoreStage::RolledBack,
        source: source(),
        to: Some(Timestamp(25)),
        accept_loss: true,
        is_copy: false,
        lacks_data: true,
        starts_service: false,
        data: "db-2".into(),
        prepared: Some((NodeId(26), Timestamp(27))),
        message: "d".into(),
        kept: Some(Arc::new(ReplicaSet::new("db-3".into(), Timestamp(28)))),
        discarded: vec!["db-4".into()],
    };
    let repository = Repository {
        location: location(),
        recipient: "age1".into(),
        is_enabled: true,
        since: Timestamp(29),
        state_saved: Some((Revision(30), Timestamp(31))),
        failure: Some("e".into()),
    };
    let mut tables = DataBackups { repository: Some(Arc::new(repository)), ..DataBackups::default() };
    tables.lineages.insert((db(), lineage.created), Arc::new(lineage));
    tables.restores.insert(db(), Arc::new(restore));
    tables.gaps.insert(
        db(),
        ArchiveGap { archive: "db-1".into(), gap: gap(), noticed: Timestamp(32), is_closed: true },
    );
    tables.jobs.extend(JobKind::ALL.map(|kind| (kind.job_name(&db()), (db(), kind))));
    tables
}
