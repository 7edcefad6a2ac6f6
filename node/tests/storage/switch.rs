//! Tests of replacing the membership in a data directory.

#![allow(clippy::unwrap_used, reason = "a test that fails should panic where it fails")]

use std::fs;
use std::path::Path;

use muster_storage::directory::{DataDirectory, Identity};

/// The renames of a switch, in order. A crash can occur after any of them.
const STEPS: [(&str, &str); 9] = [
    ("switch.staged", "switch.retiring"),
    ("identity.json", "switch.retiring/old/identity.retired.json"),
    ("raft", "switch.retiring/old/raft"),
    ("seed.json", "switch.retiring/old/seed.json"),
    ("switch.retiring", "switch.installing"),
    ("switch.installing/old", "retired/1"),
    ("switch.installing/seed.json", "seed.json"),
    ("switch.installing/raft", "raft"),
    ("switch.installing/identity.json", "identity.json"),
];

fn write_membership(path: &Path, incarnation: u64) {
    let identity = Identity {
        cluster_id: "7".into(),
        cluster_name: "home".into(),
        node_id: 1,
        node_name: "n1".into(),
        incarnation,
        machine_id: String::new(),
    };
    identity.write(path).unwrap();
    fs::create_dir(path.join("raft")).unwrap();
    for file in ["raft/log", "seed.json"] {
        fs::write(path.join(file), incarnation.to_string()).unwrap();
    }
}

fn staged(path: &Path) -> DataDirectory {
    let directory = DataDirectory::open(path).unwrap();
    write_membership(path, 1);
    write_membership(&directory.stage().unwrap(), 2);
    directory
}

fn versions(path: &Path) -> [String; 2] {
    ["raft/log", "seed.json"].map(|file| fs::read_to_string(path.join(file)).unwrap())
}

#[test]
fn a_crash_after_any_step_leaves_exactly_one_membership() {
    for done in 0..=STEPS.len() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path();
        drop(staged(path));
        for (from, to) in &STEPS[..done] {
            fs::create_dir_all(path.join(to).parent().unwrap()).unwrap();
            fs::rename(path.join(from), path.join(to)).unwrap();
        }
        let directory = DataDirectory::open(path).unwrap();
        let expected = if done == 0 { 1 } else { 2 };
        assert_eq!(directory.identity().unwrap().incarnation, expected, "after {done} steps");
        assert_eq!(versions(path), [expected; 2].map(|version| version.to_string()), "after {done} steps");
        if done > 0 {
            assert_eq!(versions(&path.join("retired/1")), ["1", "1"], "after {done} steps");
        }
    }
}

#[test]
fn retired_memberships_are_kept_and_cannot_be_started() {
    let root = tempfile::tempdir().unwrap();
    let mut directory = staged(root.path());
    fs::write(root.path().join("guard.lock"), "").unwrap();
    let first = directory.switch_to_staged().unwrap().unwrap();
    assert_eq!(directory.identity().unwrap().incarnation, 2);
    directory.stage().unwrap();
    let second = directory.switch_to_staged().unwrap().unwrap();
    assert!(directory.identity().is_none() && !root.path().join("raft").exists());
    assert_eq!([versions(&first), versions(&second)], [["1", "1"], ["2", "2"]]);
    assert!(DataDirectory::open(&first).is_err());
    assert!(root.path().join("guard.lock").exists(), "the guard's files stay in place");
}
