//! Tests of the status and the problems of routes.

use muster_core::command::SealedValue;
use muster_core::id::{SecretKeyId, SecretName};
use muster_core::problem::{HostReport, Problem, kind};
use muster_core::spec::PortSpec;
use muster_core::spec::route::{CertificateSource, Host, RoutePath, RouteSpec};
use muster_core::state::ingress::{Issued, ManagedHost, OrderFailure};
use muster_core::state::secret::Secret;
use muster_view::status::Status;

use super::*;
use crate::supplied_certificates::SuppliedCertificate;

fn host(number: usize) -> Host {
    Host::new(&format!("h{number:03}.example.com")).unwrap()
}

impl Log {
    /// A running service with routes, which no node has loaded yet.
    fn routed(hosts: usize, certificate: CertificateSource) -> Self {
        let mut log = Self::of_three();
        log.declare("web", Mode::Exclusive);
        log.report("web/0", InstanceState::Running);
        let route = RouteSpec {
            hosts: (0..hosts).map(host).collect(),
            path: RoutePath::default(),
            certificate,
            rules: Default::default(),
        };
        log.edit_spec(|spec| {
            spec.named_ports = vec![PortSpec { route: Some(route), ..PortSpec::new("http", 8080) }]
        });
        Arc::make_mut(&mut log.state.ingress.settings).accept_terms = true;
        log
    }

    fn edit_spec(&mut self, edit: impl FnOnce(&mut ServiceSpec)) {
        let name = ServiceName::new("web").unwrap();
        let mut service = Service::clone(&self.state.services[&name]);
        edit(Arc::make_mut(&mut service.spec));
        self.state.services.insert(name, service.into());
    }

    fn report_ingress(&mut self, ingress: Option<Revision>, problem: Option<&str>) {
        let problems =
            problem.map(|message| Problem::new(kind::INGRESS, message.to_owned())).into_iter().collect();
        let report = Arc::new(HostReport { problems, ingress, ..HostReport::default() });
        for (id, node) in self.state.nodes.clone() {
            self.state.nodes.insert(id, Node { report: Arc::clone(&report), ..node });
        }
    }

    fn store_secret(&mut self, name: SecretName, revision: Revision) {
        let (created, changed) = (Timestamp(0), Timestamp(0));
        let secret =
            Secret { revision, created, changed, key: SecretKeyId([0; 16]), sealed: SealedValue::default() };
        self.state.secrets.insert(name, Arc::new(secret));
    }

    /// Records a certificate that is valid from 0 to `not_after`, and a failed order.
    fn record_order(&mut self, number: usize, not_after: Option<u64>, failure: Option<&str>) {
        let certificate = not_after.map(|not_after| Issued {
            order: Revision(1),
            directory: self.state.ingress.settings.directory().to_owned(),
            not_before: Timestamp(0),
            not_after: Timestamp(not_after),
            suggested_renewal: None,
            is_revoked: false,
        });
        if certificate.is_some() {
            self.store_secret(SecretName::of_certificate(&host(number)), Revision(1));
        }
        let failure = failure.map(|message| OrderFailure { time: Timestamp(1), message: message.to_owned() });
        self.state
            .ingress
            .hosts
            .insert(host(number), Arc::new(ManagedHost { certificate, failure, ..Default::default() }));
    }

    fn route_as_seen(&self, live_status: &LiveStatus) -> v1::RouteStatus {
        View::new(&self.state, live_status).routes(&Default::default()).routes.remove(0)
    }

    fn route_state(&self) -> (String, u32, u32) {
        let route = self.route_as_seen(&self.live_status());
        (route.state, route.serving_nodes, route.pending_nodes)
    }

    fn route_findings(&self) -> Vec<String> {
        let all = Status::from(self.status()).cluster.health.into_iter();
        let own = all.filter(|it| muster_view::health::concerns_routes(&it.kind) && it.kind != kind::INGRESS);
        own.map(|it| format!("{} {}: {}", it.severity.as_str(), it.kind, it.message)).collect()
    }
}

#[test]
fn a_route_is_ready_only_while_a_responding_node_serves_its_current_revision() {
    let mut log = Log::routed(1, CertificateSource::Acme);
    log.record_order(0, Some(u64::MAX), None);
    assert_eq!(log.route_state(), ("pending".into(), 0, 3));
    log.report_ingress(Some(log.state.revision), None);
    assert_eq!((log.route_state(), log.route_findings()), (("ready".into(), 3, 0), vec![]));

    let mut silent = log.live_status();
    silent.healths.values_mut().for_each(|health| health.agent = AgentHeard::Absent(Duration::from_secs(9)));
    assert_eq!(log.route_as_seen(&silent).state, "unknown");
    let without_quorum = LiveStatus { leader: None, voters_alive: BTreeSet::new(), ..log.live_status() };
    assert_eq!(log.route_as_seen(&without_quorum).state, "unknown");

    log.store_secret(SecretName::of_certificate(&host(0)), Revision(log.state.revision.0 + 1));
    assert_eq!(log.route_state(), ("pending".into(), 0, 3));
    log.report_ingress(None, Some("HAProxy is not installed"));
    assert_eq!(log.route_state(), ("down".into(), 0, 0));
    assert_eq!(
        log.route_findings(),
        ["critical no_ingress: the routes are not served: HAProxy is not running on any ingress node"]
    );
}

