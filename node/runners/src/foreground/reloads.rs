//! Reload requests to a runner: from the agent, which waits for the result, or by `SIGHUP`.
//!
//! A request waits until the runner is idle, so a reload never overlaps a start, a monitor or another reload.

use std::os::fd::{AsFd, BorrowedFd};

use crate::reload_socket::{self, Listener, Request};

pub(crate) struct Reloads {
    listener: Option<Listener>,
    is_signalled: bool,
    log: fn(&str),
}

/// A reload to perform.
pub(crate) struct Reload {
    request: Option<Request>,
    log: fn(&str),
}

impl Reloads {
    /// Listens on the socket that the agent named, if any. `log` writes to the task's log.
    pub fn listen(log: fn(&str)) -> Self {
        let bound = std::env::var(reload_socket::VARIABLE).ok().map(|name| Listener::bind(&name));
        let listener = bound.transpose().unwrap_or_else(|error| {
            log(&format!(
                "'musterctl service reload' cannot report results: cannot bind its socket: {error}"
            ));
            None
        });
        Self { listener, is_signalled: false, log }
    }

    /// Becomes readable when the agent sends a request.
    pub fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.listener.as_ref().map(AsFd::as_fd)
    }

    /// Records a `SIGHUP`.
    pub fn signal(&mut self) {
        self.is_signalled = true;
    }

    /// Takes the next waiting reload, without blocking.
    pub fn take(&mut self) -> Option<Reload> {
        let request = self.listener.as_ref().and_then(Listener::accept);
        let is_signalled = std::mem::take(&mut self.is_signalled);
        (is_signalled || request.is_some()).then_some(Reload { request, log: self.log })
    }
}

impl Reload {
    /// Reports the result to the task's log and to the agent.
    pub fn finish(self, result: &Result<(), String>) {
        match result {
            Ok(()) => (self.log)("reloaded"),
            Err(why) => (self.log)(&format!("the reload failed: {why}")),
        }
        if let Some(request) = self.request {
            request.reply(result);
        }
    }
}
