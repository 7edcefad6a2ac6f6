//! Results of operations that change the cluster as text.

use muster_view::outcome::{Applied, Outcome, Outcomes, Validated, ValidatedService};

use crate::output::plain::one_line;
use crate::output::table::Cell;
use crate::output::{Screen, Table, View};

impl View for Outcome {
    fn table(&self, _screen: &Screen) -> String {
        format!("{}\n", one_line(&self.message))
    }

    fn names(&self) -> Vec<String> {
        vec![self.subject.clone()]
    }
}

impl View for Outcomes {
    fn table(&self, screen: &Screen) -> String {
        self.0.iter().map(|outcome| outcome.table(screen)).collect()
    }

    fn names(&self) -> Vec<String> {
        self.0.iter().map(|outcome| outcome.subject.clone()).collect()
    }
}

impl View for Applied {
    fn table(&self, screen: &Screen) -> String {
        let mut table = Table::new().shrinks("").fixed("");
        for service in &self.services {
            table.row([service.name.as_str().into(), Cell::state(&service.result)]);
        }
        table.draw(screen)
    }

    fn names(&self) -> Vec<String> {
        self.services.iter().map(|service| service.name.clone()).collect()
    }
}

impl View for Validated {
    fn table(&self, _screen: &Screen) -> String {
        let line =
            |service: &ValidatedService| format!("{}: service {} is valid\n", service.file, service.name);
        self.services.iter().map(line).collect()
    }

    fn names(&self) -> Vec<String> {
        self.services.iter().map(|service| service.name.clone()).collect()
    }
}
