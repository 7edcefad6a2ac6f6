use muster_core::command::Command;
use muster_core::spec::PortSpec;
use muster_core::spec::route::rules::networks;
use muster_core::spec::route::{RoutePath, RouteSpec};
use muster_core::state::ingress::IngressCommand;

use super::*;

fn routed(host: &str, certificate: CertificateSource) -> ServiceSpec {
    let route = RouteSpec {
        hosts: vec![Host::new(host).unwrap()],
        path: RoutePath::default(),
        certificate,
        rules: Default::default(),
    };
    let named_ports = vec![PortSpec { route: Some(route), ..PortSpec::new("http", 8080) }];
    ServiceSpec { named_ports, ports: [8080].into(), ..muster_fixtures::service("web") }
}

fn put(state: &mut State, spec: ServiceSpec) {
    muster_fixtures::write(
        state,
        Timestamp(0),
        Command::PutServices { services: vec![spec], if_revision: None },
    );
}

#[test]
fn a_new_route_needs_a_current_certificate_for_its_host() {
    let (state, day) = (muster_fixtures::newest(), 86_400_000);
    let names = [Host::new("*.example.com").unwrap()];
    let bundle = muster_tls::served::self_signed(&names, Timestamp(day), Duration::from_millis(day)).unwrap();
    let result = |host: &str, value: &str, now: u64| {
        let spec = routed(host, CertificateSource::Secret(SecretName::new("tls").unwrap()));
        let read = |_: &SecretName| Some(SuppliedCertificate::parse(value.as_bytes()));
        new_routes(&state, &[spec], Timestamp(now), read).map_err(|refusal| refusal.to_string())
    };
    assert_eq!(result("a.example.com", bundle.pem(), day - 1000), Ok(()));
    for (host, value, now, cause) in [
        (
            "example.com",
            bundle.pem(),
            day,
            "valid only for *.example.com; supply one that includes example.com",
        ),
        ("a.example.com", bundle.pem(), 2 * day, "expired at 1970-01-03"),
        ("a.example.com", bundle.pem(), 0, "not valid before 1970-01-02"),
        ("a.example.com", "hunter2", day, "there is no certificate"),
    ] {
        let error = result(host, value, now).unwrap_err();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn the_terms_and_local_names_are_warned_about() {
    let mut state = muster_fixtures::newest();
    let found = warnings(&state, &[routed("shop.localhost", CertificateSource::Acme)]);
    assert!(
        found.len() == 2 && found[0].contains("acme.accept_terms=true") && found[1].contains("local name"),
        "{found:?}"
    );
    assert!(warnings(&state, &[routed("shop.localhost", CertificateSource::None)]).is_empty());
    let settings = [("acme.accept_terms", "true"), ("ingress.require", "role == edge")];
    let configure = IngressCommand::Configure(settings.map(|(key, value)| (key.into(), value.into())).into());
    muster_fixtures::write(&mut state, Timestamp(0), Command::Ingress(configure));
    let found = warnings(&state, &[routed("shop.example.com", CertificateSource::Acme)]);
    assert!(found.len() == 1 && found[0].starts_with("no node satisfies ingress.require"), "{found:?}");
}

#[test]
fn an_open_path_is_warned_about_for_its_service_and_for_the_one_that_opens_it() {
    let admin = |host: &str, service: &str| {
        let mut spec = ServiceSpec {
            name: muster_fixtures::service(service).name,
            ..routed(host, CertificateSource::None)
        };
        spec.named_ports[0].name = "admin".to_owned();
        let route = spec.named_ports[0].route.as_mut().unwrap();
        route.path = RoutePath::new("/admin").unwrap();
        route.rules.allow = networks(&["192.0.2.0/24".to_owned()]).unwrap();
        spec
    };
    let mut web = admin("a.example.com", "web");
    web.named_ports.extend(routed("b.example.com", CertificateSource::None).named_ports);
    let mut state = muster_fixtures::newest();
    put(&mut state, web.clone());
    let count = |state: &State, spec| unprotected_paths(state, &[spec]).len();
    assert_eq!([count(&state, web.clone()), count(&state, muster_fixtures::service("other"))], [1, 0]);
    put(&mut state, admin("b.example.com", "other"));
    assert_eq!([count(&state, web), count(&state, muster_fixtures::service("other"))], [0, 1]);
}

#[test]
fn a_conflict_with_the_ports_of_the_ingress_is_warned_about_when_it_arises() {
    let web = || routed("shop.example.com", CertificateSource::None);
    let old = || ServiceSpec { ports: [443].into(), ..muster_fixtures::service("old") };
    for (first, second) in [(web(), old()), (old(), web())] {
        let mut state = muster_fixtures::newest();
        assert!(warnings(&state, std::slice::from_ref(&first)).is_empty());
        put(&mut state, first);
        let found = warnings(&state, std::slice::from_ref(&second));
        assert!(found.len() == 1 && found[0].starts_with("service old uses port 443"), "{found:?}");
        put(&mut state, second);
        assert!(warnings(&state, &[web(), old()]).is_empty());
    }
}
