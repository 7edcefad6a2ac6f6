//! Adds the findings of the runners to the problems of the host.

use std::collections::BTreeMap;

use muster_base::problems::Problems;
use muster_core::id::ServiceName;
use muster_core::problem::Problem;
use muster_runners::replica::probes::Finding;
use tokio::sync::watch;

use super::Runner;

/// The findings of all runners of this host, by the process ID of each. Clones share them.
#[derive(Clone)]
pub(super) struct Findings {
    all: watch::Sender<BTreeMap<i32, Vec<Problem>>>,
    problems: Problems,
}

impl Findings {
    pub fn new(problems: &Problems) -> Self {
        Self { all: watch::Sender::default(), problems: problems.clone() }
    }

    pub fn recorder(&self, runner: &Runner) -> FindingRecorder {
        FindingRecorder { findings: self.clone(), pid: runner.pid, service: runner.id.slot.service.clone() }
    }
}

/// Records the findings of one runner, and withdraws them when it is dropped.
pub(super) struct FindingRecorder {
    findings: Findings,
    pid: i32,
    service: ServiceName,
}

impl FindingRecorder {
    pub fn replace(&self, findings: Vec<Finding>) {
        let service = &self.service;
        let problem = |Finding { kind, message }| {
            Problem::new(&kind, format!("service {service}: {message}")).of(service)
        };

        self.store(findings.into_iter().map(problem).collect());
    }

    fn store(&self, own: Vec<Problem>) {
        self.findings.all.send_modify(|all| {
            all.insert(self.pid, own);
            all.retain(|_, problems| !problems.is_empty());
            self.findings.problems.set("databases", all.values().flatten().cloned().collect());
        });
    }
}

impl Drop for FindingRecorder {
    fn drop(&mut self) {
        self.store(Vec::new());
    }
}
