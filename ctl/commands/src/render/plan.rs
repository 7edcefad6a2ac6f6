//! Plans as text.

use muster_view::plan::{Item, Plan};
use muster_view::state::PlanAction;
use serde::Serialize;

use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table, View};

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
    let mut table = Table::new().indented(2).shrinks("NODE").right("RANK").wide("SCORE").wraps("REASON");
    let eligible = || item.refusals.iter().filter(|refusal| refusal.reasons.is_empty());
    for refusal in &item.refusals {
        let here = Some(refusal.node.as_str()) == item.node.as_deref();
        let (rank, score, why) = if refusal.reasons.is_empty() {
            let rank = 1 + eligible().filter(|other| other.score > refusal.score).count();
            let fits = if here { "current node" } else { "eligible" };
            let reasons: Vec<&str> = refusal.factors.iter().map(|factor| factor.reason.as_str()).collect();
            // Only wide tables show the points.
            let parts = if screen.wide { refusal.scores.join(", ") } else { reasons.join(", ") };
            let why = if parts.is_empty() { fits.to_owned() } else { format!("{fits}: {parts}") };
            (rank.to_string(), refusal.score.to_string(), Cell::from(why))
        } else {
            (String::new(), String::new(), Cell::painted(refusal.reasons.join("; "), Paint::Bad))
        };
        table.row([refusal.node.as_str().into(), rank.into(), score.into(), why]);
    }
    table.draw(screen)
}

/// `all_nodes`: show the verdict of each node for every instance, not only for unplaced ones.
fn text(plan: &Plan, all_nodes: bool, screen: &Screen) -> String {
    let mut text = String::new();
    let has_services = plan.items.iter().any(|item| item.instance.is_none());
    let title = if has_services { "NAME" } else { "INSTANCE" };
    let mut table = Table::new().shrinks(title).fixed("ACTION").shrinks("NODE").wraps("REASON");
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
        if !item.diff.is_empty() {
            text.push_str(&format!("\n{}\n", Paint::Bold.on(subject(item), screen)));
            text.push_str(&super::change::painted(&item.diff, screen));
        }
    }
    if !plan.drift.is_empty() {
        let mut table = Table::new().shrinks("SERVICE").wraps("DRIFT");
        plan.drift.iter().for_each(|it| table.row([it.service.as_str().into(), it.message.as_str().into()]));
        text.push('\n');
        text.push_str(&table.draw(screen));
    }
    if !plan.summary.is_empty() {
        if !text.is_empty() {
            text.push('\n');
        }
        text.push_str(&screen.wrap(&plan.summary, 0).join("\n"));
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
