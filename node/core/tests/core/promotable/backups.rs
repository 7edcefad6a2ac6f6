//! Lineages, generated jobs, gaps and the evidence for `ok` (BACKUPS.md).

use std::time::Duration;

use muster_core::command::{Command, NodeChange, PutSecret, SecretWrite, StopCause, Stopped};
use muster_core::id::{NodeId, SecretName, SlotId};
use muster_core::promotion::Report;
use muster_core::refusal::Refusal;
use muster_core::repository::{
    ArchiveReport, Condition, Gap, JobKind, JobOutcome, JobReport, Keys, Lineage, Location,
    RepositoryCommand, Store, TakenBackup,
};
use muster_core::spec::driver::postgres::PgBackRest;
use muster_core::spec::{Driver, Mode, Restart, ServiceSpec};
use muster_core::state::job::{JobCommand, RunOutcome, RunResult};
use muster_core::state::replica_sets::PromotionCommand;
use muster_core::state::slot::Placement;
use proptest::prelude::*;

use super::{drain, lose, node, postgres, primary, promotion, set, settle};
use crate::world::{GUARD, World, name, slot, spec};

const DAY: Duration = Duration::from_secs(24 * 3600);

pub(super) fn location(url: &str) -> Location {
    Location { url: url.to_owned(), region: "eu".to_owned(), ca: None }
}

pub(super) fn send(world: &mut World, command: RepositoryCommand) -> Result<bool, Refusal> {
    world.apply(Command::Repository(Box::new(command))).reply.map(|reply| reply.changed)
}

/// Lets a rolling restart finish, and queues the runs that are due.
pub(super) fn pass_time(world: &mut World) {
    for _ in 0..5 {
        world.wait(Duration::from_secs(6));
        send(world, RepositoryCommand::Advance).unwrap();
        for (session, known) in world.state.sessions.clone() {
            let (node, looked) = (known.node, world.state.revision);
            world.must(Command::NotePaths { node, session, missing: [].into(), looked });
        }
        settle(world);
    }
}

fn with_database(spec: ServiceSpec) -> World {
    let mut world = crate::secrets::world();
    crate::secrets::create_password(&mut world);
    world.put(spec).reply.unwrap();
    pass_time(&mut world);
    world
}

fn enable(world: &mut World) {
    let known = &world.state.secrets[&crate::secrets::password()];
    let (key, sealed) = (known.key, known.sealed.clone());
    world.must(Command::PutSecret(PutSecret {
        name: SecretName::repository(),
        key,
        sealed,
        how: SecretWrite::Create,
    }));
    send(world, RepositoryCommand::Enable { location: location("/mnt/b"), recipient: "age1".to_owned() })
        .unwrap();
    pass_time(world);
}

pub(super) fn lineage(world: &World) -> &Lineage {
    world.state.data_backups.open_lineage(&name("db")).unwrap()
}

/// The primary reports that everything is archived, apart from the segment `gap`.
fn report_archive(world: &mut World, gap: Option<u64>, backup_start: Option<u64>) {
    let segment = |number| format!("00000001{number:016X}");
    let archive = Some(ArchiveReport {
        lineage: world.state.data_backups.open_lineage(&name("db")).map(|it| it.path.clone()),
        until: Some(world.now),
        until_segment: backup_start.map(segment),
        gap: gap.map(|number| Gap { segment: segment(number), intact_until: None }),
        backup_start: backup_start.map(segment),
        needs_backup: false,
    });
    let member = primary(world).unwrap();
    let known = &set(world).members[&member];
    let (generation, report) = (known.generation, Box::new(Report { archive, ..known.report.clone() }));
    world.must(promotion(PromotionCommand::Report { node: node(world, member), member, generation, report }));
}

pub(super) fn attempt(world: &World, kind: JobKind) -> Option<(SlotId, Placement)> {
    let (job, _) = world.state.data_backups.jobs.iter().find(|(_, (_, other))| *other == kind)?;
    let slot = slot(job.as_str(), 0);
    world.state.slots.get(&slot)?.current().cloned().map(|placement| (slot, placement))
}

