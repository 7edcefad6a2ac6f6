//! The list of problems as a table, for `status` and `check`.

use muster_core::problem::runbook::MANUAL_ROOT;
use muster_view::health::{Check, Group, Severity, grouped};

use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table, View};

/// Each cause, followed by its consequences, its remedy and its runbook. At most `max_consequences` are listed for each.
pub(super) fn table(groups: &[Group<'_>], max_consequences: usize, screen: &Screen) -> String {
    if groups.is_empty() {
        return String::new();
    }
    let mut table = Table::new().fixed("SEVERITY").shrinks("OBJECT").wraps("PROBLEM");
    for Group { finding, consequences } in groups {
        let severity = match finding.severity {
            Severity::Critical => Cell::painted("critical", Paint::Bad),
            Severity::Warning => Cell::painted("warning", Paint::Warn),
            Severity::Advice => "advice".into(),
        };
        let object = finding.service.as_deref().or(finding.node.as_deref()).unwrap_or("cluster");
        table.row([severity, object.into(), finding.text().into()]);

        for consequence in consequences.iter().take(max_consequences) {
            let text = format!("- {}", consequence.message);
            table.row(["".into(), "".into(), Cell::painted(text, Paint::Dim)]);
        }
        if consequences.len() > max_consequences {
            let text =
                format!("- {} more; 'musterctl check' lists all", consequences.len() - max_consequences);
            table.row(["".into(), "".into(), Cell::painted(text, Paint::Dim)]);
        }

        let runbook = finding.runbook.as_ref().map(|path| format!("{MANUAL_ROOT}/{path}"));
        for (label, text) in [("remedy", &finding.remedy), ("runbook", &runbook)] {
            if let Some(text) = text {
                table.row(["".into(), "".into(), format!("{label}: {text}").into()]);
            }
        }
    }
    table.draw(screen)
}

impl View for Check {
    fn table(&self, screen: &Screen) -> String {
        let gap = if self.health.is_empty() { "" } else { "\n" };
        let findings = table(&grouped(&self.health), usize::MAX, screen);
        format!("{findings}{gap}{}\n", screen.wrap(&self.plan.summary, 0).join("\n"))
    }

    fn names(&self) -> Vec<String> {
        self.plan.names()
    }
}
