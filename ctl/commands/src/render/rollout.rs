//! Rollout progress as text.

use muster_view::rollout::{self, Progress};
use muster_view::state::RolloutState;

use super::service::instances_table;
use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table, View};

fn next_step(progress: &Progress, screen: &Screen) -> Option<String> {
    let name = &progress.name;
    let resume = format!("musterctl service rollout resume {name}");
    let revert = format!("musterctl service rollout revert {name}");
    match progress.rollout.state {
        RolloutState::Paused => Some(screen.wrap(&rollout::remedy(name), 0).join("\n")),
        RolloutState::Canary => Some(format!("to update the rest: {resume}\nto revert:          {revert}")),
        RolloutState::Done | RolloutState::Running | RolloutState::Reverted | RolloutState::Unknown(_) => {
            None
        }
    }
}

impl View for Progress {
    fn table(&self, screen: &Screen) -> String {
        let mut head = Table::new().fixed("").wraps("");
        head.row(["service".into(), Cell::painted(self.name.as_str(), Paint::Bold)]);
        let paint = if self.needs_attention() { Paint::Bad } else { Paint::Plain };
        head.row(["rollout".into(), Cell::painted(self.rollout.state.as_str(), paint)]);
        let counts = format!("{} new, {} to be replaced", self.rollout.updated, self.rollout.outdated);
        head.row(["instances".into(), counts.into()]);
        if let Some(why) = &self.rollout.message {
            head.row(["reason".into(), why.as_str().into()]);
        }
        let mut text = format!("{}\n{}", head.draw(screen), instances_table(&self.instances, screen));
        if let Some(steps) = next_step(self, screen) {
            text.push_str(&format!("\n{steps}\n"));
        }
        text
    }

    fn names(&self) -> Vec<String> {
        vec![self.name.clone()]
    }
}
