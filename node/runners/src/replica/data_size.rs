//! Measures the size of the data directory, for the dashboard and the metrics.

use std::path::PathBuf;
use std::time::Duration;

use muster_core::promotion::{Activity, Report};
use tokio::sync::watch;
use tokio::time::sleep;

use super::process;
use crate::task_clock;

/// The pause before the first measurement, which keeps it out of a failover.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
/// The shortest pause between two measurements.
const INTERVAL: Duration = Duration::from_secs(60);
/// The pause is at least this multiple of the last measurement's duration, which grows with the number of files.
const COST_FACTOR: u32 = 1000;
/// The longest pause.
const MAX_INTERVAL: Duration = Duration::from_secs(900);
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// Publishes the allocated bytes while the server runs. A child process reads them, because the disk may hang.
pub(super) async fn watch(
    data: PathBuf,
    mut reports: watch::Receiver<Report>,
    size: watch::Sender<Option<u64>>,
) {
    let is_steady = |report: &Report| matches!(report.activity, Activity::Streaming | Activity::Primary);
    let mut pause = FIRST_PAUSE;
    while reports.wait_for(is_steady).await.is_ok() {
        sleep(pause).await;
        if !is_steady(&reports.borrow()) {
            pause = FIRST_PAUSE;
            continue;
        }

        let began = task_clock::now();
        let mut command = process::command("du");
        command.args(["-s", "-k", "-H", "--"]).arg(&data);
        // It fails if a file vanishes meanwhile, but still prints the total.
        let output = process::run(&mut command, TIME_LIMIT).await;
        if let Some(bytes) = output.ok().and_then(|output| parse(&output.stdout)) {
            size.send_replace(Some(bytes));
        }
        pause = (task_clock::now() - began).saturating_mul(COST_FACTOR).clamp(INTERVAL, MAX_INTERVAL);
    }
}

fn parse(output: &str) -> Option<u64> {
    let kib: u64 = output.split_whitespace().next()?.parse().ok()?;
    kib.checked_mul(1024)
}
