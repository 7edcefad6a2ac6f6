//! The state of this node's ingress.

use std::time::Duration;

use muster_core::id::Revision;

/// The most services with a rejected certificate that a node names, so that they leave room in its report.
pub const MAX_REJECTION_PROBLEMS: usize = 4;

/// The latest report of the ingress. The totals count from the start of the current proxy process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngressStatus {
    /// Whether the proxy runs and responds; `None` if this node needs none.
    pub is_up: Option<bool>,
    /// See [`muster_core::problem::HostReport::ingress`].
    pub revision: Option<Revision>,
    /// The processes that a reload has replaced, and that still finish their connections.
    pub retiring_processes: usize,
    /// The responses of each routed port.
    pub responses: Vec<ResponseCounts>,
}

/// The responses of one routed port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseCounts {
    /// The service.
    pub service: String,
    /// The name of the port.
    pub port: String,
    /// The totals of the status classes 1xx to 5xx.
    pub by_class: [u64; 5],
    /// The latest ones.
    pub recent: Traffic,
}

/// The responses of a routed port in a recent period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The length of the period.
    pub period: Duration,
    /// All responses.
    pub responses: u64,
    /// Those with a status from 500 on.
    pub errors: u64,
    /// Those that have passed through the load balancer, which measures their time.
    pub timed_responses: u64,
    /// The sum of those times.
    pub response_time_us: u64,
}

impl Traffic {
    /// The mean time to the head of a response; `None` without one.
    #[must_use]
    pub fn mean_response_time(&self) -> Option<Duration> {
        self.response_time_us.checked_div(self.timed_responses).map(Duration::from_micros)
    }
}
