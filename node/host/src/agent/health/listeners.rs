//! Adds to a refused connection the addresses on which the task does listen.

use std::net::SocketAddr;
use std::time::Duration;

use muster_base::clock;
use muster_core::backoff::Backoff;
use muster_core::spec::TaskSpec;
use muster_core::spec::driver::container::Engine;
use tokio::time::{Instant, timeout};

use super::probe::{Cause, Failure};
use crate::connections::listening;
use crate::driver::{Driver, TaskId};

/// The time before the first search, and the pauses between further ones. Each search starts a process.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(16));
/// The next check waits for a search.
const SEARCH_TIME: Duration = Duration::from_secs(2);

/// The owner of a task's sockets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Owner {
    /// Its sockets cannot be told from those of the host.
    #[default]
    Unknown,
    Processes,
    Container(Engine),
}

impl Owner {
    pub(super) fn of(task: &TaskSpec) -> Self {
        match task.driver.as_container() {
            Some(container) if container.network.as_deref() == Some("host") => Self::Unknown,
            Some(container) => Self::Container(container.engine),
            None => Self::Processes,
        }
    }
}

/// The addresses that the latest search has found.
pub(super) struct Listeners {
    found: Vec<SocketAddr>,
    due: Instant,
    pause: Duration,
}

impl Listeners {
    pub(super) fn new(now: Instant) -> Self {
        Self { found: Vec::new(), due: now + PAUSES.first, pause: PAUSES.first }
    }

    /// Extends the description of a refused connection. It searches again if that is due.
    pub(super) async fn explain(
        &mut self,
        failure: &mut Failure,
        owner: Owner,
        id: &TaskId,
        driver: &dyn Driver,
    ) {
        if failure.cause != Cause::NoListener {
            return;
        }
        if clock::monotonic() >= self.due {
            self.found = timeout(SEARCH_TIME, search(owner, id, driver)).await.unwrap_or_default();
            self.due = clock::monotonic() + self.pause;
            self.pause = PAUSES.after(self.pause);
        }
        if !self.found.is_empty() {
            failure.why = format!("{}; {}", failure.why, describe(&self.found, owner));
        }
    }
}

async fn search(owner: Owner, id: &TaskId, driver: &dyn Driver) -> Vec<SocketAddr> {
    match owner {
        Owner::Unknown => Vec::new(),
        Owner::Processes => driver.listeners(id.clone()).await,
        Owner::Container(engine) => listening::of_container(engine, id).await,
    }
}

fn describe(addresses: &[SocketAddr], owner: Owner) -> String {
    let is_container = matches!(owner, Owner::Container(_));
    let subject = if is_container { "the container" } else { "the task" };
    let remedy = if addresses.iter().all(|address| address.ip().is_loopback()) {
        "make it listen on 0.0.0.0"
    } else if is_container {
        "compare that with the container's port in the service file"
    } else {
        "make it listen on the checked port, which is $PORT if that is automatic"
    };

    let listed: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    format!("{subject} listens only on {}; {remedy}", listed.join(", "))
}