#[test]
fn a_route_is_down_while_its_address_is_on_a_failed_ingress() {
    use muster_core::probe::{self, Outcome, Probe};
    use muster_core::spec::{Driver, VipSpec};

    let mut log = Log::routed(1, CertificateSource::None);
    log.report_ingress(Some(log.state.revision), None);
    let id = log.state.slots.values().find_map(|slot| slot.current()).unwrap().node;
    let mut node = log.state.nodes[&id].clone();
    let failure = Outcome::failed("refused".to_owned());
    Arc::make_mut(&mut node.report).probes.insert(Probe::of_host(probe::kind::INGRESS), failure);
    log.state.nodes.insert(id, node);
    assert_eq!(log.route_state().0, "ready");
    log.edit_spec(|spec| {
        let mut address = spec.tasks[0].clone();
        address.driver = Driver::Vip(VipSpec::new([192, 0, 2, 1].into()));
        spec.tasks.push(address);
    });
    assert_eq!(log.route_state().0, "down");
    let findings = Status::from(log.status()).cluster.health;
    assert!(findings.iter().any(|it| it.message.starts_with("the address of service web is on")));
}

#[test]
fn a_node_that_cannot_load_a_restriction_is_reported() {
    let mut log = Log::routed(1, CertificateSource::None);
    log.report_ingress(Some(log.state.revision), None);
    let mut node = log.state.nodes.values().next().unwrap().clone();
    let problems = [Problem::new(kind::INGRESS, "cannot write its files".to_owned())].into();
    node.report = Arc::new(HostReport { problems, ingress: Some(Revision(0)), ..HostReport::default() });
    let expected = format!("may still apply on {}", node.name);
    log.state.nodes.insert(node.id, node);
    let seen = |log: &Log| {
        let (route, findings) =
            (log.route_as_seen(&log.live_status()), Status::from(log.status()).cluster.health);
        (
            route.state,
            route.reason.ends_with(&expected),
            findings.iter().any(|it| it.message.contains(&expected)),
        )
    };
    assert_eq!(seen(&log), ("ready".into(), false, false));
    let allow = muster_core::spec::route::rules::networks(&["192.0.2.0/24".to_owned()]).unwrap();
    log.edit_spec(|spec| spec.named_ports[0].route.as_mut().unwrap().rules.allow = allow);
    assert_eq!(seen(&log), ("unknown".into(), true, true));
    log.report_ingress(Some(log.state.revision), None);
    assert_eq!(seen(&log), ("ready".into(), false, false));
}

#[test]
fn a_route_without_instances_is_reported_unless_its_service_is() {
    let mut log = Log::routed(1, CertificateSource::None);
    log.report_ingress(Some(log.state.revision), None);
    log.edit_spec(|spec| spec.named_ports[0].served_by = muster_core::spec::ServedBy::Replica);
    assert!(log.route_findings()[0].starts_with("critical route_down: the route h000.example.com/ is down"));
    log.report("web/0", InstanceState::Unhealthy);
    assert_eq!((log.route_state().0, log.route_findings()), ("down".into(), vec![]));
}

#[test]
fn certificate_problems_are_grouped_by_kind() {
    let mut log = Log::routed(504, CertificateSource::Acme);
    let now = log.state.now.0;
    log.record_order(0, Some(now), None);
    log.record_order(1, Some(now + now / 6), None);
    log.record_order(2, Some(now + now / 4), Some("rate limited"));
    (4..504).for_each(|number| log.record_order(number, None, Some("NXDOMAIN")));
    let found = log.route_findings();
    let expected = [
        "critical certificate_expired: the certificate for h000.example.com expired at 1970-",
        "critical certificate_missing: the certificate for h004.example.com is missing (also for h005.example.com, \
         h006.example.com, h007.example.com and 496 more): the last order failed: NXDOMAIN; ",
        "warning certificate_expiring: the certificate for h001.example.com expires at 1970-",
        "warning certificate_order_failed: the certificate for h002.example.com was not renewed: the last order failed: rate limited",
        "warning certificate_pending: the certificate for h003.example.com has not been issued yet",
    ];
    assert!(
        found.len() == 5 && found.iter().zip(expected).all(|(found, start)| found.starts_with(start)),
        "{found:#?}"
    );
}

#[test]
fn a_supplied_certificate_is_valid_only_if_it_was_read() {
    let name = SecretName::new("tls").unwrap();
    let mut log = Log::routed(1, CertificateSource::Secret(name.clone()));
    assert!(log.route_findings()[0].contains("secret tls does not exist"));
    log.store_secret(name.clone(), Revision(1));
    log.report_ingress(Some(log.state.revision), None);
    assert_eq!(log.route_state().0, "unknown");
    let now = log.state.now.0;
    for (number, not_after, state) in
        [(0, 2 * now, "valid"), (0, now + 1, "expiring"), (1, 2 * now, "missing")]
    {
        let certificate = SuppliedCertificate {
            names: vec![host(number)],
            not_before: Timestamp(0),
            not_after: Timestamp(not_after),
        };
        let supplied = [(name.clone(), (Revision(1), Arc::new(Ok(certificate))))].into();
        let route = log.route_as_seen(&LiveStatus { supplied, ..log.live_status() });
        assert_eq!(route.certificate.unwrap().state, state);
    }
}
