//! The list of problems as a table, for `status` and `check`.

use muster_core::problem::runbook::MANUAL_ROOT;
use muster_view::health::{Check, Finding, Severity, distinct};

use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table, View};

/// Each finding, followed by its remedy and its runbook.
pub(super) fn table(findings: &[&Finding], screen: &Screen) -> String {
    if findings.is_empty() {
        return String::new();
    }
    let mut table = Table::new().fixed("SEVERITY").shrinks("OBJECT").wraps("PROBLEM");
    for finding in findings {
        let severity = match finding.severity {
            Severity::Critical => Cell::painted("critical", Paint::Bad),
            Severity::Warning => Cell::painted("warning", Paint::Warn),
            Severity::Advice => "advice".into(),
        };
        let object = finding.service.as_deref().or(finding.node.as_deref()).unwrap_or("cluster");
        table.row([severity, object.into(), finding.message.as_str().into()]);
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
        let findings = table(&distinct(&self.health), screen);
        format!("{findings}{gap}{}\n", screen.wrap(&self.plan.summary, 0).join("\n"))
    }

    fn names(&self) -> Vec<String> {
        self.plan.names()
    }
}
