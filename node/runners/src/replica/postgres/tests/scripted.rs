//! Real files in the data directory, and programs that print the output of PostgreSQL 15 with chosen values.

use super::archive::completion::{Completion, Finding};
use super::*;
use crate::replica::process;

/// Small segments keep the files short.
const SEGMENT_BYTES: u64 = 0x100;

fn lsn(offset: u64) -> String {
    format!("{:X}/{:08X}", offset >> 32, offset & 0xffff_ffff)
}

/// A stopped standby with this last checkpoint and this minimum recovery point.
fn standby(version: u32, checkpoint: Position, minimum: Position) -> Fixture {
    let mut fixture = Fixture::new("postgres");
    fixture.postgres.running.segment_bytes = SEGMENT_BYTES;
    fs::create_dir(fixture.wal("")).unwrap();
    fs::write(fixture.postgres.layout.data.join("PG_VERSION"), format!("{version}\n")).unwrap();
    fixture.script("postgres", &format!("echo 'postgres (PostgreSQL) {version}.4'"));
    let control = format!(
        "Database cluster state:               shut down in recovery\n\
         Latest checkpoint location:           {}\n\
         Latest checkpoint's REDO location:    0/28\n\
         Latest checkpoint's TimeLineID:       {}\n\
         Latest checkpoint's PrevTimeLineID:   1\n\
         Minimum recovery ending location:     {}\n\
         Min recovery ending loc's timeline:   {}\n\
         Maximum data alignment:               8\n\
         WAL block size:                       8192\n\
         Bytes per WAL segment:                16777216",
        lsn(checkpoint.offset),
        checkpoint.timeline,
        lsn(minimum.offset),
        minimum.timeline
    );
    fixture.script("pg_controldata", &format!("echo \"{control}\""));
    fixture
}

#[tokio::test]
async fn a_delayed_standby_cuts_its_wal_only_if_all_applied_records_are_a_prefix() {
    let (early, fork, late, abandoned) = (at(1, 0x110), at(1, 0x180), at(1, 0x188), at(2, 0x150));
    // The replay continues after the response, so the control data can be ahead of it.
    for (response, checkpoint, minimum, is_cut) in [
        (early, early, early, true),
        (fork, fork, fork, true),
        (late, early, early, false),
        (early, late, early, false),
        (early, early, late, false),
        (early, early, abandoned, false),
    ] {
        let mut fixture = standby(15, checkpoint, minimum);
        let files = ["000000010000000000000001", "000000010000000000000002", "00000002.history"];
        for name in files {
            fs::write(fixture.wal(name), [b'x'; 0x100]).unwrap();
        }
        let directive = fixture.follow(&[(2, at(1, 0x140)), (3, fork)]);
        let result = fixture.postgres.discard_abandoned_wal(&directive, response).await;
        let kept =
            files.map(|name| fs::read_to_string(fixture.wal(name)).unwrap_or_default().matches('x').count());
        let expected = if is_cut {
            (Ok(()), [0x80, 0, 0])
        } else {
            (Err(Error::Pending("it has applied WAL that the primary lacks".to_owned())), [0x100; 3])
        };
        assert_eq!((result, kept), expected, "{response} {checkpoint} {minimum}");
    }
}

#[tokio::test]
async fn data_is_replaced_only_from_a_primary_on_the_expected_timeline() {
    let mut fixture = standby(15, at(1, 0x28), at(1, 0x28));
    let directive = fixture.follow(&[(10, at(1, 0x28))]);
    // A server in recovery has no timeline.
    for timeline in ["", "00000009", "00000010"] {
        fixture.set_primary(&format!("42|{timeline}|0000000000000001|{{}}"));
        let error = fixture.postgres.prepare_resync(&directive).await.unwrap_err();
        assert!(error.to_string().contains("not on timeline 10"), "{timeline}: {error}");
    }
    fixture.set_primary("42|0000000A|0000000000000001|{}");
    fixture.postgres.prepare_resync(&directive).await.unwrap();
}

#[tokio::test]
async fn a_rewind_that_could_overlook_diverged_records_fails() {
    const REWINDS: &str = "for data; do :; done; touch \"$data/backup_label\"";
    for (version, timeline, pg_rewind, failure) in [
        (15, 1, REWINDS, None),
        (16, 2, REWINDS, None),
        (15, 2, REWINDS, Some("no checkpoint on its last timeline")),
        (15, 1, "echo 'pg_rewind: no rewind required' >&2", Some("found no divergence")),
    ] {
        let mut fixture = standby(version, at(1, 0x28), at(timeline, 0x200));
        fixture.script("pg_rewind", pg_rewind);
        let directive = fixture.follow(&[(3, at(1, 0x100))]);
        match (fixture.postgres.rewind(&directive).await, failure) {
            (Ok(()), None) => {}
            (Err(Error::Failed(text)), Some(expected)) if text.contains(expected) => {}
            (result, _) => {
                panic!("version {version}, timeline {timeline}: {result:?} instead of {failure:?}")
            }
        }
    }
}

