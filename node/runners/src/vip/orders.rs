//! The guard's orders to withdraw and to restore the address (LEASES.md R29).

use std::cell::Cell;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use muster_guard::withdrawal::{self, Order};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{getsockopt, sockopt};

use super::{HoldError, failed};

/// The length of one wait for the next order while the address is withdrawn.
pub(super) const IDLE_WAIT: Duration = Duration::from_secs(60);

/// The socket to the guard.
#[derive(Debug)]
pub(super) struct Orders {
    socket: Option<OwnedFd>,
    has_ended: Cell<bool>,
    /// An order that was read, and has not been taken.
    next: Cell<Option<Order>>,
}

impl Orders {
    /// There are no orders unless the standard input is a socket.
    pub fn from_standard_input() -> Result<Self, HoldError> {
        let input = std::io::stdin();
        let is_socket = getsockopt(&input, sockopt::SockType).is_ok();
        let socket = is_socket.then(|| input.as_fd().try_clone_to_owned()).transpose();
        socket.map(Self::new).map_err(failed("use the socket to the guard"))
    }

    pub fn new(socket: Option<OwnedFd>) -> Self {
        Self { socket, has_ended: Cell::new(false), next: Cell::new(None) }
    }

    /// The socket, while further orders can come.
    pub fn socket(&self) -> Option<BorrowedFd<'_>> {
        if self.has_ended.get() {
            return None;
        }
        self.socket.as_ref().map(AsFd::as_fd)
    }

    /// Whether [`Self::take`] would return an order.
    pub fn is_pending(&self) -> bool {
        if self.next.get().is_none()
            && let Some(socket) = self.socket()
        {
            match withdrawal::receive(socket) {
                Ok(Some(order)) => self.next.set(Some(order)),
                Err(Errno::EAGAIN | Errno::EINTR | Errno::EPROTO) => {}
                Ok(None) | Err(_) => self.has_ended.set(true),
            }
        }
        self.next.get().is_some()
    }

    /// Returns the next order without waiting.
    pub fn take(&self) -> Option<Order> {
        if self.is_pending() { self.next.take() } else { None }
    }

    /// Waits for an order, at most for `limit`.
    pub fn wait(&self, limit: Duration) -> Result<(), HoldError> {
        if self.is_pending() {
            return Ok(());
        }
        let mut wanted = self.socket().map(|socket| PollFd::new(socket, PollFlags::POLLIN));
        match poll(wanted.as_mut_slice(), PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX)) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(errno) => Err(failed("wait for the guard")(errno)),
        }
    }

    /// Confirms a withdrawal, and returns at the order to restore. The host must not have the address. `wait` must return when
    /// an order arrives.
    pub fn stay_withdrawn(
        &self,
        number: u64,
        wait: impl Fn() -> Result<(), HoldError>,
    ) -> Result<(), HoldError> {
        let mut order = Some(Order::Withdraw(number));
        loop {
            match order {
                Some(Order::Withdraw(number)) => {
                    // Without the confirmation, this process is killed.
                    let _unsent = self.socket().map(|socket| withdrawal::confirm(socket, number));
                }
                Some(Order::Restore) => return Ok(()),
                None => wait()?,
            }
            order = self.take();
        }
    }

    /// Runs a check that precedes the first use of the address. An order may cut it short, so it is repeated after each one.
    pub fn check_before_start(
        &self,
        check: impl Fn() -> Result<(), HoldError>,
        wait: impl Fn() -> Result<(), HoldError>,
    ) -> Result<(), HoldError> {
        loop {
            let outcome = check();
            match self.take() {
                Some(Order::Withdraw(number)) => self.stay_withdrawn(number, &wait)?,
                Some(Order::Restore) => {}
                None => return outcome,
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};

    use super::*;

    /// The guard's end, and the holder's.
    pub fn connected() -> (OwnedFd, Orders) {
        let (guard, holder) =
            socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC).unwrap();
        (guard, Orders::new(Some(holder)))
    }

    #[test]
    fn a_start_is_suspended_and_then_repeats_its_check() {
        let ((guard, orders), checks) = (connected(), Cell::new(0));
        withdrawal::send(guard.as_fd(), Order::Withdraw(7)).unwrap();
        let check = || {
            checks.set(checks.get() + 1);
            if checks.get() == 1 { Err(HoldError::NoCarrier("eth0".to_owned())) } else { Ok(()) }
        };
        let wait = || {
            assert!(withdrawal::is_confirmed(guard.as_fd(), 7));
            withdrawal::send(guard.as_fd(), Order::Restore).unwrap();
            orders.wait(IDLE_WAIT)
        };
        orders.check_before_start(check, wait).unwrap();
        assert_eq!(checks.get(), 2);
    }

    #[test]
    fn closed_guard_socket_does_not_restore_the_address() {
        let (guard, orders) = connected();
        nix::sys::socket::shutdown(std::os::fd::AsRawFd::as_raw_fd(&guard), nix::sys::socket::Shutdown::Both)
            .unwrap();
        assert!(matches!(orders.stay_withdrawn(1, || Err(HoldError::Stopped)), Err(HoldError::Stopped)));
        assert!(orders.socket().is_none(), "a closed socket would end every wait at once");
    }
}
