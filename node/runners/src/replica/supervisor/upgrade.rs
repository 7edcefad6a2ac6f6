//! The runner's part of a major upgrade (P15).

use std::convert::Infallible;

use muster_core::promotion::instance::Step;
use muster_core::promotion::upgrade::{UpgradeReport, UpgradeResult};
use muster_core::promotion::{Directive, Report};
use tokio::sync::watch;

use super::Supervisor;
use crate::replica::backend::{Backend, Progress};
use crate::replica::log_line;

impl<B: Backend> Supervisor<B> {
    /// Continues the work that is done beside the server.
    pub(super) async fn serve_upgrade(&mut self) {
        let directive = self.instance.directive();
        if directive.upgrade.as_ref().is_some_and(|order| !order.task.stops_server()) {
            let report = self.backend.serve_upgrade(directive, &self.instance.report).await;
            self.instance.report.upgrade = report.map(Box::new);
        }
    }

    /// [`Step::Upgrade`]. Its result goes to the set, which restarts this task in any case.
    pub(super) async fn stop_for_upgrade(&mut self, directive: &Directive) {
        let request = directive.upgrade.as_ref().map_or(0, |order| order.request);
        let steps = Progress::new(None);

        let prepared = self.prepare(Step::Upgrade, directive).and_then(|()| self.dir.verify());
        let result = match prepared {
            Ok(()) => tokio::select! {
                result = self.backend.stop_for_upgrade(directive, &steps) => result,
                never = report_steps(steps.subscribe(), request, &self.reports) => match never {},
            },
            Err(error) => Err(error),
        };

        let report = result.unwrap_or_else(|error| {
            log_line(&error);
            UpgradeReport {
                result: UpgradeResult::Failed,
                text: error.to_string(),
                ..UpgradeReport::default()
            }
        });
        self.instance.report.upgrade = Some(Box::new(UpgradeReport { request, ..report }));
    }
}

/// Reports each step of the work, until it is cancelled.
async fn report_steps(
    mut steps: watch::Receiver<Option<String>>,
    request: u64,
    reports: &watch::Sender<Report>,
) -> Infallible {
    while steps.changed().await.is_ok() {
        let text = steps.borrow_and_update().clone().unwrap_or_default();
        reports.send_modify(|report| {
            report.message = Some(format!("upgrading: {text}"));
            report.upgrade = Some(Box::new(UpgradeReport { request, text, ..UpgradeReport::default() }));
        });
    }
    std::future::pending().await
}
