//! Controls `tests/blackbox/bench_dashboard.py`, which runs Chromium and `musterctl ui` on the cluster's switch.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use muster_harness::{Cluster, HarnessError};

use crate::bench::print_progress;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Returns the Python interpreter that has Playwright.
pub(super) fn python() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR")
        .map_or_else(|| Path::new(REPOSITORY).join("target"), PathBuf::from);
    std::env::var_os("MUSTER_PYTHON").map_or_else(|| target.join("blackbox/python/bin/python"), PathBuf::from)
}

/// The running script. It responds to each command line with one number.
pub(super) struct Browser {
    child: Child,
    responses: BufReader<ChildStdout>,
}

impl Browser {
    #[allow(clippy::disallowed_methods, reason = "the benchmark exchanges lines with the script")]
    pub fn start(python: &Path, cluster: &Cluster) -> Result<Self, HarnessError> {
        let endpoints = cluster.hosts().iter().flat_map(|host| ["--endpoint".to_owned(), host.endpoint()]);
        let mut child = Command::new("ip")
            .args(["netns", "exec", &cluster.network().switch()])
            .args([python, &Path::new(REPOSITORY).join("tests/blackbox/bench_dashboard.py")])
            .arg(&cluster.binaries().musterctl)
            .arg("--context")
            .arg(cluster.context())
            .args(endpoints)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(HarnessError::io("bench_dashboard.py"))?;
        let output = child.stdout.take().ok_or_else(|| HarnessError::broken("the script has no output"))?;
        Ok(Self { child, responses: BufReader::new(output) })
    }

    /// Sends a command, and returns its result in milliseconds. The script limits the time of each command.
    pub fn ask(&mut self, command: &str) -> Result<f64, HarnessError> {
        let failed =
            || HarnessError::broken(format!("bench_dashboard.py failed in '{command}'; see its error above"));
        let input = self.child.stdin.as_mut().ok_or_else(failed)?;
        writeln!(input, "{command}").map_err(|_| failed())?;
        let mut line = String::new();
        self.responses.read_line(&mut line).map_err(|_| failed())?;
        let result_ms: f64 = line.trim().parse().map_err(|_| failed())?;
        print_progress(&format!("  {command}: {result_ms:.0} ms"));
        Ok(result_ms)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // `wait` closes the script's input, upon which it stops its processes and exits.
        if let Err(error) = self.child.wait() {
            print_progress(&format!("  cannot wait for bench_dashboard.py: {error}"));
        }
    }
}
