//! Routes, ingress nodes and certificate orders (INGRESS.md I5, I8, I10, I12).

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::{Command, NodeChange, SealedValue};
use muster_core::id::{NodeId, Revision, SecretName};
use muster_core::refusal::Refusal;
use muster_core::spec::route::{CertificateSource, Host, RoutePath};
use muster_core::spec::{Mode, PortSpec, RouteSpec, ServiceSpec};
use muster_core::state::ingress::orders::{NoOrders, expires_soon};
use muster_core::state::ingress::{
    Account, CaAction, IngressCommand, IngressRecord, Issued, PutIngressSecret,
};
use muster_core::state::restore::Restore;
use muster_core::time::Timestamp;

use super::secrets::{create_password, password};
use super::world::{World, name, spec};

const DAY: Duration = Duration::from_secs(24 * 3600);

fn shop() -> Host {
    Host::new("shop.example.com").unwrap()
}

pub(super) fn routed(service: &str, port: u16, path: &str, certificate: CertificateSource) -> ServiceSpec {
    let route = RouteSpec {
        hosts: vec![shop()],
        path: RoutePath::new(path).unwrap(),
        certificate,
        rules: Default::default(),
    };
    let mut spec = spec(service, Mode::Replicated { count: 1 });
    spec.ports.insert(port);
    spec.named_ports.push(PortSpec { route: Some(route), ..PortSpec::new("http", port) });
    spec
}

pub(super) fn configure(key: &str, value: &str) -> Command {
    Command::Ingress(IngressCommand::Configure(vec![(key.to_owned(), value.to_owned())]))
}

/// A cluster that orders a certificate for [`shop`].
fn world() -> World {
    let mut world = super::secrets::world();
    world.must(configure("acme.accept_terms", "true"));
    world.put(routed("web", 8080, "/", CertificateSource::Acme)).reply.unwrap();
    world
}

fn start(world: &mut World) -> Option<Revision> {
    let reply = world.must(Command::Ingress(IngressCommand::StartOrder(shop()))).reply.unwrap();
    reply.changed.then_some(reply.revision)
}

fn fail(world: &mut World, order: Revision, retry_at: Option<Timestamp>) -> bool {
    let command = IngressCommand::FailOrder { host: shop(), order, message: "refused".to_owned(), retry_at };
    world.must(Command::Ingress(command)).reply.unwrap().changed
}

fn put(world: &mut World, record: IngressRecord) -> Result<bool, Refusal> {
    let key = world.state.sealing_key().unwrap().id;
    let put = PutIngressSecret { record, key, sealed: SealedValue([1].into()) };
    world.apply(Command::PutIngressSecret(put)).reply.map(|reply| reply.changed)
}

/// Stores a certificate that is valid for 90 days.
fn store(world: &mut World, order: Revision) -> bool {
    let directory = world.state.ingress.settings.directory().to_owned();
    let (not_before, not_after) = (world.now, world.now.plus(90 * DAY));
    let issued =
        Issued { order, directory, not_before, not_after, suggested_renewal: None, is_revoked: false };
    put(world, IngressRecord::Certificate(shop(), issued)).unwrap()
}

fn issue(world: &mut World) -> Revision {
    let order = start(world).unwrap();
    assert!(store(world, order));
    order
}

#[test]
fn a_host_and_path_have_one_port_and_a_host_has_one_certificate() {
    let mut world = world();
    let refusal = |world: &mut World, spec| world.put(spec).reply.unwrap_err().to_string();
    let taken = refusal(&mut world, routed("other", 8081, "/", CertificateSource::Acme));
    assert!(taken.contains("shop.example.com/ is already routed to port http of service web"), "{taken}");
    let plain = refusal(&mut world, routed("api", 8081, "/api", CertificateSource::None));
    assert!(plain.contains("service web serves shop.example.com with certificate = \"acme\""), "{plain}");
    world.put(routed("api", 8081, "/api", CertificateSource::Acme)).reply.unwrap();
    let swapped = [("web", 8080, "/api"), ("api", 8081, "/")];
    let services = swapped.map(|(name, port, path)| routed(name, port, path, CertificateSource::Acme)).into();
    world.must(Command::PutServices { services, if_revision: None });
    let conflict = world.apply(Command::RollbackService { service: name("web") }).reply.unwrap_err();
    assert!(conflict.to_string().contains("is already routed"), "{conflict}");
}

