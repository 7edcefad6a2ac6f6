//! The `[balancer]` section.

use serde::Deserialize;

use super::{Config, ConfigError};

/// `[balancer]`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BalancerSection {}

pub(crate) fn validate(_config: &Config) -> Result<(), ConfigError> {
    Ok(())
}
