//! Metrics of this node's DNS server.

use muster_base::clock;
use muster_core::state::State;

use super::family::Page;
use super::flag;
use crate::handles::Handles;

pub(super) fn record(page: &Page, handles: &Handles, _state: &State) {
    let counters = handles.dns.lock().clone();
    if counters.listening.is_empty() {
        return;
    }
    let listening =
        page.gauge("muster_dns_listening", "1 if the DNS server listens on an address of dns.listen.");
    for (address, is_bound) in &counters.listening {
        listening.set_for(&[("address", &address.to_string())], flag(*is_bound));
    }
    page.gauge(
        "muster_dns_current",
        "1 if the DNS server's state is current, so that it answers for all names.",
    )
    .set(flag(counters.current_until.is_some_and(|until| clock::monotonic() < until)));
    let queries = page.counter("muster_dns_queries_total", "DNS queries, by transport and result.");
    for ((transport, result), count) in counters.queries {
        queries.set_for(&[("transport", transport), ("result", result)], count);
    }
    page.counter(
        "muster_dns_rejected_connections_total",
        "TCP connections that the DNS server closed at a limit.",
    )
    .set(counters.rejected_connections);
}
