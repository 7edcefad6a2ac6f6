//! The output and the waiting of `volume`.

use muster_proto::v1 as pb;

use crate::fake::Fake;

fn copy(node: &str, role: &str, state: &str) -> pb::VolumeCopyStatus {
    let (node, role, state) = (node.into(), role.into(), state.into());
    pb::VolumeCopyStatus { node, role, state, connected: true, ..Default::default() }
}

/// A cluster in which `orders-db` has a volume on n1 and n2.
fn cluster() -> Fake {
    let fake = Fake::start();
    let volume = pb::VolumeStatus {
        name: "data".into(),
        file_system: "ext4".into(),
        size_bytes: 20 << 30,
        wanted_bytes: 20 << 30,
        formatted: true,
        usage: Some(pb::VolumeUsageStatus { used_bytes: 3 << 29, free_bytes: 37 << 29 }),
        ..Default::default()
    };
    fake.scene().status.volume_sets.push(pb::VolumeSetStatus {
        service: "orders-db".into(),
        state: "redundant".into(),
        in_use: true,
        volumes: vec![volume],
        copies: vec![copy("n1", "primary", "current"), copy("n2", "secondary", "current")],
        port: 7500,
        ..Default::default()
    });
    fake
}

/// Changes the volumes before each status request. The first request has the number 1.
fn script(fake: &Fake, mut edit: impl FnMut(u32, &mut pb::VolumeSetStatus) + Send + 'static) {
    let mut look = 0;
    fake.scene().step = Some(Box::new(move |status| {
        look += 1;
        edit(look, &mut status.volume_sets[0]);
    }));
}

fn copy_to_n3(set: &mut pb::VolumeSetStatus) {
    let progress = Some(pb::VolumeProgressStatus { percent: 42, seconds_left: 200 });
    set.copies[1] = pb::VolumeCopyStatus { progress, ..copy("n3", "secondary", "copying") };
    set.state = "degraded".into();
}

