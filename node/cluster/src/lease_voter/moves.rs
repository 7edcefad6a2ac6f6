//! Moves the voter between the agent and the voter process, and attaches an agent to a process that is running (LEASES.md R28).
//!
//! A move keeps the boot: the old voter stops for good, and the new one gets its promises. If the outcome of a move is unknown, the
//! link is broken. The voter then continues only in a process that turns out to run, or with a new boot.

use std::io;
use std::net::UdpSocket;

use muster_core::id::{BootId, SessionId};
use muster_core::lease::voter::VoterIdentity;
use tokio::sync::mpsc;

use super::control::{Connection, Reply, Request, Setup};
use super::voter::{Legacy, Update, Voter};
use super::{AckThread, LeaseVoter, Link, acks, queue};

impl LeaseVoter {
    /// Starts the thread that answers heartbeats for a voter in this process.
    ///
    /// # Errors
    /// If the voter runs elsewhere, a socket cannot be configured, or the thread cannot be started.
    pub fn serve(&self, sockets: Vec<UdpSocket>, fenced: mpsc::Sender<SessionId>) -> io::Result<AckThread> {
        let voter = self.local().ok_or_else(|| io::Error::other("the voter does not run in the agent"))?;
        acks::serve(voter, sockets, move |session| queue(&fenced, session))
    }

    /// Discards a voter that has never served, because the process of an earlier agent may be running.
    pub fn expect_process(&self) {
        self.set_link(&mut self.lock(), Link::Broken);
        self.standing.send_modify(|standing| standing.boot = BootId(0));
    }

    /// Attaches to a running process. Returns false if that was the voter of another cluster or node, which is now stopped.
    ///
    /// # Errors
    /// If the process does not respond.
    pub fn attach(&self, mut connection: Connection) -> io::Result<bool> {
        let Reply::Attached { status, setup } = connection.call(&Request::Attach)? else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let own = self.identity();
        if status.identity != (VoterIdentity { boot: status.identity.boot, ..own }) {
            return connection.call(&Request::Stop).map(|_| false);
        }
        let mut shared = self.lock();
        let is_inherited = status.identity.boot != own.boot;
        if is_inherited {
            shared.inherited = status.pending;
        }
        // The view comes first: the gate must not open for a membership entry that only the agent has applied.
        if shared.view.revision > status.revision {
            connection.send(&Request::Update(Update::Snapshot(Box::new(shared.view.clone()))))?;
        }
        connection.send(&Request::Update(Update::Gate(shared.gate())))?;
        connection.call(&Request::Status)?;
        self.standing.send_modify(|standing| {
            standing.boot = status.identity.boot;
            standing.is_inherited |= is_inherited;
        });
        self.set_link(&mut shared, Link::Remote { connection, setup });
        Ok(true)
    }

    /// Records that this agent has applied everything that was committed before it started. Its log alone now decides the gate.
    pub fn caught_up(&self) {
        let mut shared = self.lock();
        shared.inherited.clear();
        self.send_gate(&mut shared);
        self.standing.send_modify(|standing| standing.is_inherited = false);
    }

    /// Starts a voter with a new boot in this process. The voter process must have exited.
    pub fn restart(&self, boot: BootId) {
        let mut shared = self.lock();
        shared.inherited.clear();
        let voter = Voter::new(shared.start(VoterIdentity { boot, ..self.identity }, Legacy::default()));
        self.standing.send_modify(|standing| (standing.boot, standing.is_inherited) = (boot, false));
        self.set_link(&mut shared, Link::Local(voter));
    }

    /// Moves the voter from the agent to a new process.
    ///
    /// # Errors
    /// If the process has not begun or does not respond. [`Self::standing`] then tells where the voter is.
    pub fn move_to_process(
        &self,
        thread: AckThread,
        mut connection: Connection,
        setup: Setup,
    ) -> io::Result<()> {
        // The successor counts all ages from its start, which must follow the last ack.
        drop(thread);
        let mut shared = self.lock();
        let Link::Local(voter) = &shared.link else { return Err(io::ErrorKind::AlreadyExists.into()) };
        let start = Box::new(shared.start(self.identity(), voter.legacy()));
        match connection.call(&Request::Begin { start, setup: setup.clone() }) {
            Ok(Reply::Done) => {
                self.set_link(&mut shared, Link::Remote { connection, setup });
                Ok(())
            }
            Ok(Reply::Failed(why)) => Err(io::Error::other(why)),
            outcome => {
                self.set_link(&mut shared, Link::Broken);
                Err(outcome.err().unwrap_or_else(|| io::ErrorKind::InvalidData.into()))
            }
        }
    }

    /// Moves the voter from its process to the agent, and so stops the process. Does nothing while the agent has applied less
    /// than the process, whose knowledge of closed sessions would be lost.
    pub fn move_to_agent(&self) {
        let mut shared = self.lock();
        if self.status(&mut shared).is_none_or(|status| status.revision > shared.view.revision) {
            return;
        }
        if let Some(Reply::Stopped(legacy)) = self.call(&mut shared, &Request::Stop) {
            let voter = Voter::new(shared.start(self.identity(), legacy));
            self.set_link(&mut shared, Link::Local(voter));
        }
    }

    /// Checks that the voter process responds, and returns the setup with which it began.
    #[must_use]
    pub fn process_setup(&self) -> Option<Setup> {
        let mut shared = self.lock();
        self.status(&mut shared)?;
        if let Link::Remote { setup, .. } = &shared.link { Some(setup.clone()) } else { None }
    }
}
