//! Dashboard links as text.

use muster_view::ui::DashboardLink;

use crate::output::{Screen, View};

impl View for DashboardLink {
    fn table(&self, _screen: &Screen) -> String {
        format!("{}\n", self.url)
    }

    fn names(&self) -> Vec<String> {
        vec![self.url.clone()]
    }
}
