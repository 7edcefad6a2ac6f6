//! The shop's client. Customers arrive at a constant rate, whether or not earlier ones have been served. Each fills a cart
//! and orders it, and gives up at the first failed request.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_base::clock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::deployment::VIRTUAL_IP;
use crate::{DevError, netns};

/// The rate at which customers arrive.
pub(super) const ORDERS_PER_SECOND: u32 = 10;
/// A request that takes longer has failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The rest of a response is not read.
const MAX_RESPONSE_BYTES: u64 = 64 << 10;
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

    /// Starts a thread in the namespace. Its runtime opens all connections there.
    pub fn start(&self, namespace: &str) -> Result<(), DevError> {
        let arrivals = arrive(self.orders.clone(), self.stopping.clone(), self.in_flight.clone());
        let start = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            std::thread::Builder::new().name("customers".to_owned()).spawn(move || runtime.block_on(arrivals))
        };
        netns::inside(namespace, start)?.map(drop).map_err(DevError::io("starting the shop's client"))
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

async fn arrive(orders: watch::Sender<Vec<Order>>, stopping: CancellationToken, in_flight: TaskTracker) {
    let mut ticks = interval(Duration::from_secs(1) / ORDERS_PER_SECOND);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut number = 0_u64;
    while stopping.run_until_cancelled(ticks.tick()).await.is_some() {
        number += 1;
        let orders = orders.clone();
        in_flight.spawn(async move {
            let order = place(format!("order-{number}")).await;
            orders.send_modify(|orders| orders.push(order));
        });
    }
    in_flight.close();
    in_flight.wait().await;
}

async fn place(id: String) -> Order {
    let began = clock::monotonic();
    if let Err(reason) = put(&format!("/api/carts/{id}"), CART).await {
        return Order { id, began, requests: 1, outcome: Err(reason) };
    }
    let outcome = put(&format!("/api/orders/{id}"), "").await.map(|()| clock::monotonic());
    Order { id, began, requests: 2, outcome }
}

/// Sends one request on a new connection. The error is the reason for the report.
async fn put(path: &str, body: &str) -> Result<(), String> {
    let length = body.len();
    let request = format!(
        "PUT {path} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    let exchange = async {
        let mut stream = TcpStream::connect((VIRTUAL_IP, 80)).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await?;
        Ok::<_, std::io::Error>(response)
    };
    let response = timeout(REQUEST_TIMEOUT, exchange)
        .await
        .map_err(|_| format!("no response in {} s", REQUEST_TIMEOUT.as_secs()))?
        .map_err(|error| error.kind().to_string())?;
    match String::from_utf8_lossy(&response).split(' ').nth(1).and_then(|status| status.parse::<u16>().ok()) {
        Some(200..300) => Ok(()),
        Some(status) => Err(format!("HTTP status {status}")),
        None => Err("an empty or invalid response".to_owned()),
    }
}
