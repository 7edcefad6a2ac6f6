use muster_core::command::{Command, SealedValue};
use muster_core::id::{NodeId, SecretKeyId};
use muster_core::spec::route::RoutePath;
use muster_core::spec::{PortSpec, RouteSpec};
use muster_core::state::ingress::{IngressCommand, IngressRecord, Issued, PutIngressSecret};

use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);

fn shop() -> Host {
    Host::new("shop.example.com").unwrap()
}

/// A state, and an agenda that follows it.
struct Fixture {
    state: State,
    agenda: OrderQueue,
    now: Timestamp,
}

impl Fixture {
    fn new() -> Self {
        let mut scene =
            Self { state: muster_fixtures::newest(), agenda: OrderQueue::default(), now: Timestamp(1000) };
        scene.configure("acme.accept_terms", "true");
        scene
    }

    fn write(&mut self, command: Command) -> Revision {
        let revision = muster_fixtures::write(&mut self.state, self.now, command);
        self.agenda.follow(&self.state, self.now);
        revision
    }

    fn configure(&mut self, key: &str, value: &str) {
        self.write(Command::Ingress(IngressCommand::Configure(vec![(key.to_owned(), value.to_owned())])));
    }

    /// Applies a service that routes the path with its name, or nothing.
    fn apply(&mut self, name: &str, port: u16, is_routed: bool) -> Revision {
        let path = RoutePath::new(&format!("/{name}")).unwrap();
        let route = RouteSpec {
            hosts: vec![shop()],
            path,
            certificate: CertificateSource::Acme,
            rules: Default::default(),
        };
        let mut spec = muster_fixtures::service(name);
        spec.ports.insert(port);
        spec.named_ports.push(PortSpec { route: is_routed.then_some(route), ..PortSpec::new("http", port) });
        self.write(Command::PutServices { services: vec![spec], if_revision: None })
    }

    /// Stores a certificate that is valid for 90 days.
    fn issue(&mut self) -> Revision {
        let key = SecretKeyId(Default::default());
        self.state.membership.configs = vec![[NodeId(1)].into()];
        self.write(Command::OfferSecretKey { key });
        self.write(Command::HoldSecretKey { node: NodeId(1), key });
        let order = self.write(Command::Ingress(IngressCommand::StartOrder(shop())));
        let directory = self.state.ingress.settings.directory().to_owned();
        let (not_before, not_after) = (self.now, self.now.plus(90 * DAY));
        let issued =
            Issued { order, directory, not_before, not_after, suggested_renewal: None, is_revoked: false };
        let record = IngressRecord::Certificate(shop(), issued);
        self.write(Command::PutIngressSecret(PutIngressSecret {
            record,
            key,
            sealed: SealedValue([1].into()),
        }));
        order
    }

    fn take(&mut self) -> Option<Due> {
        self.agenda.take_due(&self.state, self.now)
    }

    fn finish(&mut self, check: Option<NextCheck>) {
        self.agenda.finish(&self.state, &shop(), check, self.now);
    }
}

#[test]
fn a_host_is_due_once_while_any_service_routes_it_and_orders_are_allowed() {
    let mut scene = Fixture::new();
    let since = scene.now;
    scene.apply("web", 8080, true);
    scene.now = since.plus(DAY);
    let declared = scene.apply("api", 8081, true);
    scene.apply("web", 8080, false);
    assert_eq!(scene.take(), Some(Due { host: shop(), work: Work::Order, since, declared }));
    scene.apply("other", 8082, false);
    assert_eq!(scene.agenda.next(), None);
    scene.finish(None);
    assert_eq!(scene.agenda.next(), Some(scene.now.plus(RETRY_PAUSE)));
    scene.configure("acme.accept_terms", "false");
    assert_eq!(scene.agenda.next(), None);
    scene.configure("acme.accept_terms", "true");
    assert_eq!(scene.agenda.next(), Some(scene.now));
    scene.apply("api", 8081, false);
    assert!(scene.agenda.next().is_none() && scene.agenda.entries.is_empty());
}

#[test]
fn a_new_leader_waits_for_the_recorded_backoff() {
    let mut scene = Fixture::new();
    scene.apply("web", 8080, true);
    scene.write(Command::Ingress(IngressCommand::StartOrder(shop())));
    scene.agenda = OrderQueue::default();
    scene.agenda.follow(&scene.state, scene.now);
    assert_eq!(scene.take(), None);
    scene.now = scene.state.next_order(&shop());
    assert_eq!(scene.take().map(|due| due.work), Some(Work::Order));
}

#[test]
fn a_certificate_is_checked_as_the_ca_asks_until_its_renewal_is_due() {
    let mut scene = Fixture::new();
    scene.apply("web", 8080, true);
    let (order, issued) = (scene.issue(), scene.now);
    assert_eq!(scene.take().map(|due| due.work), Some(Work::Check(order)));
    scene.finish(Some(NextCheck { order, at: issued.plus(DAY) }));
    assert_eq!(scene.agenda.next(), Some(issued.plus(DAY)));
    scene.configure("acme.email", "ops@example.com");
    assert_eq!(scene.take().map(|due| due.work), Some(Work::Check(order)));
    scene.finish(Some(NextCheck { order, at: issued.plus(70 * DAY) }));
    assert_eq!(scene.agenda.next(), Some(issued.plus(60 * DAY)));
    let at = issued.plus(5 * DAY);
    scene.write(Command::Ingress(IngressCommand::SuggestRenewal { host: shop(), order, at }));
    scene.now = at;
    assert_eq!(scene.take().map(|due| (due.work, due.since)), Some((Work::Order, at)));
}
