//! The service's own start-up time without Muster, from before the process is created until its first stamp. It is part of every
//! gap, so it is printed with them.

use super::report::{Report, Timing};
use super::statistics::Samples;
use super::{Interrupt, print_progress};
use muster_dev::demo_service;
use muster_harness::wait::{self, Moment, millis};
use muster_harness::{HarnessError, binaries::Binaries, tool};

/// The name of its row.
const FIGURE: &str = "own start";

/// Runs the measurement, unless the report already has it.
///
/// # Errors
/// If the service cannot be started.
pub fn measure(runs: usize, stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
    if report.timings.iter().any(|row| row.figure == FIGURE) {
        return Ok(());
    }
    let muster = Binaries::find()?.muster;
    let mut samples = Samples::default();
    for _ in 0..runs {
        stop.check()?;
        let dir = tempfile::tempdir().map_err(HarnessError::io("a temporary directory"))?;
        let (stamps, log) = (dir.path().display().to_string(), dir.path().join("log"));
        let begin = Moment::now();
        let mut child = tool::spawn(&muster, &["stamp", &stamps], &log)?;
        let first = wait::until(super::scene::RUN_TIMEOUT, "the first stamp", || {
            let runs = demo_service::runs(dir.path(), "none").map_err(|e| e.to_string())?;
            runs.first().map(|run| Moment(run.first_ns)).ok_or_else(|| "none".to_owned())
        });
        let ended = child.kill().and_then(|()| child.wait());
        ended.map_err(HarnessError::io("ending the stamping service"))?;
        samples.add(millis(first?.since(begin)));
    }
    let row = Timing::untargeted(FIGURE, "the stamping service by itself (part of every gap)").with(&samples);
    print_progress(&format!("  {}: {:.1} ms", row.case, row.median_ms));
    report.timings.push(row);
    Ok(())
}
