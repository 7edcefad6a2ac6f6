//! Links to the dashboard.

use schemars::JsonSchema;
use serde::Serialize;

/// `ui`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DashboardLink {
    /// The link. Its code can be used once.
    pub url: String,
    /// Expiration time of the code.
    pub expires: String,
    /// The user that the link logs in.
    pub user: String,
    /// The role of the login: `viewer`, `operator` or `admin`.
    pub role: &'static str,
}
