//! The probes that run beside the server: the connections and programs that a promotion would need, and the program that would
//! archive.

use std::time::Duration;

use muster_base::probes::INTERVAL;
use muster_core::spec::prerequisite::POSTGRES_PROGRAMS;

use super::{Layout, config, tools};
use crate::replica::probes::{Outcomes, Test, TestResult};
use crate::replica::process;

/// The interval at which the programs are run. `check` must show a new fault within a minute.
const PROGRAMS_INTERVAL: Duration = Duration::from_secs(45);
/// Succeeds if the shell can run `$0`.
const FIND_PROGRAM: &str = r#"found=$(command -v "$0") && case $found in */*) test -x "$found";; esac"#;

/// Opens the connection of a WAL receiver, with the same library, options and password file, and closes it. It runs no command.
pub(super) async fn connect(layout: Layout, host: String) -> TestResult {
    let mut command = tools::tool(&layout, "psql");
    command.args(["-Xqw", "--dbname"]).arg(config::probe_connection_string(&layout, &host));
    let output = process::run(&mut command, tools::QUICK_TIME).await;
    output.and_then(|output| output.success("psql")).map(drop).map_err(|error| {
        Some(format!("{error}; check the firewall, listen_addresses, hba and the TLS certificates"))
    })
}

/// Tests that the programs can be loaded with their libraries, until the runner exits. The running server does not show that.
pub(super) async fn test_programs(layout: Layout, outcomes: Outcomes) {
    // The server's start tests them now.
    tokio::time::sleep(PROGRAMS_INTERVAL).await;
    outcomes
        .repeat(Test::Programs, (PROGRAMS_INTERVAL, PROGRAMS_INTERVAL), move || run_programs(layout.clone()))
        .await;
}

/// The probe `start` reports a program that cannot be executed, and a timeout shows only a slow host.
pub(super) async fn run_programs(layout: Layout) -> TestResult {
    for name in POSTGRES_PROGRAMS {
        if let Ok(output) = process::run(tools::tool(&layout, name).arg("--version"), tools::QUICK_TIME).await
        {
            output
                .success(name)
                .map_err(|error| Some(format!("{error}; reinstall PostgreSQL and its libraries")))?;
        }
    }
    Ok(())
}

/// Tests that the program in `archive_command` exists, until the runner exits. A standby cannot run the command itself, because
/// that would add a file to the archive.
pub(super) async fn test_archive_program(layout: Layout, outcomes: Outcomes) {
    let command = layout.spec.archive.as_ref().map(|(command, _)| command.as_str());
    let Some(program) = command.and_then(program_of).map(str::to_owned) else { return };
    outcomes.repeat(Test::ArchiveProgram, (INTERVAL, INTERVAL), move || find(program.clone())).await;
}

/// The first word of a shell command, unless the shell would expand it or it is relative to the data directory.
fn program_of(command: &str) -> Option<&str> {
    let is_plain = |word: &&str| word.chars().all(|c| c.is_ascii_alphanumeric() || "_./+-".contains(c));
    let word = command.split_whitespace().next().filter(is_plain)?;
    (word.starts_with('/') || !word.contains('/')).then_some(word)
}

/// A child process searches, because the program may be on a file system that hangs.
async fn find(program: String) -> TestResult {
    let mut shell = process::command("/bin/sh");
    shell.args(["-c", FIND_PROGRAM, program.as_str()]);
    match process::run(&mut shell, tools::QUICK_TIME).await {
        Ok(output) if output.status.success() => Ok(()),
        Ok(_) => Err(Some(format!(
            "the program {program} in archive_command is missing or not executable; install it"
        ))),
        Err(error) => {
            Err(Some(format!("cannot search for {program}: {error}; check the host's file systems")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_plain_first_word_of_archive_command_must_exist() {
        let commands = ["wal-g wal-push %p", "A=1 cp %p /a", "./push %p", "$HOME/push", "(cp %p /a)"];
        assert_eq!(commands.map(program_of), [Some("wal-g"), None, None, None, None]);
        for (program, exists) in [("if", true), ("/bin/sh", true), ("/etc/passwd", false), ("no-such", false)]
        {
            assert_eq!(find(program.to_owned()).await.is_ok(), exists, "{program}");
        }
    }
}
