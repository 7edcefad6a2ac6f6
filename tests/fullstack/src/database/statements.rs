//! The statements of release commands. The database keeps executing a statement for a while after its client has vanished.

use super::{Database, SECOND};
use crate::kernel::world_ns;

/// The time that PostgreSQL takes to notice a lost client, with Muster's settings.
const LOST_CLIENT_NS: u64 = 17 * SECOND;

/// The state of all statements.
#[derive(Default)]
pub(super) struct Statements {
    /// The host of the running statement's client.
    client: Option<usize>,
    /// The time until which a statement without a client runs.
    orphaned_until_ns: u64,
    interrupted: u32,
}

/// A running statement. Dropping it is the loss of its client.
pub struct Statement {
    database: Database,
    is_finished: bool,
}

impl Database {
    /// Begins the statement of a release command on a host.
    #[must_use]
    pub fn begin_statement(&self, host: usize) -> Statement {
        let statements = &mut self.lock().statements;
        if statements.client.replace(host).is_some() || world_ns() < statements.orphaned_until_ns {
            let description = format!("a migration begins on n{} while the previous one runs", host + 1);
            self.checker.report("13 one migration at a time", world_ns(), description);
        }
        Statement { database: self.clone(), is_finished: false }
    }

    /// The host on which a release command runs.
    #[must_use]
    pub fn migrating_host(&self) -> Option<usize> {
        self.lock().statements.client
    }

    /// The number of statements that have failed or lost their client.
    #[must_use]
    pub fn interrupted_statements(&self) -> u32 {
        self.lock().statements.interrupted
    }
}

impl Statement {
    /// The client has received the result.
    pub fn finish(mut self, has_succeeded: bool) {
        self.is_finished = true;
        self.database.lock().statements.interrupted += u32::from(!has_succeeded);
    }
}

impl Drop for Statement {
    fn drop(&mut self) {
        let statements = &mut self.database.lock().statements;
        statements.client = None;
        if !self.is_finished {
            statements.interrupted += 1;
            statements.orphaned_until_ns = world_ns() + LOST_CLIENT_NS;
        }
    }
}
