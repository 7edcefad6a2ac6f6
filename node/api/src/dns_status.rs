//! The counters of this node's DNS server.

/// The counters. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct DnsStatus {}