/// Ends the attempt of a generated job, and returns its node.
pub(super) fn end_job(world: &mut World, kind: JobKind, outcome: JobOutcome) -> NodeId {
    let (slot, Placement { node, session, generation, .. }) = attempt(world, kind).expect("the job runs");
    let has_failed = matches!(outcome, JobOutcome::Failed(_) | JobOutcome::Untested(_));
    let why = StopCause::Finished(RunResult::new(
        if has_failed { RunOutcome::Failed } else { RunOutcome::Succeeded },
        "",
    ));
    send(
        world,
        RepositoryCommand::Report {
            node,
            job: slot.service.clone(),
            generation,
            report: JobReport::Ended(outcome),
        },
    )
    .unwrap();
    world.must(Command::Stopped(Stopped { slot, node, session, generation, guard_boot: Some(GUARD), why }));
    node
}

fn take_backup(world: &mut World) -> NodeId {
    pass_time(world);
    let backup = TakenBackup { label: "F".to_owned(), time: world.now, ..TakenBackup::default() };
    let oldest = lineage(world).window.map_or(world.now, |(from, _)| from);
    end_job(world, JobKind::Backup, JobOutcome::BackedUp { backup, oldest, problem: None })
}

fn pass_test(world: &mut World) -> NodeId {
    pass_time(world);
    end_job(world, JobKind::Test, JobOutcome::Tested { label: "F".to_owned(), duration_ms: 1 })
}

fn save_state(world: &mut World) {
    send(world, RepositoryCommand::StateSaved(world.state.revision)).unwrap();
}

pub(super) fn back_up_lineage(world: &mut World) {
    report_archive(world, None, None);
    take_backup(world);
    pass_test(world);
    save_state(world);
}

pub(super) fn backed_up() -> World {
    let mut world = with_database(postgres(15, 5432));
    enable(&mut world);
    back_up_lineage(&mut world);
    world
}

fn condition(world: &World) -> Condition {
    world.state.assess_backups(world.now)[0].condition
}

#[test]
fn a_service_is_ok_only_after_a_backup_a_test_on_another_host_and_a_saved_state() {
    let mut world = with_database(postgres(15, 5432));
    assert_eq!(condition(&world), Condition::Uncovered);
    assert!(world.state.backup_problems(world.now)[0].is_advisory());
    enable(&mut world);
    assert!(set(&world).members.values().all(|member| member.generation.0 > lineage(&world).created.0));
    assert!(attempt(&world, JobKind::Backup).is_none(), "the primary does not archive yet");

    let primary = node(&world, primary(&world).unwrap());
    world.must(Command::ChangeNode { node: primary, change: NodeChange::Cordon(true) });
    report_archive(&mut world, None, None);
    assert_eq!((take_backup(&mut world), condition(&world)), (primary, Condition::Pending));
    assert_ne!(pass_test(&mut world), primary);
    assert_eq!(condition(&world), Condition::Pending);
    save_state(&mut world);
    assert_eq!((condition(&world), world.state.backup_problems(world.now)), (Condition::Ok, Vec::new()));
    assert!(!world.state.has_due_backup_runs(world.now.plus(6 * DAY)));
    for job in world.state.data_backups.jobs.clone().keys() {
        muster_core::spec::validate::check(&world.state.services[job].spec).unwrap();
        assert!(world.put(spec(job.as_str(), Mode::Exclusive)).reply.is_err());
        assert!(world.apply(Command::RemoveService { service: job.clone() }).reply.is_err());
    }
}

#[test]
fn backup_false_gets_no_lineage_restart_or_advice() {
    let mut spec = postgres(15, 5432);
    spec.backup.is_disabled = true;
    let mut world = with_database(spec);
    let before = world.state.slots.clone();
    enable(&mut world);
    assert_eq!((&world.state.slots, world.state.services.len()), (&before, 1));
    assert_eq!(world.state.backup_problems(world.now), []);
}

#[test]
fn old_evidence_is_not_ok() {
    let mut world = backed_up();
    world.wait(8 * DAY);
    assert_eq!(condition(&world), Condition::Stale);
    report_archive(&mut world, None, None);
    assert_eq!(condition(&world), Condition::Untested);
    pass_time(&mut world);
    end_job(&mut world, JobKind::Test, JobOutcome::Failed("corrupt".to_owned()));
    assert_eq!((condition(&world), world.state.has_due_backup_runs(world.now)), (Condition::Failing, false));
    pass_test(&mut world);
    assert_eq!(condition(&world), Condition::Ok);
}

