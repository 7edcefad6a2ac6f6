//! The limit on the size of `muster` in `deploy/packages/build`, with the compiler and the packaging tools replaced by scripts.

use std::fs;
use std::os::unix::fs::symlink;

use muster_harness::tool::{self, Finished};

use crate::packages::program;
use crate::repository;

/// Runs the build for a binary that has this size once it is stripped. Also returns whether a package was created.
fn build(record: &str, bytes: u64, binaries: &str) -> (Finished, bool) {
    let place = tempfile::tempdir().expect("a directory");
    let path = |name: &str| place.path().join(name);
    for directory in ["deploy/packages", "target/tools/bin"] {
        fs::create_dir_all(path(directory)).expect("a directory");
    }
    for name in ["deploy/packages/build", "deploy/packages/host"] {
        symlink(repository().join(name), path(name)).expect("a link");
    }
    fs::write(path("deploy/packages/size"), record).expect("a file");
    for (name, commands) in [
        ("target/tools/bin/cargo", ""),
        ("target/tools/bin/objdump", ""),
        ("target/tools/bin/strip", format!("truncate -s {bytes} \"$@\"").as_str()),
        (
            "deploy/install.sh",
            "mkdir -p \"$DESTDIR\" && cd \"$DESTDIR\" && mkdir -p usr/bin usr/lib/muster && : > usr/bin/muster",
        ),
        ("deploy/packages/build-deb", ": > \"$2/muster.deb\""),
    ] {
        program(&path(name), &format!("#!/bin/sh\n{commands}\n"));
    }
    let script = path("deploy/packages/build").display().to_string();
    let done = tool::run("env", &[&format!("BINARIES={binaries}"), &script]).expect("the script to run");
    (done, path("target/packages/muster.deb").exists())
}

#[test]
fn growth_of_more_than_a_tenth_needs_a_recorded_reason() {
    let record = "# A comment.\n5000 An earlier size.\n1000 The present size.\n\n";
    let (done, is_packed) = build(record, 1100, "");
    assert_eq!((done.status, is_packed), (0, true), "{}", done.text());
    let (done, is_packed) = build(record, 1101, "");
    assert_eq!((done.status, is_packed), (1, false));
    assert!(done.stderr.contains("echo '1101 REASON' >> deploy/packages/size"), "{}", done.stderr);
    assert!(build(&format!("{record}1101 A new driver.\n"), 1101, "").1);
}

#[test]
fn a_record_needs_a_size_and_a_reason() {
    for record in ["", "1000\n", "1000 Valid.\n2000 \n", "45.0 MiB\n"] {
        let (done, is_packed) = build(record, 1, "");
        assert_eq!((done.status, is_packed), (1, false), "{record:?}");
        assert!(done.stderr.contains("followed by the reason"), "{}", done.stderr);
    }
    let committed = fs::read_to_string(repository().join("deploy/packages/size")).expect("the record");
    assert!(build(&committed, 1, "").1);
}

#[test]
fn binaries_of_other_profiles_may_be_larger() {
    assert!(build("1000 The present size.\n", 9000, "target/debug").1);
}