#[tokio::test]
async fn the_end_of_the_wal_lies_on_a_timeline_that_the_server_has_reached() {
    // Timeline 3 begins at 0x200. Each record has 0x20 bytes.
    for (last_records, minimum, expected) in [
        (&[(1, 0x1E0), (3, 0x300)][..], 0x100, Some(at(3, 0x320))),
        (&[(1, 0x1E0)], 0x200, Some(at(1, 0x200))),
        (&[(1, 0x100), (3, 0x300)], 0x100, Some(at(1, 0x120))),
        (&[(1, 0x100)], 0x128, None),
    ] {
        let fixture = standby(15, at(1, 0x28), at(1, minimum));
        fs::write(fixture.wal("00000003.history"), "1\t0/200\tno recovery target specified\n").unwrap();
        for timeline in [1, 3] {
            fs::write(fixture.wal(&format!("{timeline:08X}{:016X}", 0)), "header").unwrap();
        }
        let print = |&(timeline, offset): &(u64, u64)| {
            format!(
                "[ $3 != --timeline={timeline} ] || echo 'rmgr: Heap        len (rec/tot):     32/    32, tx:        725, \
                 lsn: {}, prev 0/00000028, desc: INSERT off 1'\n",
                lsn(offset)
            )
        };
        let end = "echo 'pg_waldump: error: error in WAL record' >&2; exit 1";
        fixture.script("pg_waldump", &(last_records.iter().map(print).collect::<String>() + end));
        assert_eq!(wal_end::find(fixture.postgres.layout.clone()).await.ok(), expected, "{last_records:?}");
    }
}

#[tokio::test]
async fn the_archive_supplies_only_missing_segments_in_which_no_timeline_ended() {
    let fixture = Fixture::new("postgres");
    let layout = &fixture.postgres.layout;
    let is_restored = async |name: &str| {
        let script = restore_gate::wrap(layout, "test 'a b' = \"a b\" # comment").replace("%f", name);
        process::run(
            process::command("/bin/sh").args(["-c", &script]).current_dir(&layout.data),
            tools::QUICK_TIME,
        )
        .await
        .unwrap()
        .status
        .success()
    };
    assert!(!is_restored("000000010000000000000001").await);
    // Timeline 2 was abandoned, so its start is no end of timeline 1.
    let forks = [(2, at(1, 0x140)), (3, at(1, 0x280)), (4, at(3, 0x380))];
    let forks = forks.map(|(timeline, parent)| Fork { timeline, parent });
    let missing = ["000000040000000000000008".to_owned()];
    fixture.set_primary("42|00000004|0000000000000006|{000000040000000000000008}");
    let primary = tools::inspect_primary(layout, "primary", &missing).await.unwrap();
    restore_gate::open(layout, &primary, &forks, SEGMENT_BYTES).unwrap();
    fs::create_dir_all(fixture.wal("archive_status")).unwrap();
    for name in [
        "000000040000000000000004",
        "archive_status/000000040000000000000004.done",
        "000000040000000000000005",
    ] {
        fs::write(fixture.wal(name), "").unwrap();
    }
    for (name, expected) in [
        ("000000010000000000000001", true),
        ("000000010000000000000002", false),
        ("000000030000000000000002", true),
        ("000000030000000000000003", false),
        ("00000002.history", false),
        ("000000040000000000000004", false),
        ("000000040000000000000005", true),
        ("000000040000000000000006", false),
        ("000000040000000000000008", true),
    ] {
        assert_eq!(is_restored(name).await, expected, "{name}");
    }
}

#[tokio::test]
async fn a_failed_search_for_tablespaces_is_noticed_and_prevents_no_start() {
    let fixture = standby(15, at(1, 0x28), at(1, 0x28));
    let layout = &fixture.postgres.layout;
    fs::write(fixture.wal("000000010000000000000000"), "header").unwrap();
    let control = tools::ControlData::read(layout).await.unwrap();
    for (message, is_end) in [("error in WAL record", true), ("could not open file", false)] {
        fixture.script("pg_waldump", &format!("echo 'pg_waldump: error: {message}' >&2; exit 1"));
        assert_eq!(tablespaces::find_unusable(layout, &control).await.is_ok(), is_end);
        tablespaces::check_pending(layout, &control).await.unwrap();
    }
}

