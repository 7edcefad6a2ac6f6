//! Tests the service file: valid files are parsed correctly, errors name the invalid key or value, and printed specs round-trip
//! in every format.

#[path = "service_file/drivers.rs"]
mod drivers;
#[path = "service_file/endpoints.rs"]
mod endpoints;
#[path = "service_file/jobs.rs"]
mod jobs;
#[path = "service_file/open_paths.rs"]
mod open_paths;
#[path = "service_file/promotable.rs"]
mod promotable;
#[path = "service_file/routes.rs"]
mod routes;
#[path = "service_file/strategy.rs"]
mod strategy;
#[path = "service_file/suspension.rs"]
mod suspension;
#[path = "service_file/volumes.rs"]
mod volumes;

use std::time::Duration;

use muster_core::id::{SecretName, ServiceName, TaskName};
use muster_core::spec::file::{HealthEntry, ServiceEntry, ServiceFile, TaskEntry};
use muster_core::spec::selector::{Requirement, Test};
use muster_core::spec::validate::SpecError;
use muster_core::spec::{
    Check, CleanUp, Driver, Enforcement, ExecSpec, Failback, HealthSpec, HostPath, KillMode, Limits, Mode,
    OnQuorumLoss, OnTaskFailure, OnUpdateFailure, PlacementSpec, Preference, Reload, Resources, Restart,
    RestartPolicy, ServiceSpec, TaskSpec, UpdatePolicy,
};
use muster_core::spec::{delegate, lint};
use muster_text::Syntax;
use proptest::prelude::*;
use strategy::spec;

const FULL: &str = r#"
[[service]]
name  = "orders-db"
mode  = "exclusive"
count = 1
priority = 60
stop_timeout = "1m30s"
on_quorum_loss = "stop"
enforcement = "user"
fenced_by_operator = true
replace_after = "7s"
failback = "auto"
rto = "5s"
[service.placement]
require = ["disk == ssd", "zone in (a, b)"]
prefer  = [{ label = "zone == a", weight = 50 }]
spread  = "zone"
with    = ["orders-cache"]
apart   = ["reports-db"]
after   = ["storage"]
[service.resources]
cpu_millis = 500
memory_mib = 512
ports = [6379]
[service.restart]
attempts = 4
window   = "10m"
backoff  = "2s..20s"
[service.update]
max_parallel = 2
min_healthy = "10s"
on_failure = "revert"
[[service.task]]
name   = "server"
restart = "on-failure"
requires_path = ["/srv/a", "/srv/b"]
requires_mount = "/srv"
[service.task.exec]
command = ["/usr/bin/redis-server", "--port", "6379"]
user = "redis"
env = { A = "b", PASSWORD = { secret = "db-password" } }
env_file = ["/etc/default/redis", "-/etc/redis/local"]
runtime_directory = "redis"
state_directory = "redis/main"
low_ports = true
umask = "0027"
stop_signal = "INT"
kill_mode = "main"
reload = "HUP"
clean_up = { command = ["/sbin/ip", "address", "del", "10.0.0.9/24", "dev", "eth0"], timeout = "2s" }
limits = { open_files = 65536, memory_max = "2G", cpu_max = "150%" }
[service.task.health]
tcp = "127.0.0.1:6379"
timeout = "500ms"
start_timeout = "2m"
"#;

const SMALL: &str =
    "[[service]]\nname = 'a'\n[[service.task]]\nname = 't'\n[service.task.exec]\ncommand = ['/bin/a']\n";

fn read(text: &str) -> Result<Vec<ServiceSpec>, String> {
    let file: ServiceFile = toml::from_str(text).map_err(|e| e.to_string())?;
    file.try_into().map_err(|e: SpecError| e.to_string())
}

fn service(name: &str) -> ServiceName {
    ServiceName::new(name).expect("a legal name")
}

fn secret(name: &str) -> SecretName {
    SecretName::new(name).expect("a legal name")
}

