//! The result of `setup`, and its text.

use serde::Serialize;

use crate::output::{Screen, Table, View};

/// `setup`.
#[derive(Debug, Serialize)]
pub struct SetupReport {
    /// Whether the steps were only planned.
    pub dry_run: bool,
    /// The steps, in their order; empty if everything was in place.
    pub steps: Vec<String>,
    /// The timing profile; null in a dry run that cannot measure the round trips yet.
    pub profile: Option<String>,
    /// The number of voters; null in a dry run.
    pub voters: Option<u64>,
    /// The cluster's nodes; empty in a dry run.
    pub nodes: Vec<String>,
    /// The name of the context.
    pub context: String,
    /// With `--restore`: the services that have data.
    pub restores: Vec<RestoredService>,
    /// Warnings about the hosts, such as a version that differs from the package's, and the problems around an upgrade.
    pub warnings: Vec<String>,
}

/// The result of `setup --restore` for a service with data.
#[derive(Debug, Serialize)]
pub struct RestoredService {
    /// Its name.
    pub service: String,
    /// The time of the restored data; null if it was not restored.
    pub point: Option<String>,
    /// Whether it stays stopped.
    pub stopped: bool,
    /// Why its restore has failed. A service without a backup has neither this nor `point`.
    pub failure: Option<String>,
}

impl View for SetupReport {
    fn table(&self, screen: &Screen) -> String {
        let mut lines = if self.dry_run { self.steps.clone() } else { Vec::new() };
        if self.steps.is_empty() {
            lines.push("nothing to change".to_owned());
        }
        if let Some(voters) = self.voters {
            lines.extend([format!("nodes     {}", self.nodes.join(", ")), format!("voters    {voters}")]);
        }
        lines.extend(self.profile.iter().map(|profile| format!("timing    {profile}")));
        lines.push(if self.dry_run {
            "dry run: nothing was changed".to_owned()
        } else {
            format!("context   {}", self.context)
        });
        let mut table = Table::new().shrinks("SERVICE").fixed("RECOVERY POINT").fixed("STATE");
        for RestoredService { service, point, stopped, failure } in &self.restores {
            let point =
                point.as_deref().unwrap_or(if failure.is_some() { "restore failed" } else { "no backup" });
            let state = if *stopped { "stays stopped" } else { "started" };
            table.row([service.as_str(), point, state].map(Into::into));
        }
        lines.push(if table.is_empty() { String::new() } else { format!("\n{}", table.draw(screen)) });
        lines.join("\n")
    }

    fn names(&self) -> Vec<String> {
        self.nodes.clone()
    }
}
