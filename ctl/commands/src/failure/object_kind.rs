//! The kinds of object that a command looks up by name.

use std::fmt;

/// The kind of a missing object, which determines the code and the remedy of the error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    Node,
    Service,
    Volume,
    Copy,
    Snapshot,
    User,
    Secret,
    Hook,
    Run,
    Task,
    Route,
    Port,
    ServiceOrNode,
}

impl ObjectKind {
    pub(super) fn code(self) -> &'static str {
        match self {
            Self::Node => "MU1003",
            Self::Service => "MU1004",
            Self::Volume => "MU1086",
            Self::User => "MU1040",
            Self::Secret => "MU1060",
            Self::Hook => "MU1082",
            Self::Copy
            | Self::Snapshot
            | Self::Run
            | Self::Task
            | Self::Route
            | Self::Port
            | Self::ServiceOrNode => "MU1005",
        }
    }

    pub(super) fn hint(self) -> &'static str {
        match self {
            Self::Node => "list the nodes with 'musterctl node list'",
            Self::Run => "list the runs with 'musterctl job history JOB'",
            Self::Route => "list the routes with 'musterctl route list'",
            Self::Port => "list the named ports with 'musterctl service endpoints --all'",
            Self::Volume | Self::Copy => "list the volumes and their copies with 'musterctl volume list'",
            Self::User => "list the users with 'musterctl user list'",
            Self::Secret => "list the secrets with 'musterctl secret list'",
            Self::Hook => "list the hooks with 'musterctl hook list'",
            Self::Service | Self::Snapshot | Self::Task | Self::ServiceOrNode => {
                "list the services with 'musterctl service list'"
            }
        }
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Node => "node",
            Self::Service => "service",
            Self::Volume => "volume",
            Self::Copy => "copy",
            Self::Snapshot => "snapshot",
            Self::User => "user",
            Self::Secret => "secret",
            Self::Hook => "hook",
            Self::Run => "run",
            Self::Task => "task",
            Self::Route => "route",
            Self::Port => "port",
            Self::ServiceOrNode => "service or node",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Failure;

    #[test]
    fn the_kind_selects_the_noun_the_code_and_the_hint() {
        let failure = Failure::NoSuch { kind: ObjectKind::Secret, name: "key".to_owned(), nearest: None };
        assert_eq!(failure.to_string(), "there is no secret key");
        assert_eq!(failure.code(), "MU1060");
        assert!(failure.hint().is_some_and(|hint| hint.contains("musterctl secret list")));
    }
}