fn one_of(label: &str, values: &[&str]) -> Requirement {
    let values = values.iter().map(|value| (*value).to_owned()).collect();
    Requirement { label: label.to_owned(), test: Test::In(values) }
}

/// The task of [`FULL`].
fn redis() -> ExecSpec {
    ExecSpec {
        command: ["/usr/bin/redis-server", "--port", "6379"].map(str::to_owned).into(),
        user: Some("redis".to_owned()),
        env: [("A".to_owned(), "b".to_owned())].into(),
        env_files: ["/etc/default/redis", "-/etc/redis/local"].map(str::to_owned).into(),
        secrets: [("PASSWORD".to_owned(), secret("db-password"))].into(),
        limits: Limits {
            open_files: Some(65536),
            memory_max_bytes: Some(2 << 30),
            cpu_max_percent: Some(150),
            ..Limits::default()
        },
        runtime_directory: Some("redis".to_owned()),
        state_directory: Some("redis/main".to_owned()),
        low_ports: true,
        umask: Some(0o027),
        stop_signal: Some("INT".to_owned()),
        kill_mode: KillMode::Main,
        clean_up: Some(CleanUp {
            command: ["/sbin/ip", "address", "del", "10.0.0.9/24", "dev", "eth0"].map(str::to_owned).into(),
            timeout: Duration::from_secs(2),
        }),
        reload: Some(Reload::Signal("HUP".to_owned())),
        ..ExecSpec::default()
    }
}

fn redis_health() -> HealthSpec {
    HealthSpec {
        check: Check::Tcp("127.0.0.1:6379".to_owned()),
        interval: Duration::from_secs(1),
        timeout: Duration::from_millis(500),
        failures: 3,
        start_timeout: Some(Duration::from_secs(120)),
        restart_after: None,
    }
}

#[test]
fn every_key_is_read() {
    let exists = |path: &str| HostPath::Exists(path.to_owned());
    let expected = ServiceSpec {
        name: service("orders-db"),
        labels: Default::default(),
        mode: Mode::Exclusive,
        pinned: false,
        min_ready: None,
        priority: 60,
        stop_timeout: Duration::from_secs(90),
        on_quorum_loss: OnQuorumLoss::Stop,
        suspend_for: None,
        enforcement: Enforcement::User,
        fenced_by_operator: true,
        replace_after: Duration::from_secs(7),
        failback: Failback::Auto,
        rto: Some(Duration::from_secs(5)),
        rpo: None,
        backup: Default::default(),
        placement: PlacementSpec {
            require: vec![one_of("disk", &["ssd"]), one_of("zone", &["a", "b"])],
            prefer: vec![Preference { label: one_of("zone", &["a"]), weight: 50 }],
            spread: Some("zone".to_owned()),

            with: vec![service("orders-cache")],
            apart: vec![service("reports-db")],
            after: vec![service("storage")],
            ..PlacementSpec::default()
        },
        resources: Resources { cpu_millis: 500, memory_mib: 512 },
        ports: [6379].into(),
        read_only_standbys: Default::default(),
        named_ports: Vec::new(),
        volumes: Vec::new(),
        scale: None,
        job: None,
        update: UpdatePolicy {
            release_timeout: None,
            max_parallel: 2,
            min_healthy: Duration::from_secs(10),
            on_failure: OnUpdateFailure::Revert,
            canary: 0,
        },
        restart: RestartPolicy {
            attempts: 4,
            window: Duration::from_secs(600),
            backoff_min: Duration::from_secs(2),
            backoff_max: Duration::from_secs(20),
        },
        tasks: vec![TaskSpec {
            name: TaskName::new("server").unwrap(),
            driver: Driver::Exec(redis()),
            shorthand: Default::default(),
            health: Some(redis_health()),
            needs: [exists("/srv/a"), exists("/srv/b"), HostPath::Mounted("/srv".to_owned())].into(),
            mounts: Vec::new(),
            restart: Restart::OnFailure,
            on_failure: OnTaskFailure::Restart,
            only_primary: false,
            role: None,
            files: Vec::new(),
            after: None,
            release: None,
        }],
        fence: None,
    };
    assert_eq!(read(FULL).unwrap(), [expected]);
}

