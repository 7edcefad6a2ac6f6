//! Plans as text.

use muster_view::plan::{Item, Plan};
use muster_view::state::PlanAction;
use serde::Serialize;

use crate::output::table::{Cell, wrap};
use crate::output::{COLUMNS, Paint, Screen, Table, View};

fn subject(item: &Item) -> &str {
    item.instance.as_deref().or(item.service.as_deref()).unwrap_or_default()
}

fn path(item: &Item) -> String {
    match (&item.node, &item.to) {
        (Some(from), Some(to)) if from != to => format!("{from} -> {to}"),
        (Some(node), _) => node.clone(),
        (None, Some(to)) => format!("-> {to}"),
        (None, None) => String::new(),
    }
}

fn refusals_text(item: &Item, screen: &Screen) -> String {
    let mut table = Table::new().indented(2).shrinks("NODE").right("SCORE").wraps("WHY");
    for refusal in &item.refusals {
        let here = Some(refusal.node.as_str()) == item.node.as_deref();
        let (score, why) = if refusal.reasons.is_empty() {
            let first: Vec<&str> = refusal.scores.iter().filter_map(|p| decisive(p)).collect();
            let fits = match (here, first.is_empty()) {
                (true, false) => "stays",
                (true, true) => "current node",
                (false, _) => "eligible",
            };
            let others = refusal.scores.iter().map(String::as_str).filter(|p| decisive(p).is_none());
            let scores = first.iter().copied().chain(others).collect::<Vec<_>>().join(", ");
            let why = if scores.is_empty() { fits.to_owned() } else { format!("{fits}: {scores}") };
            let score = if first.is_empty() { refusal.score.to_string() } else { "first".to_owned() };
            (score, Cell::painted(why, Paint::Plain))
        } else {
            (String::new(), Cell::painted(refusal.reasons.join("; "), Paint::Bad))
        };
        table.row([refusal.node.as_str().into(), score.into(), why]);
    }
    table.draw(screen)
}

/// From here on points are no matter of degree: whatever else counts, they decide.
const DECISIVE_POINTS: i64 = 1_000_000_000;

/// Returns the reason of a score component that outweighs all others; its points are not worth showing.
fn decisive(part: &str) -> Option<&str> {
    let (points, why) = part.split_once(' ')?;
    (points.parse::<i64>().ok()? >= DECISIVE_POINTS).then_some(why)
}

/// `all_nodes`: show the verdict of each node for every instance, not only for unplaced ones.
fn text(plan: &Plan, all_nodes: bool, screen: &Screen) -> String {
    let mut text = String::new();
    let mut table = Table::new().shrinks("INSTANCE").fixed("ACTION").shrinks("NODE").wraps("REASON");
    for item in &plan.items {
        let reason = item.reason.as_deref().unwrap_or_default();
        table.row([subject(item).into(), Cell::state(&item.action), path(item).into(), reason.into()]);
    }
    if !table.is_empty() {
        text.push_str(&table.draw(screen));
    }
    for item in &plan.items {
        let explains = all_nodes || screen.wide || item.action == PlanAction::Unplaced;
        if explains && !item.refusals.is_empty() {
            text.push_str(&format!("\n{}\n", Paint::Bold.on(subject(item), screen)));
            text.push_str(&refusals_text(item, screen));
        }
        if !item.file_changes.is_empty() {
            text.push_str(&format!("\n{}\n", Paint::Bold.on(subject(item), screen)));
            text.push_str(&super::change::text(&item.file_changes, screen));
        }
    }
    if !plan.summary.is_empty() {
        if !text.is_empty() {
            text.push('\n');
        }
        text.push_str(&wrap(&plan.summary, COLUMNS).join("\n"));
        text.push('\n');
    }
    text
}

/// `service explain`.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct Explanation(pub Plan);

impl View for Explanation {
    fn table(&self, screen: &Screen) -> String {
        text(&self.0, true, screen)
    }

    fn names(&self) -> Vec<String> {
        self.0.names()
    }
}

impl View for Plan {
    fn table(&self, screen: &Screen) -> String {
        text(self, false, screen)
    }

    fn names(&self) -> Vec<String> {
        self.items.iter().map(|item| subject(item).to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_that_decide_alone_are_told_in_words() {
        assert_eq!(decisive("+10000000000 is there already"), Some("is there already"));
        assert_eq!(decisive("-100000000 other instances of the service there"), None);
        assert_eq!(decisive("+50000 prefers disk=ssd"), None);
    }
}
