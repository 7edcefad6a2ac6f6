//! The result of waiting for a state.

use schemars::JsonSchema;
use serde::Serialize;

/// `wait`: the condition that was met.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Reached {
    /// The object, as given: `service/NAME`, `node/NAME` or `cluster`.
    pub what: String,
    /// The state that was reached.
    pub state: &'static str,
}
