//! Routes in a service file, and the ingress settings.

use muster_core::spec::file::ServiceFile;
use muster_core::spec::route::{Host, RoutePath, Users};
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

fn with_keys(keys: &str) -> String {
    WEB.replace("port = 8080", &format!("port = 8080\n{keys}"))
}

#[test]
fn each_rule_is_printed_and_needs_no_restart() {
    let plain = read(WEB).unwrap();
    for keys in [
        "redirect = { '*.Example.com' = 'shop.example.com', '/api' = '/api/', '/api/a' = 'https://b/?c' }",
        "headers = { X-Frame-Options = ' DENY ', Server = '' }",
        "strip_path = true",
        "compress = true",
        "allow = ['192.0.2.7', '2001:db8::/32']",
        "basic_auth = { secret = 'users' }",
        "sticky = true",
        "access_log = true",
    ] {
        let specs = read(&with_keys(keys)).unwrap();
        let printed = toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap();
        assert_eq!(read(&printed).unwrap(), specs);
        assert!(!plain[0].needs_rollout(&specs[0]));
    }
}

#[test]
fn the_options_of_redirects_and_passwords_are_printed_and_need_level_18() {
    for keys in [
        "redirect = { '/api/a' = '/b' }\nkeep_query = true",
        "basic_auth = { secret = 'users', strip_header = true }",
    ] {
        let specs = read(&with_keys(keys)).unwrap();
        let printed = toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap();
        assert_eq!(read(&printed).unwrap(), specs);
    }
}

#[test]
fn http2_is_printed_and_needs_level_19() {
    let specs = read(&with_keys("http2 = true")).unwrap();
    let printed = toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap();
    assert_eq!(read(&printed).unwrap(), specs);
}

#[test]
fn mistakes_in_rules_are_named() {
    let large = format!("headers = {{ a = '{}' }}", "x".repeat(3072));
    for (keys, expected) in [
        ("allow = []", "port.http.allow: is empty"),
        ("allow = ['10.0.0.0/33']", "is not a network"),
        ("allow = ['10.0.0.1']\npublish = 81", "would bypass"),
        ("basic_auth = {}", "names no secret"),
        ("basic_auth = { strip_header = true }", "names no secret"),
        ("keep_query = true", "has no effect without the redirect of a path"),
        ("sticky = true\nnear = 'zone'", "near"),
        ("sticky = true\nhttp2 = true", "cannot be combined with http2"),
        ("headers = { 'a b' = 'c' }", "not a valid header name"),
        ("headers = { a = \"b\\nc\" }", "one line"),
        ("headers = { a = 'b', A = 'c' }", "list each header once"),
        ("headers = { Content-Length = '1' }", "the ingress sets it"),
        (large.as_str(), "3073 bytes"),
        ("redirect = { 'www.example.org' = 'example.org' }", "add it to host"),
        ("redirect = { 'shop.example.com' = 'https://example.org' }", "the path is kept"),
        ("redirect = { 'shop.example.com' = 'shop.example.com' }", "is redirected itself"),
        ("redirect = { '*.example.com' = 'www.example.com' }", "also matches its target"),
        ("redirect = { '/apis' = '/' }", "is outside /api"),
        ("redirect = { '/api/a/' = '/' }", "trailing slash"),
        ("redirect = { '/api/a' = '/api/a?b' }", "is redirected itself"),
        ("redirect = { '/api/a' = '/b c' }", "not a valid target"),
    ] {
        let error = read(&with_keys(keys)).unwrap_err();
        assert!(error.contains(expected), "{keys}: {error}");
    }
    let error = read(&WEB.replace("path = \"/api/\"", "strip_path = true")).unwrap_err();
    assert!(error.contains("has no effect without a prefix"), "{error}");
}

#[test]
fn users_need_hashes_that_are_fast_enough() {
    let bcrypt = |cost: &str| format!("$2y${cost}${}", "a".repeat(53));
    let valid = format!("# staff\nann:{}\r\n\nb@c.d:$6$salt${}\n", bcrypt("05"), "b".repeat(86));
    assert!(Users::parse(valid.as_bytes()).unwrap().hashes().keys().eq(["ann", "b@c.d"]));
    let many: String = (0..101).map(|number| format!("u{number}:{}\n", bcrypt("04"))).collect();
    for (value, expected) in [
        ("\n".to_owned(), "has no user"),
        ("hunter2".to_owned(), "line 1 is not NAME:HASH"),
        ("ann:hunter2".to_owned(), "has no bcrypt"),
        (format!("a n:{}", bcrypt("05")), "needs a name"),
        (format!("ann:{}", bcrypt("14")), "too slow"),
        (format!("ann:$5$rounds=900000$salt${}", "a".repeat(43)), "too slow"),
        (format!("{valid}ann:{}", bcrypt("05")), "line 5 repeats a name"),
        (many, "101 users"),
    ] {
        let error = Users::parse(value.as_bytes()).err().unwrap();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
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
