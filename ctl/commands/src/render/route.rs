//! Routes and the settings of the ingress as text.

use muster_view::route::{AcmeSettings, IngressSettings, RouteList};
use muster_view::state::{CertificateState, IngressState};

use crate::output::table::Cell;
use crate::output::{Paint, Painted, Screen, Table, View};
use crate::time_format;

/// The number of serving nodes that a row names, unless the table is wide.
const NAMED_NODES: usize = 3;

impl View for RouteList {
    fn table(&self, screen: &Screen) -> String {
        if self.routes.is_empty() {
            return "no routes; add host = \"NAME\" to a [[service.port]] of a service file\n".to_owned();
        }
        let relative = |ms| time_format::relative(ms, screen.now_ms);
        let table = Table::new().fixed("HOST").fixed("PATH").fixed("SERVICE").wide("PORT").fixed("STATE");
        let table =
            table.right("READY").right("REQ/S").spare().right("ERRORS").spare().right("LATENCY").spare();
        let table = table.shrinks("NODES").spare().shrinks("CERTIFICATE");
        let mut table = table.fixed("EXPIRES").wide("NEXT ORDER").shrinks("RULES").spare().wraps("DETAILS");
        for route in &self.routes {
            let certificate = route.certificate.as_ref();
            let paint = certificate.map_or(Paint::Plain, |it| it.state.paint());
            let source = certificate.map_or_else(
                || "none".to_owned(),
                |it| match it.state {
                    CertificateState::Valid => it.origin(),
                    _ => format!("{} ({})", it.origin(), it.state),
                },
            );
            let [rate, errors, latency] = route.traffic_figures();
            table.row([
                route.host.as_str().into(),
                route.path.as_str().into(),
                route.service.as_str().into(),
                route.port.as_str().into(),
                Cell::state(&route.state),
                route.ready_instances.to_string().into(),
                rate.into(),
                errors.into(),
                latency.into(),
                route.served_by(if screen.wide { usize::MAX } else { NAMED_NODES }).into(),
                Cell::painted(source, paint),
                certificate.and_then(|it| it.not_after_ms).map(relative).unwrap_or_default().into(),
                certificate.and_then(|it| it.next_order_ms).map(relative).unwrap_or_default().into(),
                route.handling().into(),
                route.details(relative).into(),
            ]);
        }
        let mut nodes = Table::new().fixed("INGRESS NODE").fixed("STATE").wraps("PROBLEM");
        for node in
            self.ingress_nodes.iter().filter(|it| it.state != IngressState::Up || !it.problems.is_empty())
        {
            nodes.row([node.node.as_str().into(), Cell::state(&node.state), node.problems.join("; ").into()]);
        }
        let nodes = match self.ingress_nodes[..] {
            [] => "\nno node satisfies ingress.require; see 'musterctl cluster show'\n".to_owned(),
            _ if nodes.is_empty() => String::new(),
            _ => format!("\n{}", nodes.draw(screen)),
        };
        table.draw(screen) + &nodes
    }

    /// The host, followed by the path unless that is `/`.
    fn names(&self) -> Vec<String> {
        self.routes
            .iter()
            .map(|route| format!("{}{}", route.host, route.path.trim_end_matches('/')))
            .collect()
    }
}

/// Adds the rows of `cluster show`. Keys without a value are left out.
pub(super) fn add_settings(table: &mut Table, acme: &AcmeSettings, ingress: &IngressSettings) {
    let ca = match acme.ca_certificates {
        0 => String::new(),
        1 => "1 certificate".to_owned(),
        count => format!("{count} certificates"),
    };
    for (key, value) in [
        ("acme.accept_terms", acme.accept_terms.to_string()),
        ("acme.directory", acme.directory.clone()),
        ("acme.email", acme.email.clone().unwrap_or_default()),
        ("acme.ca", ca),
        ("acme.dns_domains", acme.dns_domains.join(", ")),
        ("acme.dns_provider", acme.dns_provider.clone().unwrap_or_default()),
        ("acme.dns_secret", acme.dns_secret.clone().unwrap_or_default()),
        ("acme.eab_key_id", acme.eab_key_id.clone().unwrap_or_default()),
        ("acme.eab_secret", acme.eab_secret.clone().unwrap_or_default()),
        ("ingress.require", ingress.require.join("; ")),
        ("ingress.trusted_proxies", ingress.trusted_proxies.join(", ")),
    ] {
        if !value.is_empty() {
            table.row([key.into(), value.into()]);
        }
    }
}
