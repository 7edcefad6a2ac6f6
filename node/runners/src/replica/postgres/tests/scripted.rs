//! Real files in the data directory, and programs that print the output of PostgreSQL 15 with chosen values.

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
        fixture.set_primary(&format!("42|{timeline}|0000000000000001|f"));
        let error = fixture.postgres.prepare_resync(&directive).await.unwrap_err();
        assert!(error.to_string().contains("not on timeline 10"), "{timeline}: {error}");
    }
    fixture.set_primary("42|0000000A|0000000000000001|f");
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
async fn the_archive_supplies_no_history_file_and_no_segment_in_which_a_timeline_ended() {
    let fixture = Fixture::new("postgres");
    let layout = &fixture.postgres.layout;
    let is_restored = async |name: &str| {
        let script = archive::gated(layout, "true").replace("%f", name);
        process::run(process::command("/bin/sh").args(["-c", &script]), tools::QUICK_TIME)
            .await
            .unwrap()
            .status
            .success()
    };
    assert!(!is_restored("000000010000000000000001").await);
    // Timeline 2 was abandoned, so its start is no end of timeline 1.
    let forks = [(2, at(1, 0x140)), (3, at(1, 0x280)), (4, at(3, 0x380))];
    archive::open_gate(layout, &forks.map(|(timeline, parent)| Fork { timeline, parent }), SEGMENT_BYTES)
        .unwrap();
    for (name, expected) in [
        ("000000010000000000000001", true),
        ("000000010000000000000002", false),
        ("000000030000000000000002", true),
        ("000000030000000000000003", false),
        ("00000002.history", false),
    ] {
        assert_eq!(is_restored(name).await, expected, "{name}");
    }
}
