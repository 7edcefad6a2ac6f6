//! The services of the campaign's cluster.

use std::path::Path;

use crate::stamps;

/// The number of instances of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    /// Exactly one, never two.
    Exclusive,
    Replicated(usize),
    /// One on each host.
    Everywhere,
}

/// A service that writes stamps.
#[derive(Clone, Copy, Debug)]
pub struct Service {
    pub name: &'static str,
    pub copies: Copies,
}

/// All stamping services. There are enough exclusive ones for every host to run one, and some host to run several.
pub const SERVICES: [Service; 7] = [
    Service { name: "db-1", copies: Copies::Exclusive },
    Service { name: "db-2", copies: Copies::Exclusive },
    Service { name: "db-3", copies: Copies::Exclusive },
    Service { name: "db-4", copies: Copies::Exclusive },
    Service { name: "db-5", copies: Copies::Exclusive },
    Service { name: "web", copies: Copies::Replicated(2) },
    Service { name: "each", copies: Copies::Everywhere },
];

impl Service {
    /// Its service file.
    #[must_use]
    pub fn file(&self, muster: &Path, directory: &Path) -> String {
        let head = match self.copies {
            Copies::Exclusive => "mode = \"exclusive\"\nstop_timeout = \"2s\"".to_owned(),
            Copies::Replicated(count) => format!(
                "mode = \"replicated\"\ncount = {count}\nstop_timeout = \"2s\"\n\
                 [service.placement]\nspread = \"zone\""
            ),
            Copies::Everywhere => "mode = \"everywhere\"\nstop_timeout = \"2s\"".to_owned(),
        };
        stamps::service(muster, directory, self.name, &head)
    }

    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        self.copies == Copies::Exclusive
    }

    /// The number of instances in a cluster of `hosts` hosts.
    #[must_use]
    pub fn wanted(&self, hosts: usize) -> usize {
        match self.copies {
            Copies::Exclusive => 1,
            Copies::Replicated(count) => count,
            Copies::Everywhere => hosts,
        }
    }
}