/// Completes the archive for timeline 3, which began in segment 6. The archive has these segments and history files. Returns
/// the result and the queued segments.
async fn complete_archive(
    local: &[u64],
    (archived, timelines): (&[u64], &[u64]),
    backlog: Option<u64>,
) -> (Finding, Vec<u64>) {
    let mut fixture = Fixture::new("postgres");
    let fails_once = "! mkdir ../%f.tried && cp ../%f %p";
    fixture.postgres.layout.spec.archive = Some(("true".to_owned(), fails_once.to_owned()));
    fs::create_dir_all(fixture.wal("archive_status")).unwrap();
    let name = |number: u64| format!("00000002{number:016X}");
    for number in local {
        fs::write(fixture.wal(&name(*number)), "").unwrap();
    }
    for file in archived.iter().copied().map(name).chain(timelines.iter().copied().map(history::file_name)) {
        fs::write(fixture.root.path().join(file), "").unwrap();
    }
    let completion = Completion {
        layout: fixture.postgres.layout.clone(),
        timeline: 3,
        ancestors: vec![at(1, 0x128), at(2, 0x628)],
        segment_bytes: SEGMENT_BYTES,
        backlog: backlog.map(|number| format!("{number:016X}")),
        is_first: false,
    };
    let finding = completion.run().await.unwrap();
    let is_queued = |number: &u64| fixture.wal(&format!("archive_status/{}.ready", name(*number))).exists();
    (finding, (0..7).filter(is_queued).collect())
}

#[tokio::test]
async fn a_backlog_is_archived_or_reported_as_a_gap() {
    assert_eq!(
        complete_archive(&[2, 3, 4, 5], (&[2, 5], &[3]), Some(4)).await,
        (Finding::Complete, vec![3, 4])
    );
    let gap = (Finding::Gap(at(2, 0x300)), vec![4, 5]);
    assert_eq!(complete_archive(&[4, 5], (&[], &[3]), Some(3)).await, gap);
    // A primary that crashes records no backlog.
    assert_eq!(complete_archive(&[4, 5], (&[], &[2, 3]), None).await, gap);
    assert_eq!(complete_archive(&[4, 5], (&[1], &[3]), None).await, gap);
}

#[tokio::test]
async fn a_new_pruned_or_unreadable_archive_has_no_gap() {
    assert_eq!(complete_archive(&[4, 5], (&[], &[3]), None).await, (Finding::Complete, vec![4, 5]));
    assert_eq!(complete_archive(&[4, 5], (&[], &[3]), Some(4)).await, (Finding::Complete, vec![4, 5]));
    assert_eq!(complete_archive(&[5], (&[3, 4], &[2, 3]), Some(3)).await, (Finding::Complete, vec![5]));
    assert_eq!(complete_archive(&[], (&[5], &[2, 3]), None).await, (Finding::Complete, vec![]));
    assert_eq!(complete_archive(&[], (&[], &[]), Some(3)).await, (Finding::Unknown(at(2, 0x500)), vec![]));
}

#[tokio::test]
async fn the_probe_notices_an_unreadable_archive_and_a_second_writer() {
    const SEGMENT: &str = "000000030000000000000007";
    for (files, failure) in [
        (&[("00000003.history", "own")][..], None),
        (&[(SEGMENT, "")], None),
        (&[], Some("cannot fetch 00000003")),
        (&[("00000003.history", "other")], Some("has written 00000003")),
        (&[("00000003.history", "own"), ("00000004.history", "")], Some("has written 00000004")),
    ] {
        let mut fixture = Fixture::new("postgres");
        fixture.postgres.layout.spec.archive = Some(("true".to_owned(), "cp ../%f %p".to_owned()));
        fs::create_dir_all(fixture.wal("archive_status")).unwrap();
        fs::write(fixture.wal("00000003.history"), "own").unwrap();
        fs::write(fixture.wal(&format!("archive_status/{SEGMENT}.done")), "").unwrap();
        for (name, content) in files {
            fs::write(fixture.root.path().join(name), content).unwrap();
        }
        match (archive::reading::test(fixture.postgres.layout.clone(), 3).await, failure) {
            (Ok(()), None) => {}
            (Err(Some(text)), Some(expected)) if text.contains(expected) => {}
            (result, _) => panic!("{files:?}: {result:?}"),
        }
    }
}

#[tokio::test]
async fn a_program_that_lacks_a_library_fails_its_probe() {
    let fixture = Fixture::new("postgres");
    let run = || super::super::probes::run_programs(fixture.postgres.layout.clone());
    fixture.script("postgres", "echo 'postgres (PostgreSQL) 15.4'");
    assert_eq!(run().await, Ok(()), "the probe 'start' reports the missing programs");
    fixture.script("pg_waldump", "echo 'error while loading shared libraries: libzstd.so.1' >&2; exit 127");
    let cause = run().await.unwrap_err().unwrap();
    assert!(cause.starts_with("pg_waldump failed") && cause.contains("libzstd.so.1"), "{cause}");
}