fn words(text: &str) -> Vec<String> {
    text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn list_and_show_include_usage_and_copy_progress() {
    let fake = cluster();
    copy_to_n3(&mut fake.scene().status.volume_sets[0]);
    assert_eq!(
        words(&fake.ctl(&["volume", "list"]).expect(0).stdout),
        [
            "VOLUME SIZE USED STATE COPIES",
            "orders-db/data 20 GiB 1.5 GiB (8%) degraded n1 primary, n3 copying (42%, 3 min left)"
        ]
    );
    let shown = words(&fake.ctl(&["volume", "show", "orders-db"]).expect(0).stdout);
    assert_eq!(shown.last().unwrap(), "n3 secondary copying yes 42%, 3 min left");
    let json = fake.ctl(&["volume", "show", "orders-db/data", "-o", "json"]).expect(0).json();
    assert_eq!(
        (&json["volumes"][0]["type"], &json["copies"][1]["state"]),
        (&"ext4".into(), &"copying".into())
    );
    let error = fake.ctl(&["volume", "show", "orders-db/date", "-o", "json"]).expect(105).error();
    assert_eq!(error["message"], "there is no volume orders-db/date; did you mean orders-db/data?");
}

#[test]
fn only_probes_make_a_volume_redundant() {
    let fake = cluster();
    for (redundancy, text, field) in [("", "unknown", "unknown"), ("confirmed", "redundant", "confirmed")] {
        fake.scene().status.volume_sets[0].redundancy = redundancy.into();
        let listed = words(&fake.ctl(&["volume", "list"]).expect(0).stdout);
        assert_eq!(listed[1], format!("orders-db/data 20 GiB 1.5 GiB (8%) {text} n1 primary, n2 secondary"));
        let json = fake.ctl(&["volume", "show", "orders-db", "-o", "json"]).expect(0).json();
        assert_eq!((&json["state"], &json["redundancy"]), (&"redundant".into(), &field.into()));
    }
}

#[test]
fn a_move_waits_until_the_new_copy_is_current() {
    let (fake, arguments) = (cluster(), ["volume", "move", "orders-db", "--from", "n2"]);
    let cancelled = fake.ctl(&arguments).expect(1);
    assert!(cancelled.stderr.contains("from n2 was cancelled"), "{}", cancelled.stderr);
    script(&fake, |look, set| match look {
        1 => set.moving = Some(pb::VolumeMoveStatus { from: "n2".into(), to: "n3".into() }),
        2 => {
            set.moving = None;
            copy_to_n3(set);
        }
        _ => (set.copies[1], set.state) = (copy("n3", "secondary", "current"), "redundant".into()),
    });
    let moved = fake.ctl(&arguments).expect(0).stdout;
    assert!(moved.starts_with("the volumes of orders-db have current copies on n1 and n3 ("), "{moved}");
    script(&fake, |_, set| copy_to_n3(set));
    let late = fake.ctl(&[&arguments[..], &["--timeout", "1s"]].concat()).expect(124).stderr;
    assert!(late.contains("to be copied (n3: 42%, 3 min left)"), "{late}");
}

#[test]
fn verify_fails_if_the_copies_differ() {
    for (differing_bytes, code, text) in [(0, 0, "are identical"), (8192, 1, "differ in 8 KiB")] {
        let fake = cluster();
        script(&fake, move |look, set| {
            set.verifying = look == 1;
            let differing_bytes = if set.verifying { 4096 } else { differing_bytes };
            set.verified = Some(pb::VolumeVerificationStatus { time_ms: 1, differing_bytes });
        });
        let ended = fake.ctl(&["volume", "verify", "orders-db"]).expect(code);
        let output = ended.stdout + &ended.stderr;
        assert!(output.contains(text) && output.contains("volume move") == (code == 1), "{output}");
    }
}

#[test]
fn a_snapshot_is_awaited_with_its_result() {
    for (state, code, text) in [("ready", 0, "is /pool/snap on n1"), ("failed", 1, "failed on n1: no space")]
    {
        let fake = cluster();
        script(&fake, move |look, set| {
            set.volumes[0].snapshot = Some(pb::VolumeSnapshotStatus {
                request: u64::MAX,
                node: "n1".into(),
                time_ms: 1,
                state: if look == 1 { "pending" } else { state }.into(),
                path: "/pool/snap".into(),
                error: "no space".into(),
                restoring: false,
            });
        });
        let ended = fake.ctl(&["volume", "snapshot", "orders-db/data"]).expect(code);
        let output = ended.stdout + &ended.stderr;
        assert!(output.contains(text), "{output}");
    }
}

#[test]
fn no_data_is_given_up_without_confirmation() {
    let fake = cluster();
    fake.scene().status.volume_sets[0].copies[1].stale_since_ms = Some(1_767_225_600_000);
    let promote = ["volume", "promote", "orders-db", "--node", "n2", "--accept-loss", "--yes"];
    for (count, code) in [(5, 64), (6, 107)] {
        let refused = fake.ctl(&promote[..count]).expect(code).stderr;
        assert!(refused.contains("has been stale since 2026-01-01T00:00:00"), "{refused}");
    }
    let refused = fake.ctl(&["volume", "remove", "orders-db"]).expect(107).stderr;
    assert!(refused.contains("all data in orders-db/data will be deleted"), "{refused}");
    let retired = pb::VolumeRetiredStatus { node: "n3".into(), pool: "vg0".into(), number: 57 };
    fake.scene().status.volume_sets[0].retired.push(retired);
    let snapshot =
        pb::VolumeSnapshotStatus { node: "n1".into(), time_ms: 1_767_225_600_000, ..Default::default() };
    fake.scene().status.volume_sets[0].volumes[0].snapshot = Some(snapshot);
    let refused = fake.ctl(&["volume", "remove", "orders-db"]).expect(107).stderr;
    assert!(refused.contains("including the old copy on n3"), "{refused}");
    assert!(refused.contains("so will the snapshot of data on n1 from 2026-01-01T00:00:00"), "{refused}");
    let shown = fake.ctl(&["volume", "show", "orders-db"]).expect(0).stdout;
    assert!(shown.contains("on n3, muster_*_57_*_data.* in vg0"), "{shown}");
    assert!(fake.scene().writes.is_empty());
    fake.ctl(&promote).expect(0);
    fake.ctl(&["volume", "remove", "orders-db", "--yes"]).expect(0);
    assert_eq!(fake.scene().writes.len(), 2);
}

#[test]
fn a_wait_for_a_service_shows_the_creation_of_its_volumes() {
    let fake = cluster();
    script(&fake, |_, set| {
        (set.state, set.copies[1]) = ("creating".into(), copy("n2", "unknown", "creating"))
    });
    let late =
        fake.ctl(&["wait", "service/orders-db", "--for", "running", "--timeout", "1s"]).expect(124).stderr;
    assert!(late.contains("the volumes of orders-db to be created (n2: creating)"), "{late}");
}

#[test]
fn a_restore_names_the_loss_and_is_awaited() {
    let (fake, restore) = (cluster(), ["volume", "restore", "orders-db/data", "--yes"]);
    assert!(fake.ctl(&restore).expect(105).stderr.contains("snapshot of volume orders-db/data"));
    let snapshot = pb::VolumeSnapshotStatus {
        node: "n2".into(),
        time_ms: 1_767_225_600_000,
        restoring: true,
        ..Default::default()
    };
    fake.scene().status.volume_sets[0].volumes[0].snapshot = Some(snapshot);
    let refused = fake.ctl(&restore[..3]).expect(107).stderr;
    assert!(
        refused.contains("since 2026-01-01T00:00:00") && refused.contains("will restart on n2"),
        "{refused}"
    );
    assert!(fake.scene().writes.is_empty());
    let late = fake.ctl(&[&restore[..], &["--timeout", "1s"]].concat()).expect(124).stderr;
    assert!(late.contains("to be filled from the snapshot on n2"), "{late}");
    script(&fake, |look, set| set.volumes[0].snapshot.as_mut().unwrap().restoring = look < 2);
    assert!(fake.ctl(&restore).expect(0).stdout.contains("is restored from its snapshot"));
}

#[test]
fn the_removal_of_a_node_names_the_only_current_copy_before_it_asks() {
    let fake = cluster();
    fake.scene().status.volume_sets[0].copies[1].stale_since_ms = Some(1);
    let refused = fake.ctl(&["node", "remove", "n1", "--host-is-off"]).expect(107).stderr;
    assert!(refused.contains("n1 has the only current copy of the volumes of orders-db"), "{refused}");
    assert!(fake.scene().writes.is_empty());
}

#[test]
fn the_promotion_of_a_restored_copy_names_the_image_and_the_other_copy() {
    let fake = cluster();
    fake.scene().status.volume_sets[0].copies[0].stale_since_ms = Some(1_767_225_600_000);
    fake.scene().status.volume_sets[0].copies[1].rolled_back = true;
    let refused =
        fake.ctl(&["volume", "promote", "orders-db", "--node", "n2", "--accept-loss"]).expect(107).stderr;
    assert!(
        refused.contains("every write since that image") && refused.contains("until 2026-01-01T00:00:00"),
        "{refused}"
    );
}
