//! Checks that the binary starts. Because this test belongs to the package, `cargo test --workspace` builds the binary,
//! which the tests with real processes need.

#![allow(clippy::disallowed_methods, reason = "the tests are about the program")]

use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use muster_test_support::PATIENCE;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

#[test]
fn binary_prints_its_version() {
    let output = Command::new(env!("CARGO_BIN_EXE_muster")).arg("--version").output().unwrap();
    assert!(output.status.success());
    let printed = String::from_utf8_lossy(&output.stdout);
    let commit = Command::new("git").args(["rev-parse", "--short=7", "HEAD"]).output().ok();
    let commit = commit.filter(|git| git.status.success()).map(|git| String::from_utf8(git.stdout).unwrap());
    let suffix = commit.map(|commit| format!("+{}", commit.trim())).unwrap_or_default();
    assert_eq!(printed.trim(), format!("muster {}{suffix}", env!("CARGO_PKG_VERSION")));
}

/// Stored service specs and running guards invoke the hidden subcommands by name.
#[test]
fn released_subcommands_keep_their_names() {
    let names = "init join agent leave dev guard completion man hold-address run-resource-agent run-unit hold-container \
                 in-container container-runtime hold-mount await-device take-back-mounts stamp volume";
    for name in names.split_whitespace() {
        let output = Command::new(env!("CARGO_BIN_EXE_muster")).args(["help", name]).output().unwrap();
        assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(directory) else { return Vec::new() };
    let paths = entries.flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

#[test]
fn agent_writes_only_private_files_and_no_core_dump() {
    let directory = tempfile::tempdir().unwrap();
    let (data, run) = (directory.path().join("data"), directory.path().join("run"));
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let config = directory.path().join("agent.toml");
    let text = format!(
        "[node]\nname = \"n1\"\ndata_dir = {data:?}\nrun_dir = {run:?}\nlisten = [\"127.0.0.1:{port}\"]\n[http]\nlisten = []\n"
    );
    std::fs::write(&config, text).unwrap();
    let with_umask = |arguments: &str| {
        let mut shell = Command::new("/bin/sh");
        let script = format!(
            "umask 022; ulimit -c unlimited; exec {} {arguments} --config {}",
            env!("CARGO_BIN_EXE_muster"),
            config.display()
        );
        shell.args(["-c", &script]).current_dir(directory.path());
        shell
    };
    assert!(with_umask("init").output().unwrap().status.success());
    let mut agent = with_umask("agent --start-guard never").spawn().unwrap();
    let end = Instant::now() + PATIENCE;
    let is_up =
        || UnixStream::connect(run.join("api.sock")).is_ok() && !files_in(&data.join("history")).is_empty();
    while !is_up() && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(20));
    }
    let files = files_in(&data);
    // If the kernel writes core dumps at all, this signal produces one for a dumpable process.
    kill(Pid::from_raw(agent.id().try_into().unwrap()), Signal::SIGABRT).unwrap();
    let ended = agent.wait().unwrap();
    assert!(!ended.core_dumped(), "keys and secrets are on the disk");
    assert!(
        files.iter().any(|file| file.starts_with(data.join("history"))),
        "it got as far as that: {files:?}"
    );
    for file in files.iter().filter(|file| file.exists()) {
        let mode = std::fs::metadata(file).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}: {mode:o}", file.display());
    }
}
