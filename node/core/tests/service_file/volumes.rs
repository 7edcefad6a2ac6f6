//! Volumes and their mounts in a service file.

use std::time::Duration;

use muster_core::spec::file::{Named, ServiceFile};
use muster_core::spec::mount::Device;
use muster_core::spec::volume::{DEFAULT_REPLACE_AFTER, FileSystem, MAX_VOLUME_BYTES, MAX_VOLUMES};
use muster_core::spec::{Enforcement, ServiceSpec, WhenAlone};
use proptest::prelude::*;
use proptest::sample::select;

use super::read;

const VOLUME: &str = r#"volume = [{ name = "data", size = "20GiB" }]"#;
const MOUNT: &str = r#"{ volume = "data", path = "/srv/git" }"#;
const SNAPSHOT: &str = r#"{ snapshot = "db/data", path = "/snapshot" }"#;

fn file(service_keys: &str, mounts: &str) -> String {
    format!(
        "[[service]]\nname = \"git\"\n{service_keys}\n\
         [[service.task]]\nname = \"server\"\nexec = {{ command = [\"/bin/true\"] }}\nmounts = [{mounts}]\n"
    )
}

fn printed(specs: &[ServiceSpec]) -> String {
    toml::to_string(&specs.iter().collect::<ServiceFile>()).expect("a spec can be printed")
}

#[test]
fn a_volume_needs_only_a_name_and_a_size() {
    let specs = read(&file(VOLUME, MOUNT)).unwrap();
    let (spec, volume) = (&specs[0], &specs[0].volumes[0]);
    assert_eq!(
        (volume.size, volume.file_system, volume.when_alone),
        (20 << 30, FileSystem::Ext4, WhenAlone::GoOn)
    );
    assert_eq!(spec.tasks[0].mounts[0].device, Device::Volume(volume.name.clone()));
    assert_eq!((spec.replace_after, spec.enforcement), (DEFAULT_REPLACE_AFTER, Enforcement::Kernel));
    let text = printed(&specs);
    assert!(
        ["type", "when_alone", "replace_after", "device"].iter().all(|key| !text.contains(key)),
        "{text}"
    );
}

#[test]
fn the_replace_after_of_other_services_is_printed_for_one_with_volumes() {
    let mut specs = read(&file(VOLUME, MOUNT)).unwrap();
    specs[0].replace_after = read(&file("", "")).unwrap()[0].replace_after;
    assert!(specs[0].replace_after < Duration::from_secs(1800));
    assert_eq!(read(&printed(&specs)).unwrap(), specs);
}

#[test]
fn a_job_mounts_a_snapshot() {
    let specs = read(&file("mode = \"job\"", SNAPSHOT)).unwrap();
    assert_eq!(specs[0].snapshots().map(ToString::to_string).collect::<Vec<_>>(), ["db/data"]);
    assert_eq!(read(&printed(&specs)).unwrap(), specs);
}

#[test]
fn mistakes_are_named() {
    let volumes = |entries: &str| file(&format!("volume = [{entries}]"), MOUNT);
    let mount = |keys: &str| file(VOLUME, &format!(r#"{{ volume = "data", path = "/srv", {keys} }}"#));
    let data = r#"{ name = "data", size = "1GiB" }"#;
    for (text, expected) in [
        (volumes(r#"{ size = "1GiB" }"#), "volume.name: "),
        (volumes(r#"{ name = "data" }"#), "volume.data.size: "),
        (volumes(r#"{ name = "../data", size = "1GiB" }"#), "volume name"),
        (volumes(r#"{ name = "data", size = "31MiB" }"#), "volume.data.size: 31M is out of range"),
        (volumes(r#"{ name = "data", size = "17TiB" }"#), "is out of range"),
        (volumes(r#"{ name = "data", size = "299MiB", type = "xfs" }"#), "at least \"300MiB\" for xfs"),
        (volumes(r#"{ name = "data", size = "1GiB", type = "btrfs" }"#), "ext4"),
        (volumes(&[data; 2].join(",")), "volume.data.name: appears twice"),
        (volumes(&[data; MAX_VOLUMES + 1].join(",")), "volume: has 9 entries"),
        (
            volumes(&format!(r#"{data}, {{ name = "b", size = "1GiB", when_alone = "wait" }}"#)),
            "volume.b.when_alone: differs",
        ),
        (
            file(&format!("mode = \"everywhere\"\n{VOLUME}"), MOUNT),
            "volume: applies only to exclusive services",
        ),
        (file(VOLUME, ""), "volume.data: is not mounted by any task"),
        (file("", MOUNT), "the service has no volume 'data'"),
        (file(VOLUME, &format!(r#"{MOUNT}, {{ volume = "data", path = "/b" }}"#)), "task.server.mounts"),
        (mount(r#"device = "/dev/sdb""#), "has more than one source"),
        (mount(r#"snapshot = "db/data""#), "has more than one source"),
        (mount(r#"type = "xfs""#), "type and local do not apply"),
        (mount("local = true"), "type and local do not apply"),
        (
            file(&format!("enforcement = \"user\"\n{VOLUME}"), MOUNT)
                .replace("exec = {", "container = { image = \"a\", pid_namespace = \"engine\","),
            "pid_namespace: with \"engine\", the container can outlive the lease",
        ),
        (file("", SNAPSHOT), "snapshot: applies only to jobs"),
        (
            file("mode = \"job\"", r#"{ snapshot = "db", path = "/a" }"#),
            "'db' is not of the form SERVICE/VOLUME",
        ),
    ] {
        let error = read(&text).expect_err(&text).to_string();
        assert!(error.contains(expected), "{error}\nlacks: {expected}");
    }
}

proptest! {
    #[test]
    fn volumes_round_trip(
        volumes in prop::collection::btree_map(
            "[a-z]{1,8}",
            (300 << 20..=MAX_VOLUME_BYTES, select(FileSystem::NAMES), select(vec!["", "noatime"])),
            1..=MAX_VOLUMES,
        ),
        when_alone in select(WhenAlone::NAMES),
    ) {
        let (mut entries, mut mounts) = (Vec::new(), Vec::new());
        for (name, (size, kind, options)) in &volumes {
            entries.push(format!(r#"{{ name = "{name}", size = "{size}", type = "{kind}", when_alone = "{when_alone}" }}"#));
            mounts.push(format!(r#"{{ volume = "{name}", path = "/srv/{name}", options = "{options}" }}"#));
        }
        let specs = read(&file(&format!("volume = [{}]", entries.join(",")), &mounts.join(","))).unwrap();
        prop_assert!(specs[0].volumes.iter().map(|it| it.size).eq(volumes.values().map(|it| it.0)));
        prop_assert_eq!(read(&printed(&specs)).unwrap(), specs);
    }
}
