//! The result of `setup`, and its text.

use serde::Serialize;

use crate::output::{Screen, View};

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
}

impl View for SetupReport {
    fn table(&self, _screen: &Screen) -> String {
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
        lines.join("\n") + "\n"
    }

    fn names(&self) -> Vec<String> {
        self.nodes.clone()
    }
}