#[test]
fn pinned_and_members_are_read_and_printed() {
    let text = "[[service]]\nname = 'db'\nmode = 'replicated'\npinned = true\n[[service.task]]\nname = 'server'\n\
                exec = { command = ['/bin/db'] }\nfiles = [{ path = 'peers', members = ['db'], content = '' }]";
    let specs = read(text).unwrap();
    let file = &specs[0].tasks[0].files[0];
    assert!(specs[0].pinned && file.is_template && file.members.contains(&service("db")));
    let printed: muster_core::spec::file::ServiceFile = specs.iter().collect();
    assert_eq!(Vec::<ServiceSpec>::try_from(printed).unwrap(), specs);
}

#[test]
fn a_variable_is_a_string_or_a_secret_reference() {
    let with = |value: &str| read(&format!("{SMALL}env = {{ A = {value} }}\n"));
    for (value, expected) in [
        ("{ secert = 'a' }", "unknown key 'secert' of variable in env: did you mean 'secret'?"),
        ("{ }", "task.t.exec.env.A.secret: is missing; write { secret = \"NAME\" }"),
        ("{ secret = 'A B' }", "'A B' is not a valid secret name"),
        ("{ secret = 'a', secret = 'b' }", "duplicate key"),
        ("7", "expected a string, or { secret = \"NAME\" }"),
    ] {
        let error = with(value).unwrap_err();
        assert!(error.contains(expected), "{value}: {error}");
    }
    let mut specs = with("'text'").unwrap();
    let exec = specs[0].tasks[0].driver.as_exec_mut().unwrap();
    exec.secrets.insert("A".to_owned(), secret("a"));
    let both = muster_core::spec::validate::check(&specs[0]).unwrap_err().to_string();
    assert_eq!(both, "task.t.exec.env: 'A' is set to both a string and a secret; keep one of them");
}

#[test]
fn omitted_keys_get_defaults_and_are_not_printed() {
    let specs = read(SMALL).unwrap();
    assert_eq!(specs[0], ServiceSpec::with_defaults(service("a"), Mode::Exclusive, specs[0].tasks.clone()));
    let printed = toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap();
    let expected = "[[service]]\nname = \"a\"\nmode = \"exclusive\"\n\n[[service.task]]\nname = \"t\"\n\n\
                    [service.task.exec]\ncommand = [\"/bin/a\"]\n";
    assert_eq!(printed, expected);
    let many = read(&SMALL.replace("name = 'a'", "name = 'a'\nmode = 'replicated'")).unwrap();
    assert_eq!(
        (many[0].mode, many[0].on_quorum_loss),
        (Mode::Replicated { count: 1 }, OnQuorumLoss::Continue)
    );
}

/// An error in the text is reported with its line and a description.
#[test]
fn wrong_keys_and_values_are_named_at_their_line() {
    for (from, to, message) in [
        ("priority", "priorty", "unknown key 'priorty' of service: did you mean 'priority'?"),
        ("priority", "requires_path", "'requires_path' of service: it is a key of [[service.task]]"),
        ("timeout = \"500ms\"", "tiemout = \"1s\"", "did you mean 'timeout'?"),
        ("spread  =", "colour  =", "unknown key 'colour' of placement; expected one of: require, prefer"),
        ("\"1m30s\"", "30", "expected a duration in quotes, such as \"30s\""),
        ("\"1m30s\"", "\"30\"", "'30' is not a duration"),
        ("\"2s..20s\"", "\"20s..2s\"", "'20s..2s' is not a duration range"),
        ("disk == ssd", "disk = ssd", "'disk = ssd', column 6: '=' is not an operator"),
        ("mode  = \"exclusive\"", "mode  = \"exlusive\"", "did you mean 'exclusive'?"),
        (
            "[service.task.exec]",
            "[service.task.docker]",
            "unknown driver 'docker': use [service.task.container]; available drivers: exec",
        ),
        (
            "tcp = \"127.0.0.1:6379\"",
            "grpc = \"x\"",
            "the check 'grpc' is not supported in this version; available: tcp, http, exec",
        ),
        ("\"orders-db\"", "\"Orders DB\"", "'Orders DB' is not a valid service name"),
    ] {
        let line = FULL.split(from).next().unwrap().matches('\n').count() + 1;
        let error = read(&FULL.replacen(from, to, 1)).unwrap_err();
        assert!(error.contains(message), "{to}: {error}");
        assert!(error.contains(&format!("line {line},")), "{to}: {error}");
    }
}

