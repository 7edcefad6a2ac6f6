//! `tests/blackbox/test_route_keys.py` checks the behaviour of the generated rules.

use muster_core::spec::ServiceSpec;
use muster_core::spec::route::RoutePath;
use muster_core::spec::route::rules::{Headers, Redirects, networks};
use muster_runners::ingress::protocol::MAIN_FILE;

use super::super::tests::{accepted, check_with_haproxy, service};
use super::super::{IngressSection, RouteId, generate};
use super::*;

fn pair(key: &str, value: &str) -> BTreeMap<String, String> {
    [(key.to_owned(), value.to_owned())].into()
}

/// A service with every key, and an open route on the same host. Each text is arbitrary, but accepted.
fn site(seed: usize) -> (ServiceSpec, Users) {
    let of = |key: &str| format!("{key} {seed}");
    let mut spec = service(seed);
    let mut open = spec.named_ports[0].clone();
    open.name.push_str("-open");
    open.route.as_mut().unwrap().path = RoutePath::new("/open/to/all").unwrap();
    let route = spec.named_ports[0].route.as_mut().unwrap();
    route.path = RoutePath::new("/a").unwrap();
    let name = accepted(&of("name"), |text| Headers::new(&pair(text, "")).ok().map(|_| text.to_owned()));
    let mut headers =
        accepted(&of("value"), |text| Headers::new(&pair(&name, &format!("{text}x{text}"))).ok())
            .table()
            .clone();
    headers.insert(format!("zz-{name}"), String::new());
    let mut redirects =
        accepted(&of("location"), |text| Redirects::new(&pair("/a/b", &format!("/{text}"))).ok()).table();
    redirects.extend(
        accepted(&of("target"), |text| Redirects::new(&pair(route.hosts[0].as_str(), text)).ok()).table(),
    );
    route.rules = RouteRules {
        redirects: Redirects::new(&redirects).unwrap(),
        headers: Headers::new(&headers).unwrap(),
        keep_query: true,
        strip_authorization: true,
        strip_path: true,
        compress: true,
        allow: networks(&["192.0.2.7/24".to_owned(), "2001:db8::1".to_owned()]).unwrap(),
        basic_auth: SecretName::new("users").ok(),
        sticky: true,
        access_log: true,
        http2: false,
    };
    spec.named_ports.push(open);
    let line = |text: &str| format!("{text}:$5${text}${}", "a".repeat(43));
    (spec, accepted(&of("user"), |text| Users::parse(line(text).as_bytes()).ok()))
}

fn with_inputs<T>(services: &[ServiceSpec], users: Option<Users>, run: impl Fn(&Inputs<'_>) -> T) -> T {
    run(&Inputs {
        routes: services.iter().flat_map(ServiceSpec::routes).map(|route| (route, RouteId(1))).collect(),
        health: RouteId(2),
        lease_ms: 1000,
        trusted_proxies: &networks(&["192.0.2.1".to_owned()]).unwrap(),
        users: &users.map(|users| (SecretName::new("users").unwrap(), users)).into_iter().collect(),
        thumbprint: Some("x"),
        local: &IngressSection::default(),
    })
}

/// Whether HAProxy reads a text as one literal word.
fn is_plain(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._@$/".contains(&byte))
}

/// The rules of [`site`], with placeholders for the names that they may contain.
fn structure(seed: usize) -> Vec<String> {
    let (spec, users) = site(seed);
    let keys = with_inputs(std::slice::from_ref(&spec), Some(users), Keys::generate);
    for (name, content) in &keys.files {
        let expected = match name.rsplit('.').next().unwrap() {
            "map" | "after-query" => content.lines().count(),
            "allow" => 2,
            _ => 1,
        };
        assert_eq!(content.lines().count(), expected, "{content:?}");
        assert!(content.bytes().all(|byte| byte.is_ascii_graphic() || b" \n".contains(&byte)), "{content:?}");
    }
    let words: Vec<&str> = keys.sections.split([' ', '\n']).filter(|word| !word.is_empty()).collect();
    assert!(
        matches!(words[..], ["userlist", "users-users", "user", name, "password", hash] if is_plain(name) && is_plain(hash)),
        "{words:?}"
    );

    let route = spec.routes().next().unwrap();
    let backend = backend_of(&spec.name, &route.port.name);
    let cookie = &blake3::hash(backend.as_bytes()).to_hex()[..8];
    let mut lines: Vec<String> = keys.backends[&backend].lines().map(|line| line.trim().to_owned()).collect();
    for (name, value) in route.rules.headers.table() {
        let template = if value.is_empty() { REMOVE_HEADER } else { SET_HEADER };
        let line = template.replace("@NAME@", name).replace("@BACKEND@", &backend);
        assert!(is_plain(name), "{name:?}");
        lines.retain(|other| *other != line);
    }
    let general = |line: &String| {
        let line = line.replace(&format!(" {backend}"), " B").replace(&format!("({backend}"), "(B");
        line.replace(cookie, "C").replace("txn.name", "txn.host")
    };
    lines.iter().map(general).collect()
}

#[test]
fn no_text_of_a_key_changes_the_structure_of_a_file() {
    let reference = structure(0);
    for seed in 1..500 {
        assert_eq!(structure(seed), reference, "seed {seed}");
    }
}

#[test]
fn a_route_without_keys_has_no_rules_and_one_without_its_users_is_closed() {
    let keys = with_inputs(&[service(0)], None, Keys::generate);
    assert!(
        keys.backends.is_empty() && keys.files.is_empty() && keys.sections.is_empty() && !keys.has_access_log
    );

    let files = with_inputs(&[site(0).0], None, generate).files;
    let (frontend, backends) = files[MAIN_FILE].split_once("\nbackend ").unwrap();
    // The frontend answers challenges before the rules of either backend run.
    assert!(frontend.contains("acme-challenge") && !frontend.contains("status 403"));
    assert_eq!([NO_USERS, "status 403"].map(|rule| backends.matches(rule).count()), [2, 2]);
}

#[test]
fn haproxy_accepts_the_rules() {
    let services: Vec<_> = (0..50).map(|seed| site(seed).0).collect();
    for users in [Some(site(0).1), None] {
        check_with_haproxy(with_inputs(&services, users, generate));
    }
}
