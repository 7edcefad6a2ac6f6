//! Metrics about routes, their certificates and the ingress nodes. A cluster without routes has no series.

use muster_proto::v1;
use muster_view::state::{HasState, RouteState};

use super::family::Page;
use super::{count, flag, float};
use crate::ingress_status::IngressStatus;

/// Records this node's HAProxy.
pub(super) fn record_local(page: &Page, status: &IngressStatus) {
    let Some(is_up) = status.is_up else { return };
    page.gauge("muster_ingress_up", "1 if this node's HAProxy is running and responds.").set(flag(is_up));
    page.gauge(
        "muster_ingress_retiring_processes",
        "HAProxy processes that only finish their connections after a reload.",
    )
    .set(count(status.retiring_processes));
    let responses =
        page.counter("muster_ingress_responses_total", "HTTP responses of a routed port, by status class.");
    let time = page.gauge(
        "muster_ingress_response_time_seconds",
        "The mean time until an instance of a routed port began its response, over the last 30 s.",
    );
    for counts in &status.responses {
        if let Some(mean) = counts.recent.mean_response_time() {
            time.set_for(&[("service", &counts.service), ("port", &counts.port)], mean.as_secs_f64());
        }
        for (class, total) in ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(counts.by_class) {
            responses
                .set_for(&[("service", &counts.service), ("port", &counts.port), ("code", class)], total);
        }
    }
}

pub(super) fn record(page: &Page, list: &v1::ListRoutesReply) {
    let ready = page.gauge(
        "muster_route_ready",
        "1 if a route is known to be served; absent while its service is stopped.",
    );
    let instances = page.gauge("muster_route_ready_instances", "Ready instances behind a route.");
    let start = page.gauge(
        "muster_route_certificate_not_before_timestamp_seconds",
        "The start of the validity of a host's certificate.",
    );
    let end = page.gauge(
        "muster_route_certificate_not_after_timestamp_seconds",
        "The end of the validity of a host's certificate.",
    );
    let failing = page.gauge(
        "muster_route_certificate_order_failing",
        "1 if the latest certificate order of a host failed.",
    );
    for route in &list.routes {
        let host = [("host", route.host.as_str())];
        let labels = [host[0], ("path", route.path.as_str()), ("service", route.service.as_str())];
        instances.set_for(&labels, route.ready_instances);
        if route.state() != RouteState::Stopped {
            ready.set_for(&labels, flag(route.state() == RouteState::Ready));
        }
        let Some(certificate) = &route.certificate else { continue };
        if certificate.not_after_ms > 0 {
            start.set_for(&host, float(certificate.not_before_ms / 1000));
            end.set_for(&host, float(certificate.not_after_ms / 1000));
        }
        if certificate.secret.is_empty() {
            failing.set_for(&host, flag(certificate.failure.is_some()));
        }
    }
}
