//! The black-box tests check the behaviour of the generated rules.

use std::process::Command;

use muster_core::id::ServiceName;
use muster_core::spec::route::{Host, RoutePath, RouteSpec};
use muster_core::spec::{Mode, PortSpec, ServiceSpec};
use muster_core::state::ingress::IngressSettings;

use super::*;

/// Pieces of valid names, and everything that has a meaning in HAProxy's files.
const PIECES: [&str; 32] = [
    "a", "b", "z9", "0", "if", "backend", "a", "x.y", "-", ".", "_", "~", "/", "/", "*.", "A", " ", "\t",
    "\n", "\r", "#", "\\", "\"", "'", "$", "%[", "{", ",", ":", "!", "\0", "é",
];

/// A text that depends only on `seed`.
fn text(seed: &str) -> String {
    let bytes = *blake3::hash(seed.as_bytes()).as_bytes();
    bytes[1..=usize::from(bytes[0] % 4) + 1]
        .iter()
        .map(|byte| PIECES[usize::from(*byte) % PIECES.len()])
        .collect()
}

/// The first of the texts of `seed` that `parse` accepts.
pub(super) fn accepted<T>(seed: &str, parse: impl Fn(&str) -> Option<T>) -> T {
    (0..).find_map(|attempt| parse(&text(&format!("{seed} {attempt}")))).unwrap()
}

pub(super) fn service(seed: usize) -> ServiceSpec {
    let route = RouteSpec {
        hosts: vec![accepted(&format!("host {seed}"), |text| Host::new(text).ok())],
        path: accepted(&format!("path {seed}"), |text| RoutePath::new(&format!("/{text}")).ok()),
        certificate: if seed.is_multiple_of(2) { CertificateSource::Acme } else { CertificateSource::None },
        rules: Default::default(),
    };
    // A port's name has a subset of the characters of a service's.
    let [name, port] =
        ["service", "port"].map(|of| accepted(&format!("{of} {seed}"), |text| ServiceName::new(text).ok()));
    let port = PortSpec { route: Some(route), ..PortSpec::new(port.as_str(), 8080) };
    ServiceSpec { named_ports: vec![port], ..ServiceSpec::with_defaults(name, Mode::Exclusive, Vec::new()) }
}

/// A service with plain names that needs the same rules.
fn service_like(other: &ServiceSpec) -> ServiceSpec {
    let known = other.routes().next().unwrap();
    let host = if known.host.wildcard_domain().is_some() { "*.example.com" } else { "example.com" };
    let mut like = service(0);
    let route = like.named_ports[0].route.as_mut().unwrap();
    (route.hosts, route.certificate) = (vec![Host::new(host).unwrap()], known.certificate.clone());
    like
}

fn generate_for(services: &[ServiceSpec], thumbprint: &str, local: &IngressSection) -> Configuration {
    let mut settings = IngressSettings::default();
    settings.set("ingress.trusted_proxies", "192.0.2.7/24, 2001:db8::/32, ::ffff:192.0.2.1").unwrap();
    let routes = services.iter().flat_map(ServiceSpec::routes).map(|route| (route, RouteId(1))).collect();
    generate(&Inputs {
        routes,
        health: RouteId(2),
        lease_ms: 1000,
        trusted_proxies: &settings.trusted_proxies,
        users: &BTreeMap::new(),
        thumbprint: Some(thumbprint),
        local,
    })
}

#[test]
fn no_text_of_a_user_changes_the_structure_of_a_file() {
    let is_plain =
        |word: &str| word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~/*:".contains(&byte));
    for seed in 0..1000 {
        let (services, thumbprint) = ([service(seed)], text(&format!("thumbprint {seed}")));
        let local = IngressSection { program: text(&format!("program {seed}")), ..IngressSection::default() };
        let files = generate_for(&services, &thumbprint, &local).files;
        for map in [HOSTS, PATHS] {
            let words: Vec<_> = files[map].strip_suffix('\n').unwrap().split(' ').collect();
            assert!(
                words.len() == 2 && words.iter().all(|word| !word.is_empty() && is_plain(word)),
                "{words:?}"
            );
        }
        let reference = generate_for(&[service_like(&services[0])], "x", &IngressSection::default()).files;
        let fixed = |file: &str| -> Vec<String> {
            let is_variable = |line: &&str| {
                line.strip_prefix("backend ").is_some_and(is_plain) || line.contains("lf-string")
            };
            file.lines().filter(|line| !is_variable(line)).map(str::to_owned).collect()
        };
        assert_eq!(fixed(&files[MAIN_FILE]), fixed(&reference[MAIN_FILE]), "seed {seed}");
        assert!(is_plain(&thumbprint) || !files[MAIN_FILE].contains("lf-string"), "{thumbprint:?}");
    }
}

#[test]
fn haproxy_accepts_the_files() {
    let services: Vec<_> = (0..500).map(service).collect();
    for (http_port, https_port) in [(80, 443), (80, 8443), (8080, 8443)] {
        let proxy_protocol_from = vec!["192.0.2.0/24".to_owned(), "2001:db8::1".to_owned()];
        let local =
            IngressSection { http_port, https_port, proxy_protocol_from, ..IngressSection::default() };
        check_with_haproxy(generate_for(&services, "a-_9", &local));
    }
}

#[expect(clippy::disallowed_methods, reason = "the test runs HAProxy's own check")]
pub(super) fn check_with_haproxy(configuration: Configuration) {
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in configuration.files {
        std::fs::write(directory.path().join(name), content).unwrap();
    }
    std::fs::write(directory.path().join(CERTIFICATE_LIST), "").unwrap();
    let mut check = Command::new("haproxy");
    check
        .args(["-c", "-f", MAIN_FILE])
        .current_dir(directory.path())
        .env("PATH", "/usr/local/sbin:/usr/sbin:/usr/bin");
    let Ok(output) = check.envs([(HTTP_SOCKETS, "127.0.0.1:1"), (HTTPS_SOCKETS, "127.0.0.1:2")]).output()
    else {
        return muster_test_support::skip("haproxy is not installed").unwrap();
    };
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
