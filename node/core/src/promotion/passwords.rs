//! The passwords in a directive. The agent adds them; they are never part of the replicated state.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::Revision;

/// The current passwords of a `postgres` task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passwords {
    /// The password of the replication role.
    pub replication: Password,
    /// The password of the superuser.
    pub superuser: Option<Password>,
    /// The declared databases, with the passwords of their owners. `None`: the secret is not one line of text.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub databases: BTreeMap<String, Option<Password>>,
    /// The passwords of their alternate roles, by the names of the databases.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub alternates: BTreeMap<String, Option<Password>>,
}

/// The value of a secret. It is redacted in debug output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Password {
    /// The revision at which the secret was last set.
    pub revision: Revision,
    /// The value.
    pub value: String,
}

impl Password {
    /// The password in the value of a secret, which must be one line. A secret that was read from a file usually ends with a
    /// line break.
    #[must_use]
    pub fn parse(value: &str) -> Option<&str> {
        let line = value.trim_end_matches(['\r', '\n']);
        if line.is_empty() || line.contains(['\r', '\n']) { None } else { Some(line) }
    }
}

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "[secret of revision {}]", self.revision)
    }
}
