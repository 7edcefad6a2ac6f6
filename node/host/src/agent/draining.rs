//! Drains the connections of an instance before a planned stop.

use std::sync::Arc;

use muster_core::state::State;
use tokio::sync::watch;

use super::Options;

pub(super) struct Drainer {}

impl Drainer {
    pub fn new(_options: &Options, _state: &watch::Receiver<Arc<State>>) -> Self {
        Self {}
    }
}
