//! A process that writes stamps.

use std::time::Duration;

use muster_harness::{Cluster, stamping};

use super::{DriverUnderTest, ObservedRun};
use crate::stage::TestResult;

/// A running task writes a stamp within this time.
const SOON: Duration = Duration::from_millis(100);

pub struct Process;

impl DriverUnderTest for Process {
    fn driver(&self) -> &'static str {
        "exec"
    }

    fn keys(&self, cluster: &Cluster) -> String {
        stamping::exec(cluster)
    }

    fn program(&self) -> &'static str {
        "stamp"
    }

    fn greeting(&self) -> &'static str {
        "begins"
    }

    fn look(&self, cluster: &Cluster, service: &str) -> Result<ObservedRun, String> {
        let run = cluster.stamps().running(service, SOON).map_err(|error| error.to_string())?;
        Ok(ObservedRun { node: run.node, run: run.path.display().to_string() })
    }

    fn check_no_overlap(&self, cluster: &Cluster, service: &str) -> TestResult {
        cluster.stamps().check_no_overlap(service)
    }
}
