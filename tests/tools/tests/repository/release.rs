//! `deploy/packages/release`, in a repository whose suites and package build are replaced by scripts.

use std::fs;
use std::os::unix::fs::symlink;

use muster_harness::tool::{self, Finished};
use tempfile::TempDir;

use crate::packages::program;
use crate::repository;

const BUILD: &str = "#!/bin/sh
mkdir -p target/packages target/dist
cd target && touch packages/muster.deb packages/muster.rpm dist/muster dist/musterctl
";

/// A repository in which version 2.0.0 can be released.
struct Candidate(TempDir);

impl Candidate {
    fn new() -> Self {
        let candidate = Self(tempfile::tempdir().expect("a directory"));
        let path = |name: &str| candidate.0.path().join(name);
        for directory in [".ci", "deploy/packages", "tests", "target/bin"] {
            fs::create_dir_all(path(directory)).expect("a directory");
        }
        for script in ["deploy/packages/release", ".ci/releases", ".ci/env"] {
            symlink(repository().join(script), path(script)).expect("a link");
        }
        program(&path("deploy/packages/build"), BUILD);
        program(&path(".ci/long-forms"), "#!/bin/sh\n");
        program(&path("target/bin/dpkg"), "#!/bin/sh\necho amd64\n");
        candidate.change(
            r#"git init --quiet
            echo /target > .gitignore
            echo 'version = "2.0.0"' > Cargo.toml
            echo '## 2.0.0 (2030-01-31)' > CHANGELOG.md
            echo '1.0.0 abc1234 tested' > tests/releases.txt"#,
        );
        candidate
    }

    fn run(&self, commands: &str) -> Finished {
        let script = format!("cd \"$0\"; PATH=$PWD/target/bin:$PATH; {commands}");
        let directory = self.0.path().to_string_lossy();
        tool::run("env", &["GIT_CONFIG_GLOBAL=/dev/null", "sh", "-ec", &script, &directory]).expect("a shell")
    }

    /// Runs the commands, and commits their changes.
    fn change(&self, commands: &str) {
        let commit =
            "git add . && git -c user.name=test -c user.email=test commit --quiet --allow-empty -m test";
        self.run(&format!("{commands}; {commit}")).success().expect("a commit");
    }
}

#[test]
fn a_release_has_packages_symbols_and_checksums() {
    let commands =
        "git tag v2.0.0; deploy/packages/release amd64 >&2; cd target/release-files; sha256sum -c SHA256SUMS";
    let done = Candidate::new().run(commands).success().expect("a release");
    let mut files: Vec<_> = done.stdout.lines().collect();
    files.sort_unstable();
    assert_eq!(files, ["muster-2.0.0-amd64-symbols.tar.gz: OK", "muster.deb: OK", "muster.rpm: OK"]);
}

#[test]
fn each_unmet_precondition_prevents_the_build() {
    for (committed, later, message) in [
        (":", "touch stray", "The working tree has changes"),
        (":", "git tag v2.0.1", "HEAD has the tag v2.0.1"),
        ("echo '2.0.0 def5678' >> tests/releases.txt", ":", "already lists 2.0.0"),
        ("echo '## 2.0.0' > CHANGELOG.md", ":", "YYYY-MM-DD"),
        ("sed -i '1i ## Unreleased' CHANGELOG.md", ":", "YYYY-MM-DD"),
        ("echo 'echo vm; echo arm64' >> .ci/long-forms", ":", ".ci/long-forms vm arm64"),
    ] {
        let candidate = Candidate::new();
        candidate.change(committed);
        let done = candidate.run(&format!("{later}; deploy/packages/release amd64"));
        assert!(
            done.stderr.contains(message) && done.stderr.lines().count() == 1,
            "{message}: {}",
            done.stderr
        );
        assert!(done.success().is_err() && !candidate.0.path().join("target/packages").exists(), "{message}");
    }
}
