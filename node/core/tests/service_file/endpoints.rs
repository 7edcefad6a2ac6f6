//! Named ports, autoscaling and files in a service file.

use muster_core::spec::file::ServiceFile;
use muster_core::spec::{Check, Mode, ServiceSpec, lint};
use proptest::prelude::*;

use super::read;

const WEB: &str = r#"
[[service]]
name = "web"
mode = "replicated"

[service.scale]
min = 2
max = 6
metric = "connections"
target = 60
interval = "5s"

[[service.port]]
name = "http"
port = 8080
publish = 80
drain = "20s"
proxy_protocol = true
near = "zone"

[[service.task]]
name = "nginx"
exec = { command = ["/usr/sbin/nginx"] }

[[service.task.files]]
path = "nginx.conf"
content = "text"
secrets = ["password"]
endpoints = ["app"]
mode = "0640"
owner = "root:www-data"
validate = ["/usr/sbin/nginx", "-t"]
on_change = "reload"
signal = "HUP"
"#;

fn printed(specs: &[ServiceSpec]) -> String {
    toml::to_string(&specs.iter().collect::<ServiceFile>()).expect("a spec can be printed")
}

#[test]
fn defaults_follow_from_the_other_keys() {
    let specs = read(WEB).unwrap();
    let (web, file) = (&specs[0], &specs[0].tasks[0].files[0]);
    assert_eq!((web.mode, &web.ports), (Mode::Replicated { count: 2 }, &[8080].into()));
    assert_eq!((file.is_template, file.permissions()), (true, 0o640));
    assert_eq!(read(&WEB.replace("mode = \"0640\"", "")).unwrap()[0].tasks[0].files[0].permissions(), 0o600);
    assert!(!printed(&specs).contains("resources"), "a named port is reserved without being listed");
}

#[test]
fn mistakes_are_named() {
    for (right, wrong, expected) in [
        ("\"web\"", "\"web..a\"", "'web..a' is not valid in DNS"),
        ("\"http\"", "\"HTTP\"", "port.name: \"HTTP\" is not a valid port name"),
        ("port = 8080", "", "port.port: is missing"),
        ("publish = 80", "publish = 8080", "port.http.publish: 8080 is also opened by the instances"),
        ("publish = 80", "", "port.http.proxy_protocol: applies only to a published port"),
        ("publish = 80", "role = 'replica'", "port.http.role: applies only to promotable"),
        ("\"zone\"", "'zone == a'", "port.http.near: is not the name of a label"),
        ("\"zone\"", "''", "port.http.near: is not the name of a label"),
        ("\"20s\"", "\"2h\"", "port.http.drain: is longer than 1 hour"),
        ("\"replicated\"", "\"everywhere\"", "scale: applies only to replicated"),
        ("max = 6", "max = 1", "min = 2 and max = 1 are out of range"),
        ("\"connections\"", "\"cpu\"", "resources.cpu_millis, which is not set"),
        ("metric = \"connections\"", "query = 'up'", "scale.prometheus: is missing"),
        ("metric = \"connections\"", "query = 'up'\nprometheus = 'http://a:b@c'", "without a user"),
        ("\"nginx.conf\"", "\"../nginx.conf\"", "is not a valid path"),
        ("content = \"text\"", "", "has no content"),
        ("content = \"text\"", "source = '/etc/shadow'", "files.source: cannot be read here"),
        ("\"0640\"", "\"4755\"", "files.mode: is out of range"),
        ("\"root:www-data\"", "\"a b\"", "files.owner"),
        ("signal = \"HUP\"", "", "does not declare how it is reloaded"),
        ("on_change = \"reload\"", "", "files.signal: has no effect"),
    ] {
        let error = read(&WEB.replace(right, wrong)).unwrap_err();
        assert!(error.contains(expected), "{wrong}: {error}");
    }
}

