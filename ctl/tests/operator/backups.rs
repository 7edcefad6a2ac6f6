//! `backup enable` and `service restore`: the kit's file, confirmations and waiting.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use muster_proto::v1 as pb;

use crate::fake::{Fake, service};
use crate::run::{Ended, command};

const URL: &str = "https://store.invalid/bucket";

fn cluster() -> (Fake, tempfile::TempDir) {
    let fake = Fake::start();
    fake.scene().status.id = "a".repeat(32);
    (fake, tempfile::tempdir().unwrap())
}

fn enable(fake: &Fake, kit: &Path, key: &str, arguments: &[&str]) -> Ended {
    kit.clone_into(&mut fake.scene().backups.kit);
    let mut command = command(&["--endpoint", &fake.address.to_string(), "backup", "enable", "--kit"]);
    command.arg(kit).args(arguments).env("AWS_ACCESS_KEY_ID", key).env("AWS_SECRET_ACCESS_KEY", key);
    command.output().unwrap().into()
}

fn backups(condition: &str) -> pb::DataBackupsView {
    let backup = |service: &str, condition: &str| pb::ServiceBackupView {
        service: service.into(),
        condition: condition.into(),
        ..Default::default()
    };
    pb::DataBackupsView {
        repository: Some(pb::RepositoryView {
            url: URL.into(),
            enabled: true,
            state_saved_ms: 1,
            ..Default::default()
        }),
        services: vec![backup("orders-db", condition), backup("web", "disabled")],
        ..Default::default()
    }
}

/// Runs `service restore`. Each of its polls finds the next of these stages, of which the first precedes its request.
fn restore(fake: &Fake, stages: &[&str], arguments: &[&str]) -> Ended {
    let view = |stage: &&str| {
        let (service, stage, progress) = ("orders-db".into(), (*stage).into(), "a detail".into());
        let restore = pb::DataRestoreView {
            service,
            stage,
            progress,
            point_ms: 1_767_225_600_123,
            ..Default::default()
        };
        pb::DataBackupsView { restores: vec![restore], ..backups("ok") }
    };
    fake.scene().backups.views = stages.iter().map(view).collect();
    fake.ctl(&[&["service", "restore", "orders-db"], arguments].concat())
}