/// A semantic error is reported with the path of the key and a remedy.
#[test]
fn contradictions_are_named_with_their_path() {
    for (from, to, message) in [
        ("name  = \"orders-db\"", "", "service.#1.name: is missing; add name"),
        (
            "count = 1",
            "count = 2",
            "service.orders-db.count: only a replicated service has a count; remove it",
        ),
        ("mode  = \"exclusive\"", "mode  = \"replicated\"", "service.orders-db.enforcement: applies only"),
        ("weight = 50 ", "", "service.orders-db.placement.prefer.weight: is missing; add weight = 50"),
        ("weight = 50 ", "weight = 500 ", "service.orders-db.placement.prefer.weight: 500 is out of range"),
        ("tcp = \"127.0.0.1:6379\"", "", "service.orders-db.task.server.health: has no check"),
        (
            "timeout = \"500ms\"",
            "http = \"http://127.0.0.1/\"",
            "service.orders-db.task.server.health: has more than one check; keep one",
        ),
        (
            "\"/usr/bin/redis-server\"",
            "\"bin/redis\"",
            "task.server.exec.command: 'bin/redis' is a relative path",
        ),
        (
            "stop_signal = \"INT\"",
            "stop_signal = \"SIGTREM\"",
            "task.server.exec.stop_signal: 'SIGTREM' is not a supported stop signal; use TERM, INT",
        ),
        (
            "reload = \"HUP\"",
            "reload = \"HUPP\"",
            "task.server.exec.reload: 'HUPP' is not a supported reload signal",
        ),
        ("reload = \"HUP\"", "reload = []", "task.server.exec.reload: is empty"),
        ("reload = \"HUP\"", "reload = 1", "a signal such as \"HUP\", or a command as a list"),
        (
            "runtime_directory = \"redis\"",
            "runtime_directory = \"/run/redis\"",
            "task.server.exec.runtime_directory: '/run/redis' is not a valid directory name; write a name without a leading /",
        ),
        ("\"2G\"", "\"2\"", "task.server.exec.limits.memory_max: is less than 1M; write it as"),
        (
            "umask = \"0027\"",
            "umask = \"u=rwx\"",
            "task.server.exec.umask: 'u=rwx' is not a valid umask; write octal digits",
        ),
        (
            "\"/etc/default/redis\"",
            "\"redis.env\"",
            "task.server.exec.env_file: 'redis.env' is not an absolute path; start it with /",
        ),
        (
            "\"/sbin/ip\"",
            "\"ip\"",
            "task.server.exec.clean_up.command: does not start with the absolute path of a program",
        ),
    ] {
        assert!(FULL.contains(from), "{from}");
        let error = read(&FULL.replacen(from, to, 1)).unwrap_err();
        assert!(error.contains(message), "{to}: {error}");
    }
}

