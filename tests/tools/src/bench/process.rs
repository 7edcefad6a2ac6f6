//! Measures the downtime from the death of a task's process until its restart on the same host.

use std::time::Duration;

use nix::sys::signal::Signal;

use super::report::{Report, Timing};
use super::scene::SERVICE;
use super::{Interrupt, Scene, memory};
use muster_harness::{HarnessError, processes, wait};

/// The target for the median, in milliseconds.
const MEDIAN_MS: f64 = 20.0;
/// The target for the maximum, in milliseconds.
const MAX_MS: f64 = 50.0;
/// The first restart within this window has no backoff.
const RESTART: &str = "[service.restart]\nwindow = \"1s\"";
/// This long after a restart, the next one counts as the first again.
const WINDOW: Duration = Duration::from_millis(1100);

/// Runs the benchmark.
///
/// # Errors
/// If a run fails.
pub fn measure(runs: usize, stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
    let mut scene = Scene::start(RESTART)?;
    let row = Timing::new("planned", "process killed, restarted on its host", MEDIAN_MS, MAX_MS);
    report.timings.push(scene.repeat(runs, stop, row, once)?);
    Ok(())
}

fn once(scene: &mut Scene) -> Result<f64, HarnessError> {
    wait::pass(WINDOW);
    let old = scene.running()?;
    let namespace = scene.cluster.host(&old.node)?.namespace().to_owned();
    let task = processes::inside(&namespace)?.into_iter().find(|pid| {
        memory::arguments(*pid).get(1).is_some_and(|word| word == "stamp")
            && processes::environment(*pid, "MUSTER_SERVICE").is_some_and(|s| s == SERVICE)
    });
    let task = task.ok_or_else(|| HarnessError::broken(format!("{} runs no stamping process", old.node)))?;
    processes::signal(task, Signal::SIGKILL);
    let (new, gap_ms) = scene.next(&old)?;
    if new.node != old.node {
        return Err(HarnessError::broken(format!("restarted on {} instead of {}", new.node, old.node)));
    }
    Ok(gap_ms)
}
