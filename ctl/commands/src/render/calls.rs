//! Results of signaling or reloading tasks as text.

use muster_view::calls::Called;
use serde::Serialize;

use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table, View};

/// `service reload`, `service signal`.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct CallReport {
    /// The result for each task.
    pub called: Called,
    /// The text shown for a task whose call succeeded.
    #[serde(skip)]
    pub done: &'static str,
}

impl View for CallReport {
    fn table(&self, screen: &Screen) -> String {
        let mut table = Table::new().shrinks("INSTANCE").shrinks("NODE").shrinks("TASK").wraps("");
        for task in &self.called.tasks {
            let (text, paint) = match &task.problem {
                Some(problem) => (problem.as_str(), Paint::Bad),
                None => (self.done, Paint::Good),
            };
            table.row([
                task.instance.as_str().into(),
                task.node.as_str().into(),
                task.task.clone().unwrap_or_default().into(),
                Cell::painted(text, paint),
            ]);
        }
        table.draw(screen)
    }

    fn names(&self) -> Vec<String> {
        self.called.tasks.iter().map(|task| task.instance.clone()).collect()
    }
}