#[test]
fn the_kit_is_written_after_the_test_of_the_store_and_before_the_change() {
    let (fake, directory) = cluster();
    let kit = directory.path().join("site.kit");
    enable(&fake, &kit, "", &[URL]).expect(64);
    enable(&fake, &kit.join("no-directory"), "key", &[URL]).expect(1);
    fake.scene().backups.is_store_down = true;
    enable(&fake, &kit, "key", &[URL]).expect(107);
    assert!(!kit.exists() && fake.scene().backups.enabled.is_empty());

    fake.scene().backups.is_store_down = false;
    fake.scene().backups.views =
        [Default::default(), backups("pending"), backups("failing"), backups("ok")].into();
    let ended = enable(&fake, &kit, "key", &[URL]).expect(0);
    assert!(ended.stdout.contains("orders-db passed a restore test"), "{}", ended.stdout);
    assert!(ended.stderr.contains("service web is not covered"), "{}", ended.stderr);
    assert_eq!(fake.scene().backups.enabled[0].1, fs::read_to_string(&kit).unwrap());
    assert_eq!(kit.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_repetition_changes_only_the_keys_of_the_store() {
    let (fake, directory) = cluster();
    let kit = directory.path().join("site.kit");
    enable(&fake, &kit, "first-key", &[URL, "--detach", "--region", "north"]).expect(0);
    enable(&fake, &kit, "", &[URL, "--detach"]).expect(0);
    enable(&fake, &kit, "second-key", &[URL, "--detach"]).expect(0);
    let sent = fake.scene().backups.enabled.clone();
    assert_eq!((&sent[0].0.store, &sent[0].1), (&sent[1].0.store, &sent[1].1));
    assert_eq!(sent[2].1, sent[0].1.replace("first-key", "second-key"));

    enable(&fake, &kit, "key", &["/mnt/other", "--yes"]).expect(108);
    fake.scene().backups.is_store_down = true;
    enable(&fake, &kit, "wrong-key", &[URL]).expect(107);
    fake.scene().status.id = "b".repeat(32);
    enable(&fake, &kit, "key", &[URL, "--yes"]).expect(108);
    assert_eq!(fs::read_to_string(&kit).unwrap(), sent[2].1);
    fs::write(&kit, "another file").unwrap();
    enable(&fake, &kit, "key", &[URL, "--yes"]).expect(78);
    assert_eq!(fs::read_to_string(&kit).unwrap(), "another file");
}

#[test]
fn replacing_a_repository_or_data_needs_confirmation() {
    let (fake, directory) = cluster();
    restore(&fake, &["finished"], &[]).expect(107);
    assert!(restore(&fake, &["restored"], &["--finish"]).expect(107).stderr.contains("before its restore"));
    assert!(restore(&fake, &["rolled_back"], &["--finish"]).expect(107).stderr.contains("the restored data"));
    assert!(
        restore(&fake, &[], &["--yes", "--to", "2026-03-01 12:00"])
            .expect(64)
            .stderr
            .contains("no time zone")
    );
    // An empty variable in a script must not turn a copy into a restore in place.
    restore(&fake, &["finished"], &["--as", ""]).expect(64);
    enable(&fake, &directory.path().join("new.kit"), "", &["/mnt/other"]).expect(107);
    let scene = fake.scene();
    assert!(scene.backups.restores.is_empty() && scene.backups.enabled.is_empty());
}

#[test]
fn a_repeated_restore_follows_the_first_until_the_service_runs() {
    let fake = Fake::start();
    restore(&fake, &["finished", "preparing"], &["--yes", "--detach"]).expect(0);
    fake.scene().status.services[0].instances[0].state = "starting".into();
    let mut polls = 0;
    fake.scene().step = Some(Box::new(move |status| {
        polls += 1;
        if polls == 4 {
            status.services[0].instances[0].state = "running".into();
        }
    }));
    let ended =
        restore(&fake, &["preparing", "preparing", "preparing", "stopping", "restored"], &[]).expect(0);
    assert_eq!(fake.scene().looks, 4);
    assert!(ended.stdout.contains("2026-01-01T00:00:00.123Z"), "{}", ended.stdout);
    assert!(ended.stderr.contains("a detail") && ended.stderr.contains("--finish"), "{}", ended.stderr);
    assert!(!ended.stderr.contains("warning"), "{}", ended.stderr);
    assert!(restore(&fake, &["restored"], &[]).expect(0).stderr.contains("nothing was changed"));
}

#[test]
fn another_result_than_the_requested_one_is_a_failure() {
    let fake = Fake::start();
    assert!(restore(&fake, &["preparing", "failed"], &[]).expect(1).stderr.contains("a detail"));
    restore(&fake, &["preparing", "rolled_back"], &[]).expect(1);
    restore(&fake, &["restored", "reverting", "restored"], &["--rollback"]).expect(1);
    restore(&fake, &["restored", "reverting", "rolled_back"], &["--rollback"]).expect(0);
    restore(&fake, &["preparing", "failed"], &["--rollback"]).expect(0);
}

#[test]
fn generated_jobs_are_not_listed_exported_or_pruned() {
    let (fake, directory) = cluster();
    let job = pb::ServiceStatus {
        generated_for: "web".into(),
        state: "idle".into(),
        ..service("muster-backup-web", "job", &[])
    };
    fake.scene().specs.push(pb::ServiceSpec { name: job.name.clone(), ..Default::default() });
    fake.scene().status.services.push(job);
    let file = directory.path().join("new.toml");
    fs::write(&file, fake.ctl(&["service", "init", "exec"]).expect(0).stdout).unwrap();
    let asked = fake.ctl(&["service", "apply", "--prune", "-f", file.to_str().unwrap()]).expect(107).stderr;
    assert!(asked.contains("orders-db") && !asked.contains("muster-backup"), "{asked}");
    for arguments in [&["status"][..], &["service", "list"], &["service", "export"]] {
        assert!(!fake.ctl(arguments).expect(0).stdout.contains("muster-backup"), "{arguments:?}");
    }
}
