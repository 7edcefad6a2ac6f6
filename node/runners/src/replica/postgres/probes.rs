//! The probes that run beside the server: the connections that a promotion would need, and the program that would archive.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_base::probes::INTERVAL;
use muster_core::promotion::{Directive, MemberId};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::{Layout, config, tools};
use crate::replica::probes::{Outcomes, Test};
use crate::replica::process;

/// Each connection is tested this often. A test takes about 25 ms of CPU time, and a confirmed timeout another 18 s.
const CONNECTION_INTERVAL: Duration = Duration::from_secs(36);
/// Succeeds if the shell can run `$0`.
const FIND_PROGRAM: &str = r#"found=$(command -v "$0") && case $found in */*) test -x "$found";; esac"#;

/// The run and the address of a member. Its probe begins again when they change.
type Peer = (u64, String);

/// Tests the connections that the current directive lists, until the runner exits.
pub(super) async fn test_connections(
    layout: Layout,
    mut directives: watch::Receiver<Option<Directive>>,
    outcomes: Outcomes,
) {
    let mut tests: BTreeMap<MemberId, (Peer, AbortOnDropHandle<()>)> = BTreeMap::new();
    loop {
        let wanted = directives.borrow_and_update().as_ref().map(peers).unwrap_or_default();
        tests.retain(|member, (peer, _)| {
            let is_wanted = wanted.get(member).is_some_and(|(now, _)| *now == *peer);
            if !is_wanted {
                outcomes.forget(Test::Connection(*member));
            }
            is_wanted
        });
        for (member, (peer, offset)) in wanted {
            tests.entry(member).or_insert_with(|| {
                let (layout, host) = (layout.clone(), peer.1.clone());
                let run = move || connect(layout.clone(), host.clone());
                let test =
                    outcomes.clone().repeat(Test::Connection(member), (offset, CONNECTION_INTERVAL), run);
                (peer, AbortOnDropHandle::new(tokio::spawn(test)))
            });
        }
        if directives.changed().await.is_err() {
            return;
        }
    }
}

/// The members to connect to, each with an offset that spreads the tests over the interval. A fault that affects all
/// connections, such as an expired CA, is then noticed sooner.
fn peers(directive: &Directive) -> BTreeMap<MemberId, (Peer, Duration)> {
    let others = directive.peers.iter().filter(|(id, _)| **id != directive.member);
    let count: u32 = others.clone().map(|_| 1_u32).sum();
    let peer = |(rank, (id, host)): (u32, (&MemberId, &String))| {
        Some((*id, ((*directive.probed.get(id)?, host.clone()), CONNECTION_INTERVAL * rank / count)))
    };
    (1..).zip(others).filter_map(peer).collect()
}

/// Opens the connection of a WAL receiver, with the same library, options and password file, and closes it. It runs no command.
async fn connect(layout: Layout, host: String) -> Result<(), String> {
    let mut command = tools::tool(&layout, "psql");
    command.args(["-Xqw", "--dbname"]).arg(config::probe_connection_string(&layout, &host));
    let output = process::run(&mut command, tools::QUICK_TIME).await;
    output.and_then(|output| output.success("psql")).map(drop).map_err(|error| {
        format!("{error}; check the firewall, listen_addresses, hba and the TLS certificates")
    })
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
async fn find(program: String) -> Result<(), String> {
    let mut shell = process::command("/bin/sh");
    shell.args(["-c", FIND_PROGRAM, program.as_str()]);
    match process::run(&mut shell, tools::QUICK_TIME).await {
        Ok(output) if output.status.success() => Ok(()),
        Ok(_) => {
            Err(format!("the program {program} in archive_command is missing or not executable; install it"))
        }
        Err(error) => Err(format!("cannot search for {program}: {error}; check the host's file systems")),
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
