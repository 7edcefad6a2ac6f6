//! The short forms of a service file. Reading a file expands them to ordinary settings, and records here what the file has said.
//!
//! Some values depend on the cluster. The agent that receives an `apply` fills them in
//! ([`State::complete`](crate::state::State::complete)), so a stored spec has everything that its tasks need.

pub mod defaults;
pub mod engine;
pub mod variables;

use std::collections::{BTreeMap, BTreeSet};

use self::defaults::Omitted;
use self::engine::Engine;
use self::variables::{Format, UrlTarget};
use super::ServiceSpec;
use super::file::ServiceEntry;
use crate::id::SecretName;

/// The short forms that one task uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shorthand {
    /// The database whose [settings](engine::EngineSettings) the task's command and role commands are derived from.
    pub engine: Option<Engine>,
    /// The text around the secrets of variables.
    pub formats: BTreeMap<String, Format>,
    /// The variables with the URL of a database. Each also has a secret and a format, once the spec is complete.
    pub urls: BTreeMap<String, UrlTarget>,
    /// The secrets that `apply` creates if they are missing. A complete spec has none.
    pub generated: BTreeSet<SecretName>,
    /// The settings of a database that the file omits, and that have provisional values. A complete spec has none.
    pub omitted: BTreeSet<Omitted>,
}

impl ServiceSpec {
    /// Whether this spec from a file equals a stored one, in which the URLs and the count have been derived.
    #[must_use]
    pub fn restates(&self, stored: &Self) -> bool {
        let has_urls = self.tasks.iter().any(|task| !task.shorthand.urls.is_empty());
        let is_derived = has_urls || self.omits(Omitted::Count);
        self == stored || (is_derived && ServiceEntry::from(self) == ServiceEntry::from(stored))
    }

    /// The spec as it would be printed after it has replaced `previous`, for a comparison of the two.
    #[must_use]
    pub fn as_stored_after(&self, previous: &Self) -> Self {
        let mut spec = self.clone();
        spec.inherit(previous);
        spec.tasks.iter_mut().for_each(|task| task.shorthand.generated.clear());
        spec
    }
}
