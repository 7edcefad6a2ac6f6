//! The session health that the controller publishes and the API reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_core::detector::SessionHealth;
use muster_core::id::SessionId;

/// The health of all open sessions as the leader's detector sees it; empty on every other node.
pub type Healths = Arc<BTreeMap<SessionId, SessionHealth>>;