#[test]
fn near_needs_a_port_that_several_instances_serve() {
    let service = "[[service]]\nname = 'a'\nmode = 'exclusive'\nport = [{ name = 'p', port = 80, near = 'zone' }]\n\
        task = [{ name = 't', exec = { command = ['/bin/true'] } }]";
    let error = read(service).unwrap_err();
    assert!(error.contains("port.p.near: has no effect"), "{error}");
    let specs = read(&service.replace("exclusive", "everywhere")).unwrap();
    assert_eq!(specs[0].named_ports[0].near.as_deref(), Some("zone"));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_content_is_printed_and_read_unchanged(content in "[\\PC\\x00-\\x1f'\"]{0,40}") {
        let mut specs = read(WEB).unwrap();
        specs[0].tasks[0].files[0].content = content.into();
        prop_assert_eq!(read(&printed(&specs)).unwrap(), specs);
    }
}

const PROCESS: &str = r#"
[[service]]
name = "web"
mode = "replicated"
count = 2
port = [{ name = "http", port = "auto" }, { name = "admin-page", port = "http" }]

[[service.task]]
name = "main"
exec = { command = ["/usr/bin/server", "${PORT}"], env = { ADMIN = "${MUSTER_PORT_ADMIN_PAGE}" } }
health = { tcp = "127.0.0.1:${PORT}" }
"#;
const CONTAINER: &str = r#"
[[service]]
name = "web"
mode = "exclusive"
port = [{ name = "http", port = "auto", container_port = 8080, task = "main" }]
task = [{ name = "helper", container = { image = "helper" } }, { name = "main", container = { image = "web" } }]
"#;

#[test]
fn automatic_ports_reach_the_tasks() {
    let bound = |file| {
        let specs = read(file).unwrap();
        assert_eq!(read(&printed(&specs)).unwrap(), specs);
        assert_eq!((lint::errors(&specs[0]), lint::warnings(&specs[0])), (Ok(()), Vec::new()));
        specs[0].with_ports(&[("http".to_owned(), 20_417)].into())
    };
    let process = bound(PROCESS);
    let exec = process.tasks[0].driver.as_exec().unwrap();
    assert_eq!(
        [&exec.command[1], &exec.env["PORT"], &exec.env["ADMIN"], &exec.env["MUSTER_PORT_HTTP"]],
        ["20417"; 4]
    );
    assert_eq!(process.tasks[0].health.as_ref().unwrap().check, Check::Tcp("127.0.0.1:20417".to_owned()));
    assert!(process.named_ports.iter().all(|port| port.port == 20_417));

    let group = bound(CONTAINER);
    let mappings: Vec<_> = group.containers().map(|container| container.ports.clone()).collect();
    assert_eq!(mappings, [Vec::new(), vec!["service:20417:8080".parse().unwrap()]]);
    assert!(group.containers().all(|container| !container.env.contains_key("PORT")));
}

#[test]
fn automatic_ports_are_refused_where_they_cannot_work() {
    for (file, right, wrong, expected) in [
        (PROCESS, "count = 2", "count = 2\npinned = true", "port.http.port: cannot be automatic"),
        (PROCESS, "port = \"http\"", "port = \"8080\"", "is not the name of an earlier port"),
        (PROCESS, "port = \"http\"", "port = 70000", "a number from 1 to 65535"),
        (PROCESS, "\"auto\"", "\"auto\", container_port = 80", "applies only to a container"),
        (PROCESS, "ADMIN =", "PORT = \"80\", ADMIN =", "env.PORT is a fixed number"),
        (PROCESS, "port = \"http\"", "port = \"auto\"", "'127.0.0.1:${PORT}' is not HOST:PORT"),
        (CONTAINER, "\"auto\"", "80", "apply only to an automatic port"),
        (CONTAINER, ", task = \"main\"", "", "is ambiguous"),
        (CONTAINER, "task = \"main\"", "task = \"other\"", "names no container task"),
        (CONTAINER, ", container_port = 8080, task = \"main\"", "", "no task can open it"),
        (
            CONTAINER,
            "image = \"web\"",
            "image = \"web\", network = \"host\"",
            "has no effect in this network mode",
        ),
    ] {
        let error = read(&file.replace(right, wrong)).unwrap_err();
        assert!(error.contains(expected), "{wrong}: {error}");
    }
    let stale = read(&PROCESS.replace("127.0.0.1:${PORT}", "127.0.0.1:8080")).unwrap();
    assert!(
        lint::warnings(&stale[0])[0].contains("checks local port 8080, but the service's port is automatic")
    );
}
