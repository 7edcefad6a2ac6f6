//! Renders the types of `muster-view` as tables and text.

use serde::Serialize;

use crate::output::{Screen, View};

mod audit;
mod backup;
pub mod calls;
mod cert;
pub mod change;
pub mod data_backup;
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
mod route;
mod secret;
pub mod service;
pub mod setup;
pub mod status;
mod token;
mod ui;
pub mod volume;

/// Rewrites the API's name for a caller on the local socket, which is not the role `operator`.
fn local_user(caller: &str) -> Option<String> {
    let uid = caller.strip_prefix("operator uid ")?;
    Some(if uid == "0" { "root (local)".to_owned() } else { format!("uid {uid} (local)") })
}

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