#[test]
fn a_changed_route_restarts_no_instance() {
    let web = |path| routed("web", 8080, path, CertificateSource::Acme);
    assert!(!web("/").needs_rollout(&web("/shop")));
}

#[test]
fn a_supplied_certificate_must_exist_and_stays_while_a_route_uses_it() {
    let mut world = super::secrets::world();
    let web = routed("web", 8080, "/", CertificateSource::Secret(password()));
    assert!(matches!(world.put(web.clone()).reply, Err(Refusal::UnknownSecret { .. })));
    create_password(&mut world);
    world.put(web).reply.unwrap();
    let removal = world.apply(Command::RemoveSecret { name: password(), forced: false });
    assert!(matches!(removal.reply, Err(Refusal::SecretInUse { .. })));
}

#[test]
fn at_most_four_orders_start_in_the_first_hour_whether_they_fail_or_their_leader_dies() {
    for reports_failure in [false, true] {
        let (mut world, mut orders) = (world(), 0);
        for _ in 0..720 {
            if let Some(order) = start(&mut world) {
                orders += 1;
                assert!(!reports_failure || fail(&mut world, order, None));
            }
            world.wait(Duration::from_secs(5));
        }
        assert_eq!(orders, 4);
    }
}

#[test]
fn retry_after_is_honoured_until_an_operator_requests_a_renewal() {
    let mut world = world();
    let (order, retry_at) = (start(&mut world).unwrap(), world.now.plus(DAY));
    assert!(fail(&mut world, order, Some(retry_at)));
    assert_eq!(world.state.next_order(&shop()), retry_at);
    world.must(Command::Ingress(IngressCommand::Renew(shop())));
    assert!(start(&mut world).is_some() && start(&mut world).is_none());
}

#[test]
fn an_order_that_started_under_a_wrong_clock_does_not_block_its_host() {
    let mut world = world();
    let right = world.now;
    world.wait(1000 * DAY);
    start(&mut world).unwrap();
    world.must(Command::CorrectClock { to: right });
    assert_eq!(world.state.next_order(&shop()), right.plus(Duration::from_secs(15)));
}

#[test]
fn only_the_certificate_of_a_later_order_replaces_the_stored_one() {
    let mut world = world();
    let first = start(&mut world).unwrap();
    world.wait(DAY);
    let second = start(&mut world).unwrap();
    assert!(!store(&mut world, Revision(second.0 + 100)), "no such order was started");
    assert!(store(&mut world, second));
    assert!(!store(&mut world, first) && !store(&mut world, second));
    assert!(!fail(&mut world, first, None) && !fail(&mut world, second, None));
    assert_eq!(world.state.user_secrets().count(), 0);
}

#[test]
fn a_certificate_is_renewed_when_the_ca_suggests_or_after_two_thirds_of_its_lifetime() {
    let mut world = world();
    let (order, issued) = (issue(&mut world), world.now);
    assert_eq!(world.state.next_order(&shop()), issued.plus(60 * DAY));
    let mut suggest = |order, days: u32| {
        let at = issued.plus(days * DAY);
        world.must(Command::Ingress(IngressCommand::SuggestRenewal { host: shop(), order, at }));
        world.state.next_order(&shop())
    };
    assert_eq!(suggest(Revision(1), 10), issued.plus(60 * DAY), "it concerns another certificate");
    assert_eq!(suggest(order, 10), issued.plus(10 * DAY));
    assert!(!expires_soon(issued, issued.plus(90 * DAY), suggest(order, 100)));
    assert!(expires_soon(issued, issued.plus(90 * DAY), issued.plus(76 * DAY)));
}