#[test]
fn a_test_without_space_is_not_ok_and_hides_no_stale_recovery_point() {
    let mut world = backed_up();
    world.must(Command::Job { service: JobKind::Test.job_name(&name("db")), command: JobCommand::Run });
    pass_time(&mut world);
    end_job(&mut world, JobKind::Test, JobOutcome::Untested("full".to_owned()));
    assert_eq!(condition(&world), Condition::Untested);
    world.wait(DAY);
    assert_eq!(condition(&world), Condition::Stale);
}

#[test]
fn a_gap_survives_a_failover_until_a_later_backup_and_is_followed_by_a_test() {
    let mut world = backed_up();
    let (path, window) = (lineage(&world).path.clone(), lineage(&world).window);
    report_archive(&mut world, Some(7), Some(2));
    let old = primary(&world).unwrap();
    lose(&mut world, old);
    pass_time(&mut world);
    report_archive(&mut world, None, Some(7));
    assert_eq!(
        (condition(&world), &lineage(&world).path, lineage(&world).window),
        (Condition::Gap, &path, window)
    );
    assert!(send(&mut world, RepositoryCommand::DismissGap(name("db"))).is_err());
    take_backup(&mut world);
    report_archive(&mut world, Some(7), Some(8));
    assert_eq!((condition(&world), lineage(&world).gaps.len()), (Condition::Pending, 1));
    pass_test(&mut world);
    assert_eq!(condition(&world), Condition::Ok);
}

#[test]
fn a_rebuilt_cluster_knows_the_last_archived_or_dropped_segment() {
    for (gap, expected) in [(None, 3), (Some(7), 7)] {
        let mut world = backed_up();
        report_archive(&mut world, gap, Some(3));
        let (mut state, _) = world.state.clone().recovered(crate::restore::inputs("new", 1 << 32)).unwrap();
        state.restore_all_data(&world.state.data_backups);
        let end = state.data_backups.restores[&name("db")].source.wal_end.clone().unwrap();
        assert_eq!(end.missing.unwrap_or(end.segment), format!("00000001{expected:016X}"));
    }
}

#[test]
fn a_failed_expiry_is_reported_and_its_backup_counts() {
    let mut world = backed_up();
    for (failure, expected) in [(Some("denied"), Condition::Failing), (None, Condition::Ok)] {
        world.must(Command::Job { service: JobKind::Backup.job_name(&name("db")), command: JobCommand::Run });
        pass_time(&mut world);
        let (oldest, problem) = (world.now, failure.map(str::to_owned));
        let backup = TakenBackup { time: oldest, ..TakenBackup::default() };
        end_job(&mut world, JobKind::Backup, JobOutcome::BackedUp { backup, oldest, problem });
        pass_time(&mut world);
        assert_eq!((condition(&world), lineage(&world).window), (expected, Some((oldest, oldest))));
        assert!(attempt(&world, JobKind::Backup).is_none(), "the backup is not repeated");
    }
}

#[test]
fn an_own_archive_has_one_writer_and_its_gap_can_be_dismissed() {
    let mut spec = postgres(15, 5432);
    let Driver::Postgres(driver) = &mut spec.tasks[0].driver else { panic!("it is PostgreSQL") };
    driver.archive = Some(("push".to_owned(), "get".to_owned()));
    driver.settings.copy.pgbackrest = Some(PgBackRest { stanza: "db".to_owned(), config: None });
    let mut world = with_database(spec.clone());
    let refusal = world.put(ServiceSpec { name: name("staging"), ..spec }).reply.unwrap_err();
    assert!(refusal.to_string().contains("use another stanza"), "{refusal}");
    report_archive(&mut world, Some(7), None);
    assert_eq!(send(&mut world, RepositoryCommand::DismissGap(name("db"))), Ok(true));
    report_archive(&mut world, Some(7), None);
    assert_eq!(condition(&world), Condition::External);
    report_archive(&mut world, Some(9), None);
    assert_eq!(condition(&world), Condition::Gap);
}

