//! The `[dns]` section.

use serde::Deserialize;

use super::{Config, ConfigError};

/// `[dns]`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DnsSection {}

pub(crate) fn validate(_config: &Config) -> Result<(), ConfigError> {
    Ok(())
}