#[test]
fn a_demand_to_renew_now_is_followed_at_once_but_causes_no_loop() {
    let mut world = world();
    for is_followed in [true, false, false] {
        let (order, at) = (issue(&mut world), world.now);
        world.must(Command::Ingress(IngressCommand::SuggestRenewal { host: shop(), order, at }));
        assert_eq!(world.state.next_order(&shop()) <= at, is_followed);
        world.wait(if is_followed { Duration::ZERO } else { 2 * DAY });
    }
}

#[test]
fn a_host_that_keeps_failing_is_tried_daily_unless_its_certificate_is_about_to_expire() {
    let hours_after_failures = |world: &mut World| {
        for _ in 0..8 {
            world.must(Command::Ingress(IngressCommand::Renew(shop())));
            let order = start(world).unwrap();
            fail(world, order, None);
        }
        world.state.next_order(&shop()).since(world.state.now).as_secs() / 3600
    };
    let mut world = world();
    assert_eq!(hours_after_failures(&mut world), 24);
    world.wait(2 * DAY);
    issue(&mut world);
    world.wait(89 * DAY);
    assert!((3..=6).contains(&hours_after_failures(&mut world)));
    world.wait(2 * DAY);
    assert_eq!(hours_after_failures(&mut world), 24);
}

#[test]
fn a_certificate_outlives_its_directory_unless_that_is_the_staging_ca() {
    let mut world = world();
    issue(&mut world);
    let (issued, renew) = (world.now, || Command::Ingress(IngressCommand::Renew(shop())));
    world.must(renew());
    world.must(configure("acme.directory", "https://ca.example.com/dir"));
    assert_eq!(world.state.next_order(&shop()), issued.plus(60 * DAY));
    world.must(configure("acme.directory", "https://acme-staging-v02.api.letsencrypt.org/directory"));
    assert_eq!(world.state.next_order(&shop()), issued.plus(90 * DAY));
    assert!(world.apply(renew()).reply.unwrap_err().to_string().contains("no client trusts"));
    world.wait(90 * DAY);
    issue(&mut world);
    world.must(configure("acme.directory", ""));
    issue(&mut world);
    assert_eq!(start(&mut world), None);
    world.state.secrets.remove(&SecretName::of_certificate(&shop()));
    assert!(start(&mut world).is_some(), "its key is lost");
}

#[test]
fn a_supplied_certificate_outlives_its_route_and_its_secret_until_the_host_has_another() {
    for removes_secret_first in [false, true] {
        let mut world = world();
        create_password(&mut world);
        let supplied = CertificateSource::Secret(password());
        let copy = password().kept_copy(world.state.secrets[&password()].revision);
        assert_eq!(SecretName::stored(copy.as_str()).unwrap().encrypted_for(), password().as_str());
        world.put(routed("web", 8080, "/", supplied.clone())).reply.unwrap();
        if !removes_secret_first {
            world.put(spec("web", Mode::Replicated { count: 1 })).reply.unwrap();
        }
        world.must(Command::RemoveSecret { name: password(), forced: true });
        assert_eq!(world.state.certificates_of(&shop(), &supplied), std::slice::from_ref(&copy));
        world.put(routed("web", 8080, "/", CertificateSource::Acme)).reply.unwrap();
        world.wait(40 * DAY);
        world.must(Command::Ingress(IngressCommand::RemoveObsolete));
        assert!(world.state.certificates_for(NodeId(1)).contains(&copy));
        issue(&mut world);
        let ordered = SecretName::of_certificate(&shop());
        assert_eq!(world.state.certificates_of(&shop(), &CertificateSource::Acme), [ordered.clone(), copy]);
        world.must(Command::Ingress(IngressCommand::RemoveObsolete));
        assert_eq!(world.state.certificates_of(&shop(), &supplied), [ordered]);
        assert_eq!(world.state.secrets.len(), 1);
    }
}

