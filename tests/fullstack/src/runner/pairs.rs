//! Runs pairs of operations, each in its own process.

use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

use super::Runner;
use crate::pairs::Pair;
use crate::trace::{self, TraceMode};
use crate::world::World;

impl Runner {
    /// Runs the pairs, and prints their violations. Returns whether there were none.
    pub(super) fn run_pairs(&self, pairs: &[Pair]) -> bool {
        let failed = AtomicU64::new(0);
        self.each(pairs, |pair| {
            if let Err(output) = run_in_child(*pair) {
                failed.fetch_add(1, Ordering::Relaxed);
                println!("FAILED --pair {pair}\n{output}");
            }
        });

        let failed = failed.into_inner();
        println!("{} pairs of operations, {failed} with a violation", pairs.len());
        failed == 0
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "a run needs a process of its own: see muster_fullstack::kernel"
)]
fn run_in_child(pair: Pair) -> Result<(), String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut command = Command::new(program);
    command.args(["--child-pair", &pair.to_string()]).stdin(Stdio::null());
    let output = command.output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Runs one pair in this process.
pub(super) fn run_child(pair: Pair, with_story: bool) -> ExitCode {
    let run = || {
        let root = tempfile::tempdir_in(World::scratch()).map_err(|error| error.to_string())?;
        let mode = if with_story { TraceMode::Story } else { TraceMode::Digest };
        trace::begin(mode, &root.path().display().to_string());
        pair.run(root.path())
    };
    match run() {
        Ok(violations) => {
            for violation in &violations {
                let at_ms = violation.at_ns / 1_000_000;
                println!("VIOLATION of {} at {at_ms} ms: {}", violation.promise, violation.description);
            }
            super::end(violations.is_empty())
        }
        Err(error) => {
            eprintln!("the run has no result: {error}");
            ExitCode::FAILURE
        }
    }
}
