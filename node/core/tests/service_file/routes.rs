//! Routes in a service file, and the ingress settings.

use muster_core::spec::file::ServiceFile;
use muster_core::spec::route::{Host, RoutePath};
use muster_core::state::ingress::IngressSettings;
use muster_core::state::ingress::settings::KEYS;
use proptest::prelude::*;

use super::read;

const WEB: &str = r#"
[[service]]
name = "web"

[[service.port]]
name = "http"
port = 8080
host = ["Shop.Example.com.", "*.example.com"]
path = "/api/"
certificate = { secret = "shop-tls" }

[[service.task]]
name = "server"
exec = { command = ["/usr/bin/server"] }
"#;
const HOSTS: &str = r#"["Shop.Example.com.", "*.example.com"]"#;
const SUPPLIED: &str = r#"{ secret = "shop-tls" }"#;

#[test]
fn routes_are_normalised_and_printed() {
    let specs = read(WEB).unwrap();
    let routes: Vec<String> =
        specs[0].routes().map(|route| format!("{}{}", route.host, route.path)).collect();
    assert_eq!(routes, ["shop.example.com/api", "*.example.com/api"]);
    for certificate in [SUPPLIED, "'none'", "'acme'"] {
        let specs = read(&WEB.replace(HOSTS, "'a.example.com'").replace(SUPPLIED, certificate)).unwrap();
        let printed = toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap();
        assert_eq!(read(&printed).unwrap(), specs);
    }
}

#[test]
fn mistakes_are_named() {
    for (right, wrong, expected) in [
        (HOSTS, "'https://a.example.com'", "write only the name"),
        (HOSTS, "'192.0.2.1'", "use a DNS name"),
        (HOSTS, "'bücher.example'", "xn--"),
        (HOSTS, "'a.*.com'", "port.http.host: \"a.*.com\" is not a valid host name"),
        (HOSTS, "[]", "has 0 hosts"),
        (HOSTS, "['a.example.com', 'A.example.com']", "a.example.com appears twice"),
        ("\"/api/\"", "'api'", "start it with a slash"),
        ("\"/api/\"", "'/api/*'", "already matches all paths below it"),
        ("\"/api/\"", "'/a/../b'", "'..' segments"),
        ("\"/api/\"", "'/.well-known/acme-challenge'", "is reserved"),
        (SUPPLIED, "'shop-tls'", "{ secret = \"NAME\" }"),
        (SUPPLIED, "{ secret = '_acme-account' }", "not a valid secret name"),
        ("host =", "#", "port.http.path: applies only to a route"),
        ("port = 8080", "port = 8080\npublish = 81\nproxy_protocol = true", "cannot be combined with host"),
    ] {
        let error = read(&WEB.replace(right, wrong)).unwrap_err();
        assert!(error.contains(expected), "{wrong}: {error}");
    }
}

#[test]
fn a_wildcard_covers_exactly_one_label() {
    let covers = |a, b| Host::new(a).unwrap().covers(&Host::new(b).unwrap());
    assert!(covers("*.example.com", "a.example.com") && covers("*.example.com", "*.example.com"));
    assert!(!covers("*.example.com", "example.com") && !covers("*.example.com", "a.b.example.com"));
    assert!(!covers("a.example.com", "*.example.com") && !covers("a", "b"));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(2000)
    })]

    #[test]
    fn accepted_hosts_and_paths_are_plain_and_stable(text in "[/*]?[a-bA./_~*-]{0,6}[ \"'#$%{}\\\\\n\0é]?[a./]{0,3}") {
        let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~*".contains(&byte));
        if let Ok(host) = Host::new(&text) {
            prop_assert!(is_plain(host.as_str()));
            prop_assert_eq!(Host::new(host.as_str()), Ok(host));
        }
        if let Ok(path) = RoutePath::new(&text) {
            prop_assert!(is_plain(path.prefix()));
            prop_assert_eq!(RoutePath::new(&path.to_string()), Ok(path));
        }
    }

    /// A snapshot stores the settings in this form.
    #[test]
    fn settings_are_read_as_they_are_printed(
        key in proptest::sample::select(KEYS.to_vec()),
        value in r#"(true|https://a|a@b\.c|10\.0\.0\.1|::1|/8|has a|b == |a in \(|"[ a;,\\]{0,3}"|'[ ";]{0,2}'|[ ;,)a\n]){0,5}"#,
    ) {
        let (mut settings, mut again) = (IngressSettings::default(), IngressSettings::default());
        if settings.set(key, &value).is_ok() {
            for (key, value) in settings.pairs() {
                prop_assert_eq!(again.set(key, &value), Ok(()));
            }
        }
        prop_assert_eq!(again, settings);
    }
}