#[test]
fn only_a_successful_revocation_causes_an_order() {
    let mut world = world();
    let revoke =
        || Command::Ingress(IngressCommand::Request(CaAction::Revoke { host: shop(), is_compromised: true }));
    assert!(world.apply(revoke()).reply.is_err());
    issue(&mut world);
    for error in [Some("refused".to_owned()), None] {
        assert_eq!(start(&mut world), None);
        let request = world.must(revoke()).reply.unwrap().revision;
        assert!(world.apply(revoke()).reply.is_err(), "one request at a time");
        world.must(Command::Ingress(IngressCommand::FinishRequest { request, error }));
    }
    assert!(!world.must(revoke()).reply.unwrap().changed);
    assert!(world.state.certificates_of(&shop(), &CertificateSource::Secret(password())).is_empty());
    issue(&mut world);
}

#[test]
fn only_a_compromised_certificate_is_revoked_while_orders_fail() {
    let mut world = world();
    issue(&mut world);
    world.must(Command::Ingress(IngressCommand::Renew(shop())));
    let order = start(&mut world).unwrap();
    assert!(fail(&mut world, order, None));
    for is_compromised in [false, true] {
        let request = IngressCommand::Request(CaAction::Revoke { host: shop(), is_compromised });
        assert_eq!(world.apply(Command::Ingress(request)).reply.is_ok(), is_compromised);
    }
}

#[test]
fn a_certificate_of_a_former_ca_is_revoked_unless_the_staging_ca_would_replace_it() {
    let mut world = world();
    issue(&mut world);
    let revoke =
        || Command::Ingress(IngressCommand::Request(CaAction::Revoke { host: shop(), is_compromised: true }));
    world.must(configure("acme.directory", "https://acme-staging-v02.api.letsencrypt.org/directory"));
    let refusal = world.apply(revoke()).reply.unwrap_err().to_string();
    assert!(refusal.contains("set acme.directory to https://acme-v02."), "{refusal}");
    world.must(configure("acme.directory", "https://ca.internal/directory"));
    assert!(world.must(revoke()).reply.unwrap().changed);
}

#[test]
fn nothing_is_ordered_without_the_terms_during_a_recovery_or_in_a_copy() {
    let mut world = world();
    let (recovered, _) = world.state.clone().recovered(super::restore::inputs("n1", 2_000_000_000)).unwrap();
    assert_eq!(
        (recovered.check_orders(), &recovered.ingress),
        (Err(NoOrders::Recovering), &world.state.ingress)
    );
    let finished =
        Restore { finished: Some(world.now), is_copy: true, ..Restore::clone(&recovered.restore.unwrap()) };
    world.state.restore = Some(Arc::new(finished));
    assert_eq!((start(&mut world), world.state.check_orders()), (None, Err(NoOrders::Copy)));
    world.state.restore = None;
    world.must(configure("acme.accept_terms", ""));
    assert_eq!((start(&mut world), world.state.check_orders()), (None, Err(NoOrders::TermsNotAccepted)));
}

#[test]
fn a_certificate_outlives_its_route_until_it_expires() {
    let mut world = world();
    issue(&mut world);
    world.put(spec("web", Mode::Replicated { count: 1 })).reply.unwrap();
    for (days, remaining) in [(89, 1), (1, 0)] {
        world.wait(days * DAY);
        world.must(Command::Ingress(IngressCommand::RemoveObsolete));
        assert_eq!((world.state.ingress.hosts.len(), world.state.secrets.len()), (remaining, remaining));
        assert!(start(&mut world).is_none() && world.state.certificates_for(NodeId(1)).is_empty());
    }
}

#[test]
fn the_first_account_of_a_directory_stays() {
    let mut world = world();
    let directory = world.state.ingress.settings.directory().to_owned();
    let account = |thumbprint: &str| {
        IngressRecord::Account(Account {
            directory: directory.clone(),
            thumbprint: thumbprint.to_owned(),
            email: None,
        })
    };
    assert!(put(&mut world, account("a\" if TRUE")).is_err());
    assert_eq!(
        (put(&mut world, account("first")), put(&mut world, account("second"))),
        (Ok(true), Ok(false))
    );
    assert!(world.state.certificates_for(NodeId(1)).is_empty(), "no ingress node receives the account's key");
    world.must(Command::Ingress(IngressCommand::RemoveAccount("first".to_owned())));
    assert_eq!(put(&mut world, account("second")), Ok(true));
    world.must(Command::Ingress(IngressCommand::Request(CaAction::RotateKey)));
    assert_eq!(put(&mut world, account("rotated")), Ok(true));
}

