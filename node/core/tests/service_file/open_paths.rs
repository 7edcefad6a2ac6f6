//! The warnings about ways to reach a restricted path without its restriction.

use muster_core::spec::route::exposure::open_paths;

use super::read;

const ADMIN: &str = "host = 'a.test', path = '/admin', allow = ['192.0.2.0/24']";
const PASSWORD: &str = "basic_auth = { secret = 'users' }";

/// A service with the ports `p0`, `p1` and so on. They have the number 8080 unless their keys start with another one.
fn service(name: &str, ports: &[&str], driver: &str) -> String {
    let port = |(index, keys): (usize, &&str)| {
        let number = if keys.starts_with("port") { "" } else { "port = 8080," };
        format!("{{ name = 'p{index}', {number} {keys} }}")
    };
    let ports = ports.iter().enumerate().map(port).collect::<Vec<_>>().join(", ");
    format!("[[service]]\nname = '{name}'\nport = [{ports}]\n[[service.task]]\nname = 't'\n{driver}\n")
}

fn process(name: &str, ports: &[&str]) -> String {
    service(name, ports, "exec.command = ['/bin/server']")
}

fn warnings(file: &str) -> Vec<String> {
    let specs = read(file).expect("the file is valid");
    open_paths(&specs.iter().collect::<Vec<_>>()).iter().map(ToString::to_string).collect()
}

#[test]
fn a_warning_names_both_ports_their_urls_and_the_remedy() {
    assert_eq!(
        warnings(&process("web", &[ADMIN, "host = ['a.test', 'www.a.test']"])),
        [
            "service web: a.test/admin is restricted by port p0, but port p1 serves it at www.a.test/admin without a \
          restriction; list the same hosts in port p0, or redirect them"
        ]
    );
}

#[test]
fn each_way_around_a_restriction_is_reported() {
    let both = format!("{ADMIN}, {PASSWORD}");
    let stripped = format!("{ADMIN}, strip_path = true");
    let wildcard = ADMIN.replace("a.test", "*.a.test");
    for (restricted, other, expected) in [
        (ADMIN, "host = '*.a.test'", "at *.a.test/admin without"),
        (&wildcard, "host = ['*.a.test', 'www.a.test']", "at www.a.test/admin without"),
        (ADMIN, "host = ['b', 'c', 'd', 'e', 'f']", "at b/admin, c/admin, d/admin and 2 more"),
        (ADMIN, "host = 'b', path = '/admin/users'", "a.test/admin/users is restricted"),
        (ADMIN, "host = 'b', path = '/Admin'", "at b/Admin without"),
        (ADMIN, "host = 'b', redirect = { '/admin' = '/' }", "at b/admin without"),
        (ADMIN, "host = 'a.test', path = '/api', strip_path = true", "at a.test/api/admin without"),
        (&stripped, "host = 'a.test'", "at a.test/ without"),
        (&stripped, "host = 'a.test', path = '/b'", "a.test/admin/b is restricted"),
        (ADMIN, "host = 'b', allow = ['192.0.2.0/23']", "at b/admin to other addresses"),
        (ADMIN, "host = 'b', allow = ['192.0.2.0/24', '::1']", "to other addresses"),
        (&both, "host = 'b', allow = ['192.0.2.7']", "at b/admin without a password"),
        (
            &both,
            "host = 'b', allow = ['192.0.2.7'], basic_auth = { secret = 'b' }",
            "users of another secret",
        ),
        (ADMIN, "publish = 81", "publishes the same application on port 81"),
    ] {
        let mut found = warnings(&process("web", &[restricted, other]));
        found.retain(|warning| warning.contains("restricted by port p0"));
        assert!(matches!(&found[..], [only] if only.contains(expected)), "{other}: {found:?}");
    }
}

#[test]
fn nothing_is_reported_if_no_restricted_path_is_open() {
    let two_hosts = ADMIN.replace("'a.test'", "['a.test', 'b']");
    let halves = "host = 'b', path = '/admin', allow = ['192.0.2.128/25', '192.0.2.1/25']";
    let cases: [&[&str]; 10] = [
        &[ADMIN, "host = 'a.test'"],
        &[&two_hosts, "host = ['a.test', 'b']"],
        &[ADMIN, "host = ['a.test', 'b'], redirect = { b = 'a.test' }"],
        &[ADMIN, "host = 'b', path = '/administrator'"],
        &[ADMIN, "port = 8081, host = 'b'", "port = 8082, publish = 81"],
        &[ADMIN, "drain = '1s'"],
        &[ADMIN, "host = 'b'", halves],
        &[ADMIN, "host = ['a.test', 'b'], path = '/admin/static'"],
        &["host = 'a.test', allow = ['0.0.0.0/0', '::/0']", "host = 'b'"],
        &[
            ADMIN,
            "host = 'a.test', path = '/api', strip_path = true",
            "port = 8081, host = 'a.test', path = '/api/admin', allow = ['192.0.2.0/24']",
        ],
    ];
    for ports in cases {
        assert_eq!(warnings(&process("web", ports)), [""; 0], "{ports:?}");
    }
}

#[test]
fn the_route_of_another_service_closes_a_path_only_on_a_host_with_a_restriction() {
    let with = |keys: &str| warnings(&(process("web", &[ADMIN, "host = 'b'"]) + &process("other", &[keys])));
    assert_eq!(with(&format!("host = 'b', path = '/admin', {PASSWORD}")), [""; 0]);
    assert!(with("host = 'b', path = '/admin'")[0].contains("at other spellings of b/admin"));
}

#[test]
fn two_host_ports_can_lead_to_one_port_of_a_container() {
    let count = |inside: u16| {
        let driver = format!("container = {{ image = 'i', ports = ['8080:80', '8081:{inside}'] }}");
        warnings(&service("web", &[ADMIN, "port = 8081, host = 'b'"], &driver)).len()
    };
    assert_eq!([count(80), count(81)], [1, 0]);
}