#[test]
fn a_hung_backup_delays_no_drain_and_is_repeated_on_the_next_primary() {
    let mut world = backed_up();
    world.must(Command::Job { service: JobKind::Backup.job_name(&name("db")), command: JobCommand::Run });
    pass_time(&mut world);
    let old = primary(&world).unwrap();
    drain(&mut world, old);
    pass_time(&mut world);
    assert_eq!(world.state.placements_on(node(&world, old)).next(), None);
    report_archive(&mut world, None, None);
    assert_ne!(take_backup(&mut world), node(&world, old));
}

#[test]
fn a_backup_that_waits_for_its_database_keeps_no_other_service_from_starting() {
    let mut database = super::database(3);
    let role = database.tasks[0].role.as_mut().unwrap();
    (role.dump, role.load) = (role.status.clone(), role.status.clone());
    let mut world = with_database(database);
    enable(&mut world);
    take_backup(&mut world);
    world.must(Command::SetServiceWanted { service: name("db"), wanted: false });
    pass_time(&mut world);
    world.must(Command::Job { service: JobKind::Backup.job_name(&name("db")), command: JobCommand::Run });
    world.put(spec("web", Mode::Exclusive)).reply.unwrap();
    pass_time(&mut world);
    assert!(attempt(&world, JobKind::Backup).is_none());
    assert!(world.state.slots[&slot("web", 0)].placements[0].is_running());
}

#[test]
fn a_job_with_only_primary_follows_the_primary() {
    let mut world = super::running(3);
    world.must(promotion(PromotionCommand::Switchover { to: Some(node(&world, 2)) }));
    settle(&mut world);
    let mut job = spec("vacuum", Mode::Job);
    (job.placement.with, job.placement.only_primary, job.tasks[0].restart) =
        (vec![name("db")], true, Restart::Once);
    world.put(job).reply.unwrap();
    world.must(Command::Job { service: name("vacuum"), command: JobCommand::Run });
    settle(&mut world);
    assert_eq!(world.state.slots[&slot("vacuum", 0)].placements[0].node, node(&world, 2));
}

#[test]
fn only_the_host_of_a_placement_gets_the_password_of_its_lineage() {
    let world = backed_up();
    let (id, task) = (slot("db", 0), &lineage(&world).spec.tasks[0].name);
    let grant = |member| {
        world.state.repository_grant(node(&world, member), &id, set(&world).members[&0].generation, task)
    };
    assert!(grant(0).is_some() && grant(1).is_none());
    let password = |path| Keys::default().lineage_access(&location("/mnt/b"), path).password.0;
    assert_ne!(password("c/db/1"), password("c/db/2"));
    assert_eq!(
        password("c/db/1"),
        "353333c0f629e7f7d37e3fe3e90c94ecc250f069f0f6e077a4bd5ff810cae8a5",
        "existing backups need this derivation"
    );
}

#[test]
fn the_backups_of_a_removed_service_expire_after_keep() {
    let mut world = backed_up();
    assert_eq!(world.state.expired_lineages(world.now.plus(100 * DAY)).count(), 0);
    world.must(Command::RemoveService { service: name("db") });
    world.come_to_rest();
    assert_eq!((condition(&world), world.state.services.len()), (Condition::Closed, 0));
    assert_eq!([13, 14].map(|days| world.state.expired_lineages(world.now.plus(days * DAY)).count()), [0, 1]);
}

proptest! {
    #[test]
    fn an_accepted_url_needs_no_quoting_and_cannot_leave_its_path(url in "(https://|http://|/)?([a-c.]{1,2}[/:]?|443/|[ @'\n$é]){0,6}") {
        let text = match location(&url).store() {
            Ok(Store::Directory(path)) => path.to_owned(),
            Ok(Store::S3 { host, bucket, prefix, .. }) => format!("{host}/{bucket}/{prefix}"),
            Err(_) => return Ok(()),
        };
        prop_assert!(text.chars().all(|c| c.is_ascii_alphanumeric() || "./".contains(c)));
        prop_assert!(text.split('/').all(|part| part != ".."));
    }
}