#[test]
fn delegation_is_rejected_by_validation_and_not_by_the_parser() {
    let delegating = SMALL.replace("['/bin/a']", "['/usr/bin/docker', 'run', 'redis']");
    // An existing spec may be applied again, so parsing does not include this check.
    let validate = |text: &str| delegate::check(&read(text).unwrap()[0]).map_err(|error| error.to_string());
    let refused = validate(&delegating).unwrap_err();
    assert!(refused.contains("task.t.exec.command: 'docker run' delegates its work"), "{refused}");
    assert_eq!(validate(&delegating.replace("name = 'a'", "name = 'a'\nfenced_by_operator = true")), Ok(()));
    assert_eq!(validate(&delegating.replace("name = 'a'", "name = 'a'\nmode = 'replicated'")), Ok(()));
    let no_driver = SMALL.replace("[service.task.exec]\ncommand = ['/bin/a']\n", "");
    assert!(read(&no_driver).unwrap_err().starts_with("service.a.task.t: is missing; add a driver table"));
}

#[test]
fn invalid_start_and_stop_settings_are_rejected_with_their_path() {
    for (from, to, message) in [
        (
            "requires_mount = \"/srv\"",
            "requires_mount = \"srv\"",
            "requires_mount: 'srv' is not an absolute path",
        ),
        ("\"2m\"", "\"0s\"", "task.server.health.start_timeout: is out of range"),
        ("start_timeout = \"2m\"", "restart_after = \"8d\"", "health.restart_after: is out of range"),
        ("tcp = \"127.0.0.1:6379\"", "path = \"/health\"", "health.path: needs a port of the service"),
        ("tcp = \"127.0.0.1:6379\"", "path = \"health\"", "health.path: is not a path"),
        ("tcp = \"127.0.0.1:6379\"", "path = \"/a\\r\\nHost: b\"", "health.path: is not a path"),
        (
            "restart = \"on-failure\"",
            "once = true\nrestart = \"never\"",
            "task.server.restart: has no effect with once = true",
        ),
        ("restart = \"on-failure\"", "once = true", "task: all tasks have once = true"),
    ] {
        assert!(FULL.contains(from), "{from}");
        let error = read(&FULL.replacen(from, to, 1)).unwrap_err();
        assert!(error.contains(message), "{to}: {error}");
    }
}

#[test]
fn a_key_given_twice_is_refused() {
    let twice = r#"{"service": [{"name": "a", "name": "b"}]}"#;
    assert!(
        serde_json::from_str::<ServiceFile>(twice)
            .unwrap_err()
            .to_string()
            .contains("duplicate field `name`")
    );
}

#[test]
fn the_keys_of_each_table_are_those_of_its_fields() {
    assert_eq!(ServiceFile::KEYS, ["service"]);
    assert!(ServiceEntry::KEYS.contains(&"stop_timeout"));
    assert!(TaskEntry::KEYS.contains(&"requires_mount"));
    assert!(HealthEntry::KEYS.contains(&"start_timeout"));
}

proptest! {
    #[test]
    fn specs_round_trip_in_every_format(specs in prop::collection::vec(spec(), 0..3)) {
        let file: ServiceFile = specs.iter().collect();
        let printed = toml::to_string(&file).unwrap();
        prop_assert_eq!(toml::from_str::<ServiceFile>(&printed).unwrap(), file.clone(), "{}", printed);
        let printed = serde_json::to_string_pretty(&file).unwrap();
        prop_assert_eq!(serde_json::from_str::<ServiceFile>(&printed).unwrap(), file.clone(), "{}", printed);
        let printed = serde_yaml_ng::to_string(&file).unwrap();
        prop_assert_eq!(serde_yaml_ng::from_str::<ServiceFile>(&printed).unwrap(), file.clone(), "{}", printed);
        for (syntax, printed) in [
            (Syntax::Toml, toml::to_string(&file).unwrap()),
            (Syntax::Json, serde_json::to_string(&file).unwrap()),
            (Syntax::Yaml, serde_yaml_ng::to_string(&file).unwrap()),
        ] {
            let read: ServiceFile = muster_text::parse(&printed, syntax).unwrap()[0].read().unwrap();
            prop_assert_eq!(&read, &file, "{}", printed);
        }
        prop_assert_eq!(Vec::<ServiceSpec>::try_from(file).unwrap(), specs);
    }
}
