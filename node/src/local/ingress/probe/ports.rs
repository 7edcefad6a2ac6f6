//! The probes `http-port` and `https-port`: connect to the ingress of neighbouring nodes, to find a firewall (INGRESS.md I13).
//!
//! Hosts may open these ports only on a public interface. A failure therefore counts only while the opposite direction works.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use muster_api::handles::Handles;
use muster_base::clock;
use muster_base::probes::{Failures, Recorder};
use muster_config::ingress::IngressSection;
use muster_core::id::NodeId;
use muster_core::probe::{Outcome, Probe, kind};
use muster_core::state::State;
use muster_core::state::node::Node;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::LIMIT;
use crate::local::freshness;

/// The pauses after a round without a failure that counts, and after one with such a failure.
const PAUSE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(2));
/// Within this time, a peer reports that its HAProxy has stopped, or that the opposite direction has failed too.
const FAILED_AFTER: Duration = Duration::from_secs(20);

/// Runs while the agent does.
pub(super) async fn run(section: &IngressSection, handles: &Handles) {
    let mut recorder = Recorder::new(&handles.problems.probes);
    let mut failing = BTreeMap::<Probe, Failures>::new();
    loop {
        let targets = targets(section, &handles.published.state.borrow(), handles.me);
        let attempts: Vec<_> = targets.iter().map(|(_, address)| connects(*address)).collect();
        let results = join_all(attempts).await;
        let mut before = std::mem::take(&mut failing);
        let mut outcomes = Vec::new();
        for ((probe, address), has_connected) in targets.into_iter().zip(results) {
            if has_connected {
                outcomes.push((probe, Outcome::Passed));
            } else if counts(handles, &probe).await {
                let mut failures = before.remove(&probe).unwrap_or_default();
                if failures.confirm(true, FAILED_AFTER) {
                    let cause = format!(
                        "{} cannot connect to {address}, although the opposite direction works; open that port in the firewall",
                        handles.name
                    );
                    outcomes.push((probe.clone(), Outcome::failed(cause)));
                }
                failing.insert(probe, failures);
            }
        }
        recorder.replace(outcomes);
        sleep(if failing.is_empty() { PAUSE.0 } else { PAUSE.1 }).await;
    }
}

/// A node that does not listen on its own address makes no connections, so that no peer expects to reach it.
fn targets(section: &IngressSection, state: &State, me: NodeId) -> Vec<(Probe, SocketAddr)> {
    let address_of = |node: &Node| node.service_addresses().first().copied();
    let is_served = |own: IpAddr| {
        section.listen.iter().any(|it| *it == own || (it.is_unspecified() && it.is_ipv4() == own.is_ipv4()))
    };
    let mut targets = Vec::new();
    if state.nodes.get(&me).and_then(address_of).is_some_and(is_served) {
        for node in state.ingress_neighbours(me) {
            for (kind, port) in kind::INGRESS_PORTS.into_iter().zip([section.http_port, section.https_port]) {
                let probe = Probe::of_host(kind).to(node.id);
                targets.extend(address_of(node).map(|address| (probe, SocketAddr::new(address, port))));
            }
        }
    }
    targets
}

/// HAProxy does not log a connection without data.
async fn connects(address: SocketAddr) -> bool {
    matches!(timeout(LIMIT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Whether a failed connection counts. A node that is cut off has an outdated view of the opposite direction.
async fn counts(handles: &Handles, probe: &Probe) -> bool {
    let is_expected = handles.published.state.borrow().expects_to_reach(handles.me, probe);
    is_expected && freshness::current_until(handles, None).await.is_some_and(|end| end > clock::monotonic())
}
