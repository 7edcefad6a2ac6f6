//! The messages between the guard and a command that withdraws its resource during a suspension (LEASES.md R29).
//!
//! Freezing the holder of a virtual IP would leave the address on the host. A task with
//! [`TaskSpec::withdraws`](crate::protocol::TaskSpec::withdraws) therefore keeps running, and its standard input is a
//! `SOCK_SEQPACKET` socket to the guard. The command must handle the orders in sequence. It is killed at lease expiry unless it has
//! confirmed the latest [`Order::Withdraw`].

use std::os::fd::BorrowedFd;

use serde::{Deserialize, Serialize};

use crate::link;

/// An order from the guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Give up the resource, and then [`confirm`] this number. Do not take the resource again before [`Order::Restore`].
    Withdraw(u64),
    /// The lease is valid again: take the resource.
    Restore,
}

/// Receives an order without blocking. `Ok(None)` means that no further order will come.
///
/// # Errors
/// `EAGAIN` if no order is queued, and `EPROTO` for an unknown order.
pub fn receive(socket: BorrowedFd<'_>) -> nix::Result<Option<Order>> {
    let Some(message) = link::receive(&socket, false)? else { return Ok(None) };
    let order = message.parse().ok_or(nix::errno::Errno::EPROTO)?;
    Ok(Some(order))
}

/// Tells the guard that the resource is gone.
///
/// # Errors
/// If the guard has closed the socket.
pub fn confirm(socket: BorrowedFd<'_>, number: u64) -> nix::Result<()> {
    link::send_json(socket, &number)
}

/// Sends an order without blocking.
///
/// # Errors
/// If the command has closed the socket, or does not read it.
pub fn send(socket: BorrowedFd<'_>, order: Order) -> nix::Result<()> {
    link::send_json(socket, &order)
}

/// Reads the queued confirmations, and returns whether `number` is among them. One of an earlier suspension proves nothing.
#[must_use]
pub fn is_confirmed(socket: BorrowedFd<'_>, number: u64) -> bool {
    /// More than an honest command can have queued.
    const READS_MAX: usize = 64;

    for _ in 0..READS_MAX {
        let Ok(Some(message)) = link::receive(&socket, false) else { return false };
        if message.parse() == Some(number) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn only_the_confirmation_of_the_latest_order_counts() {
        crate::fixture::apart(|| {
            let (guard, command) = link::pair().unwrap();
            let orders = [Order::Withdraw(1), Order::Restore, Order::Withdraw(2)];
            orders.into_iter().for_each(|order| send(guard.as_fd(), order).unwrap());
            assert_eq!(orders.map(|_| receive(command.as_fd()).unwrap().unwrap()), orders);
            confirm(command.as_fd(), 1).unwrap();
            assert!(!is_confirmed(guard.as_fd(), 2));
            confirm(command.as_fd(), 2).unwrap();
            assert!(is_confirmed(guard.as_fd(), 2));
            drop(guard);
            assert_eq!(receive(command.as_fd()), Ok(None));
        });
    }
}
