//! Renders the types of `muster-view` as tables and text.

use serde::Serialize;

use crate::output::{Screen, View};

mod audit;
mod backup;
pub mod calls;
mod cert;
mod change;
mod endpoint;
pub mod event;
mod fence;
mod files;
mod hook;
mod job;
mod node;
mod outcome;
pub mod plan;
mod raft;
mod recoveries;
mod replication;
mod restore;
mod rollout;
mod secret;
pub mod service;
pub mod status;
mod token;
mod ui;

/// A list of objects, printed one after the other.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct Several<V>(pub Vec<V>);

impl<V: View> View for Several<V> {
    fn table(&self, screen: &Screen) -> String {
        self.0.iter().map(|one| one.table(screen)).collect::<Vec<_>>().join("\n")
    }

    fn names(&self) -> Vec<String> {
        self.0.iter().flat_map(View::names).collect()
    }
}