#[test]
fn only_ingress_nodes_receive_the_users_of_a_route() {
    let mut world = world();
    let mut admin = routed("admin", 8081, "/admin", CertificateSource::Acme);
    admin.named_ports[0].route.as_mut().unwrap().rules.basic_auth = Some(password());
    assert!(world.state.check_secrets(&admin).is_err());
    create_password(&mut world);
    world.put(admin).reply.unwrap();
    let refusal = world.put(routed("open", 8082, "/Admin", CertificateSource::Acme)).reply.unwrap_err();
    assert!(refusal.to_string().contains("only in case"), "{refusal}");
    let worker = world.add_worker();
    assert!(world.state.certificates_for(worker).contains(&password()));
    world.must(configure("ingress.require", "edge == yes"));
    assert!(world.state.certificates_for(worker).is_empty());
}

#[test]
fn a_worker_cannot_make_itself_an_ingress_node() {
    let mut world = world();
    issue(&mut world);
    let (worker, witness) = (world.add_worker(), world.add_witness());
    let keys = |world: &World, node| world.state.certificates_for(node).len();
    assert_eq!((keys(&world, worker), keys(&world, witness)), (1, 0));
    world.must(configure("ingress.require", "edge == yes"));
    for node in [worker, NodeId(1)] {
        let mut description = world.state.nodes[&node].description.clone();
        description.labels.insert("edge".to_owned(), "yes".to_owned());
        world.must(Command::DescribeNode { node, description });
    }
    assert_eq!((keys(&world, worker), keys(&world, NodeId(1))), (0, 1));
    let change = NodeChange::Label { key: "edge".to_owned(), value: Some("yes".to_owned()) };
    world.must(Command::ChangeNode { node: worker, change });
    assert_eq!(keys(&world, worker), 1);
}

#[test]
fn users_cannot_name_a_managed_secret() {
    for name in [SecretName::of_acme_account(), SecretName::of_certificate(&shop())] {
        assert!(name.is_managed() && SecretName::new(name.as_str()).is_err());
        assert_eq!(SecretName::stored(name.as_str()), Ok(name));
    }
    assert!(SecretName::stored("_certificate.UPPER").is_err() && SecretName::stored("_other").is_err());
}

#[test]
fn invalid_settings_are_named_and_change_nothing() {
    let mut world = world();
    for (key, value, expected) in [
        ("acme.accept_terms", "yes", "true or false"),
        ("acme.directory", "http://ca.example.com", "https://"),
        ("acme.email", "a@example.com,b@example.com", "one address"),
        ("acme.ca", "/etc/ssl/ca.pem", "PEM"),
        ("ingress.require", "edge ==", "ingress.require"),
        ("ingress.trusted_proxies", "10.0.0.0/8, 10.0.0.0/33", "\"10.0.0.0/33\" is not"),
        ("acme.dns_provider", "/bin/sh", "the name of a program in /etc/muster/dns-providers"),
        ("acme.dns_provider", "..", "the name of a program"),
        ("acme.dns_domains", "*.example.com", "is a wildcard"),
        ("acme.dns_secret", "absent", "does not exist"),
        ("acme.eab_secret", "_acme-account", "the name of a secret"),
        ("acme.mail", "", "expected one of"),
    ] {
        let pairs =
            [("acme.email", "ops@example.com"), (key, value)].map(|(k, v)| (k.to_owned(), v.to_owned()));
        let refusal =
            world.apply(Command::Ingress(IngressCommand::Configure(pairs.into()))).reply.unwrap_err();
        assert!(refusal.to_string().contains(expected), "{refusal}");
    }
}
