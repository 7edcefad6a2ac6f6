//! The shop's client. Customers arrive at a constant rate, whether or not earlier ones have been served. Each fills a cart
//! and orders it, and gives up at the first failed request.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_base::clock;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::DevError;
use crate::example::site::Site;

/// The rate at which customers arrive.
pub(super) const ORDERS_PER_SECOND: u32 = 10;
/// Every customer's cart.
const CART: &str = r#"{"tea": 2, "cup": 1}"#;

/// One customer's attempt to order.
#[derive(Clone, Debug)]
pub(super) struct Order {
    pub id: String,
    pub began: Instant,
    /// The number of requests sent. Only the last one can have failed.
    pub requests: usize,
    /// The time of the acknowledgement, or the reason for the failure.
    pub outcome: Result<Instant, String>,
}

impl Order {
    pub fn is_acknowledged_and_in(&self, ids: &BTreeSet<String>) -> bool {
        self.outcome.is_ok() && ids.contains(&self.id)
    }
}

/// Places orders from `start` until it is stopped or dropped.
pub(super) struct Customers {
    /// In the order in which they ended.
    orders: watch::Sender<Vec<Order>>,
    stopping: CancellationToken,
    in_flight: TaskTracker,
}

impl Customers {
    pub fn new() -> Self {
        let orders = watch::Sender::new(Vec::new());
        Self { orders, stopping: CancellationToken::new(), in_flight: TaskTracker::new() }
    }

    /// Starts a thread, so that the demonstration's blocking steps delay no customer.
    pub fn start(&self, site: Site) -> Result<(), DevError> {
        let arrivals = arrive(site, self.orders.clone(), self.stopping.clone(), self.in_flight.clone());
        let start = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            std::thread::Builder::new().name("customers".to_owned()).spawn(move || runtime.block_on(arrivals))
        };
        start().map(drop).map_err(DevError::io("starting the shop's client"))
    }

    /// No further customers arrive.
    pub fn stop(&self) {
        self.stopping.cancel();
    }

    /// Succeeds once the last customer has left.
    pub fn have_finished(&self) -> Result<(), String> {
        match self.in_flight.len() {
            0 if self.in_flight.is_closed() => Ok(()),
            count => Err(format!("{count} in flight")),
        }
    }

    /// The attempts that have ended.
    pub fn orders(&self) -> Vec<Order> {
        self.orders.borrow().clone()
    }

    /// Succeeds if the last `count` attempts that began after `since` were acknowledged.
    pub fn are_served(&self, since: Instant, count: usize) -> Result<(), String> {
        let orders = self.orders.borrow();
        let mut served = 0;
        for order in orders.iter().rev().filter(|order| order.began >= since).take(count) {
            order.outcome.as_ref().map_err(|reason| format!("a request failed with {reason}"))?;
            served += 1;
        }
        if served < count { Err(format!("{served} of {count}")) } else { Ok(()) }
    }

    /// The beginning of a progress line.
    pub fn progress(&self) -> String {
        let orders = self.orders.borrow();
        let failed = orders.iter().filter(|order| order.outcome.is_err()).count();
        if orders.is_empty() { String::new() } else { format!("{} orders, {failed} failed; ", orders.len()) }
    }
}

impl Drop for Customers {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn arrive(
    site: Site,
    orders: watch::Sender<Vec<Order>>,
    stopping: CancellationToken,
    in_flight: TaskTracker,
) {
    let mut ticks = interval(Duration::from_secs(1) / ORDERS_PER_SECOND);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut number = 0_u64;
    while stopping.run_until_cancelled(ticks.tick()).await.is_some() {
        number += 1;
        let site = site.clone();
        let orders = orders.clone();
        in_flight.spawn(async move {
            let order = place(&site, format!("order-{number}")).await;
            orders.send_modify(|orders| orders.push(order));
        });
    }
    in_flight.close();
    in_flight.wait().await;
}

async fn place(site: &Site, id: String) -> Order {
    let began = clock::monotonic();
    if let Err(reason) = site.request("PUT", &format!("/api/carts/{id}"), CART).await {
        return Order { id, began, requests: 1, outcome: Err(reason) };
    }
    let outcome = site.request("PUT", &format!("/api/orders/{id}"), "").await.map(|_| clock::monotonic());
    Order { id, began, requests: 2, outcome }
}
