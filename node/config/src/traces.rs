//! The `[traces]` section.

use std::path::PathBuf;

use serde::Deserialize;

use super::ConfigError;

/// `[traces]`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Traces {
    /// The OTLP/HTTP URL that receives one trace per failover. Without it, no traces are sent.
    pub endpoint: Option<String>,
    /// PEM certificates of CAs to trust in addition to the system's.
    pub ca_file: Option<PathBuf>,
    /// A file with one `Name: value` request header per line.
    pub headers_file: Option<PathBuf>,
}

impl Traces {
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let invalid =
            |key, value, problem: &str| Err(ConfigError::Value { key, value, problem: problem.to_owned() });
        if let Some(endpoint) = &self.endpoint
            && !["http://", "https://"].iter().any(|scheme| endpoint.starts_with(scheme))
        {
            let problem = "use a URL such as \"http://127.0.0.1:4318/v1/traces\"";
            return invalid("traces.endpoint", endpoint.clone(), problem);
        }
        for (key, path) in [("traces.ca_file", &self.ca_file), ("traces.headers_file", &self.headers_file)] {
            let Some(path) = path else { continue };
            if self.endpoint.is_none() {
                return invalid(key, path.display().to_string(), "also set traces.endpoint");
            }
            if !path.is_absolute() {
                return invalid(key, path.display().to_string(), "use an absolute path");
            }
        }
        Ok(())
    }
}
