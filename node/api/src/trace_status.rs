//! The results of exporting failover traces, for `/metrics` and the host's report.

/// The totals since the agent started, and the current fault.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceStatus {
    /// Traces that the endpoint accepted.
    pub exported: u64,
    /// Traces that were discarded without being exported.
    pub dropped: u64,
    /// Failed requests, each of which may concern several traces.
    pub failures: u64,
    /// Why traces cannot be exported.
    pub fault: Option<String>,
}
