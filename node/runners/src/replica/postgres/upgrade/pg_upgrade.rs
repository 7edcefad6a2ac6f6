//! Runs `pg_upgrade`, and explains its failures.

use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use tokio::io::AsyncReadExt;

use super::trial::{Trial, last_lines};
use crate::replica::backend::Error;
use crate::replica::log_line;
use crate::replica::postgres::{Layout, lock_file, tools};
use crate::replica::process;
use crate::task_clock::timeout;

/// The time limit of `pg_upgrade`, which copies all data.
pub(super) const UPGRADE_TIME: Duration = Duration::from_secs(72 * 3600);
/// The end of its output that is kept.
const MAX_OUTPUT_BYTES: usize = 16 * 1024;
/// The longest quotation of its explanation, which leaves room in a report for the files that it names.
const MAX_EXPLANATION_CHARS: usize = 450;

/// Stops the servers on these data directories when it is dropped. They outlive a `pg_upgrade` that is killed, and the task would
/// not end before its `stop_timeout`.
struct StartedServers<'a>(Vec<&'a Path>);

impl Drop for StartedServers<'_> {
    fn drop(&mut self) {
        for pid in self.0.iter().filter_map(|data| lock_file::postmaster(data)) {
            let _already_gone = kill(pid, Signal::SIGINT);
        }
    }
}

/// Runs it on the old directory and the new one. `on_step` receives the name of each step.
pub(super) async fn run(
    old: &Layout,
    new: &Trial,
    options: &[String],
    on_step: impl Fn(&str),
) -> Result<(), Error> {
    let mut command = tools::tool(&new.layout, "pg_upgrade");
    let work = &new.layout.state;
    command.current_dir(work).args(options).args(["--username", &old.user]);
    command.args([
        "--old-bindir",
        old.spec.programs.directory(),
        "--new-bindir",
        new.layout.spec.programs.directory(),
    ]);
    command.arg("--old-datadir").arg(&old.data).arg("--new-datadir").arg(&new.layout.data);
    command.arg("--socketdir").arg(&old.socket_dir).arg(format!("--new-port={}", new.layout.spec.port));
    // A server that it starts on the old data must not have the socket on which clients expect the primary.
    let is_live = options.iter().any(|option| option == "--check");
    command.arg(format!("--old-port={}", if is_live { old.spec.port } else { new.layout.spec.port }));
    // The options pass through a shell. The paths of data directories have no special characters.
    command.arg(format!(
        "--old-options=--config_file={}/postgresql.conf --synchronous_standby_names=",
        old.state.display()
    ));
    command.arg(format!("--new-options={}", new.options().join(" ")));
    let started = [Some(new.layout.data.as_path()), (!is_live).then_some(old.data.as_path())];
    let _servers = StartedServers(started.into_iter().flatten().collect());
    let mut job = process::spawn(&mut command)?;
    let read = async {
        let stdout = job.0.stdout.take().ok_or(std::io::ErrorKind::BrokenPipe)?;
        let stderr = job.0.stderr.take().ok_or(std::io::ErrorKind::BrokenPipe)?;
        let mut stream = stdout.chain(stderr);
        let mut output = Vec::new();
        while stream.read_buf(&mut output).await? > 0 {
            output.drain(..output.len().saturating_sub(MAX_OUTPUT_BYTES));
            let text = String::from_utf8_lossy(&output);
            text.lines().next_back().and_then(step_name).into_iter().for_each(&on_step);
        }
        std::io::Result::Ok((job.0.wait().await?, String::from_utf8_lossy(&output).into_owned()))
    };
    let result = timeout(UPGRADE_TIME, read).await.unwrap_or_else(|late| Err(late.into()));
    let (status, output) = result.map_err(|error| Error::Failed(format!("pg_upgrade failed: {error}")))?;
    if status.success() {
        return Ok(());
    }
    output.lines().for_each(log_line);
    Err(Error::Failed(format!("pg_upgrade failed ({status}): {}", explain(&output, work))))
}

/// The name in a line that announces a step. It is padded with spaces.
fn step_name(line: &str) -> Option<&str> {
    line.split_once("  ").map(|(name, _)| name).filter(|name| !name.is_empty())
}

/// The output after the last successful step, followed by the ends of the files that it refers to.
fn explain(output: &str, work: &Path) -> String {
    let rest = output.rsplit_once("ok\n").map_or(output, |(_, rest)| rest).replace("Failure, exiting", "");
    let is_file = |word: &&str| [".txt", ".log"].iter().any(|suffix| word.ends_with(suffix));
    let (files, words): (Vec<&str>, Vec<&str>) =
        rest.split_whitespace().map(|word| word.trim_matches('"')).partition(is_file);
    let text: String = words.join(" ").chars().take(MAX_EXPLANATION_CHARS).collect();
    let details =
        files.iter().rev().map(|file| last_lines(&work.join(file))).filter(|lines| !lines.is_empty());
    details.take(2).fold(text, |text, lines| format!("{text} [{lines}]"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_failure_is_explained_with_the_file_that_it_names() {
        let work = tempfile::tempdir().unwrap();
        std::fs::write(work.path().join("reg.txt"), "In database: shop\n  public.t.a\n").unwrap();
        let output = "Checking versions     ok\nChecking types    fatal\n\nSee the file:\n    reg.txt\n\nFailure, exiting\n";
        assert_eq!(
            explain(output, work.path()),
            "Checking types fatal See the file: [In database: shop; public.t.a]"
        );
        assert_eq!(
            output.lines().filter_map(step_name).collect::<Vec<_>>(),
            ["Checking versions", "Checking types"]
        );
    }

    proptest! {
        #[test]
        fn an_explanation_is_one_short_line(output in "[a-zé \"\n]{0,900}") {
            let text = explain(&output, Path::new("/nonexistent"));
            prop_assert!(!text.contains('\n') && text.chars().count() <= MAX_EXPLANATION_CHARS);
        }
    }
}
