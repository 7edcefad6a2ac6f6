//! Tests the tables of the drivers other than `exec`: valid settings are parsed and printed, and impossible ones are reported.

use super::*;

const ADDRESS: &str =
    "[[service]]\nname = 'a'\n[[service.task]]\nname = 't'\n[service.task.vip]\naddress = '10.0.0.50'\n";

#[test]
fn a_vip_is_read_and_printed() {
    for (address, interface) in [("10.0.0.50", ""), ("fd00::50", "interface = 'eth0'\n")] {
        let specs = read(&(ADDRESS.replace("10.0.0.50", address) + interface)).unwrap();
        let printed = toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap();
        assert!(printed.contains(&format!("[service.task.vip]\naddress = \"{address}\"\n")), "{printed}");
        assert_eq!(read(&printed), Ok(specs));
    }
}

#[test]
fn the_network_keys_of_a_vip_are_printed_and_need_their_feature_level() {
    for keys in ["interface = 'eth1'\nprefix_length = 24", "gateway = '10.0.0.1'", "conflict_check = false"] {
        let file = ADDRESS.replace("name = 't'", "name = 't'\non_failure = 'move'") + keys;
        let specs = read(&file).unwrap();
        assert_eq!(specs[0].needs().count(), 0, "rules of older levels depend on the needs");
        let printed = toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap();
        assert!(printed.contains(&keys.replace('\'', "\"")), "{printed}");
        assert_eq!(read(&printed), Ok(specs));
    }
}

#[test]
fn an_invalid_vip_is_rejected() {
    for (from, to, message) in [
        ("address = '10.0.0.50'", "", "task.t.vip.address: is missing; add address"),
        (
            "10.0.0.50",
            "10.0.0.50/24",
            "vip.address: '10.0.0.50/24' is not an IP address; write only the address",
        ),
        (
            "10.0.0.50",
            "127.0.0.1",
            "vip.address: 127.0.0.1 is not an address at which other machines can reach a host",
        ),
        ("10.0.0.50", "fe80::1", "vip.address: fe80::1 is not an address at which other machines"),
        (
            "10.0.0.50'",
            "10.0.0.50'\ninterface = 'eth 0'",
            "vip.interface: 'eth 0' is not a valid interface name",
        ),
        ("50'", "50'\nprefix_length = 24", "vip.prefix_length: needs an interface"),
        ("50'", "50'\nprefix_length = 33", "vip.prefix_length: 33 is out of range; use 1 to 32"),
        ("50'", "50'\ngateway = 'router'", "vip.gateway: 'router' is not an IP address"),
        ("50'", "50'\ngateway = 'fe80::1'", "vip.gateway: fe80::1 is not of the same IP version"),
        ("50'", "50'\ngateway = '10.0.0.50'", "vip.gateway: 10.0.0.50 is the virtual IP itself"),
        ("name = 'a'", "name = 'a'\nmode = 'replicated'", "task.t.vip: requires an exclusive service"),
        (
            "[service.task.vip]",
            "[service.task.exec]\ncommand = ['/bin/a']\n[service.task.vip]",
            "task.t: has more than one driver table",
        ),
    ] {
        let error = read(&ADDRESS.replace(from, to)).unwrap_err();
        assert!(error.contains(message), "{to}: {error}");
    }
}

fn with_table(table: &str) -> String {
    format!("[[service]]\nname = 'a'\n[[service.task]]\nname = 't'\n[service.task.{table}\n")
}

#[test]
fn units_and_agents_are_read_and_printed() {
    for (table, printed, needs) in [
        (
            "unit]\nname = 'redis'",
            "[service.task.unit]\nname = \"redis.service\"",
            "has no unit redis.service",
        ),
        ("unit]\nname = '/srv/a@b.service'", "name = \"/srv/a@b.service\"", "has no unit /srv/a@b.service"),
        (
            "ocf]\nagent = 'redis'\nparameters = { port = 6379 }\ninterval = '5s'",
            "agent = \"heartbeat:redis\"\ninterval = \"5s\"\n\n[service.task.ocf.parameters]\nport = \"6379\"",
            "has no /usr/lib/ocf/resource.d/heartbeat/redis",
        ),
        ("ocf]\nagent = 'ocf::shop:web'", "agent = \"shop:web\"", "has no /usr/lib/ocf/resource.d/shop/web"),
    ] {
        let specs = read(&with_table(table)).unwrap();
        assert_eq!(specs[0].needs().next().map(|need| need.to_string()).as_deref(), Some(needs));
        let text = toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap();
        assert!(text.contains(printed), "{text}");
        assert_eq!(read(&text), Ok(specs));
    }
}

#[test]
fn invalid_units_and_ocf_agents_are_rejected() {
    for (table, message) in [
        ("unit]", "task.t.unit.name: is missing; add the name"),
        ("unit]\nname = 'a.socket'", "task.t.unit.name: 'a.socket' is not a service unit"),
        ("unit]\nname = 'a@.service'", "'a@.service' is not a service unit"),
        ("unit]\nname = 'b/a.service'", "'b/a.service' is not a service unit"),
        ("unit]\nname = 'a b'", "'a b.service' is not a service unit"),
        ("ocf]", "task.t.ocf.agent: is missing"),
        ("ocf]\nagent = 'heartbeat:../redis'", "'heartbeat:../redis' is not a valid resource agent name"),
        ("ocf]\nagent = 'redis'\nparameters = { 'a b' = 'c' }", "'a b' is not a valid parameter name"),
        ("ocf]\nagent = 'redis'\ninterval = '8d'", "interval"),
        ("ocf]\nagent = 'redis'\nmonitor_timeout = '8d'", "monitor_timeout"),
    ] {
        let error = read(&with_table(table)).unwrap_err();
        assert!(error.contains(message), "{table}: {error}");
    }
}

/// Agents that duplicate a feature of Muster, or whose work would outlive a lease.
#[test]
fn unsuitable_ocf_agents_are_rejected_by_name() {
    let validate = |agent: &str| {
        let spec = read(&with_table(&format!("ocf]\nagent = '{agent}'"))).unwrap().remove(0);
        let result = lint::errors(&spec).and_then(|()| delegate::check(&spec));
        result.err().map(|error| format!("{}; {}", error.problem, error.remedy)).unwrap_or_default()
    };
    for (agent, message) in [
        ("IPaddr2", "use [service.task.vip]"),
        ("Filesystem", "requires_mount"),
        ("galera", "needs Pacemaker to assign roles"),
        ("pingd", "only publishes attributes"),
        ("VirtualDomain", "delegates its work to a hypervisor"),
        ("exportfs", "delegates its work to the kernel"),
        ("aws-vpc-move-ip", "delegates its work to another machine"),
    ] {
        assert!(validate(agent).contains(message), "{agent}: {}", validate(agent));
    }
    for agent in ["redis", "nginx", "pgsql", "apache", "Dummy"] {
        assert_eq!(validate(agent), "", "{agent}");
    }
}

const CONTAINER: &str = r#"
[[service]]
name = "a"
mode = "exclusive"

[[service.task]]
name = "t"

[service.task.container]
image = "docker.io/library/redis:7"
command = ["redis-server", "--appendonly", "yes"]
entrypoint = ["/entry"]
user = "999:999"
directory = "/data"
ports = ["127.0.0.1:6379:6379", "53:53/udp"]
volumes = ["/srv/redis:/data", "cache:/cache:ro"]
network = "bridge"
stop_signal = "INT"
memory_max = "512M"
cpu_max = "150%"
engine = "docker"
pull = "never"

[service.task.container.env]
TZ = "UTC"

[service.task.container.secrets]
redis_password = "redis-password"

[service.task.health]
exec = ["redis-cli", "ping"]
"#;

#[test]
fn a_container_is_read_and_printed() {
    let specs = read(CONTAINER).unwrap();
    assert_eq!(specs[0].secrets().count(), 1);
    assert_eq!(toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap().trim(), CONTAINER.trim());
    let explicit = format!("{CONTAINER}interval = \"5s\"\ntimeout = \"5s\"\n");
    assert_eq!(read(&explicit), Ok(specs), "each command costs an engine much more than a host");
}

#[test]
fn secret_variables_logins_and_service_ports_need_level_15() {
    for (from, to, secrets) in [
        ("\"UTC\"", "{ secret = \"tz\" }", 2),
        ("pull = \"never\"", "registry_login = { secret = \"login\" }", 1),
        ("127.0.0.1:", "service:", 1),
    ] {
        let specs = read(&CONTAINER.replacen(from, to, 1)).unwrap();
        assert_eq!(specs[0].secrets().count(), secrets);
        assert_eq!(read(&toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap()), Ok(specs));
    }
}

#[test]
fn an_invalid_container_is_rejected() {
    for (from, to, message) in [
        ("image = \"docker.io/library/redis:7\"", "", "task.t.container.image: is missing; add image"),
        ("redis:7", "redis 7", "container.image: 'docker.io/library/redis 7' is not a valid image reference"),
        ("53:53/udp", "53", "container.ports: '53' is not a valid port mapping"),
        ("53:53/udp", "127.0.0.1:6379:80", "container.ports: publishes 6379 twice"),
        ("\"bridge\"", "\"host\"", "container.ports: has no effect in this network mode"),
        ("cache:/cache:ro", "/cache", "container.volumes: '/cache' is not a valid volume"),
        ("cache:/cache:ro", "../x:/cache", "container.volumes: '../x:/cache' is not a valid volume"),
        ("cache:/cache:ro", "cache:/cache:rx", "container.volumes: 'cache:/cache:rx' is not a valid volume"),
        ("redis_password =", "\"../a\" =", "container.secrets: '../a' is not a valid file name"),
        (
            "TZ = \"UTC\"",
            "MUSTER_X = { secret = \"tz\" }",
            "container.env: 'MUSTER_X' starts with the prefix",
        ),
        ("pull = \"never\"", "registry_login = {}", "container.registry_login.secret: is missing"),
        (
            "TZ =",
            "MUSTER_X =",
            "container.env: 'MUSTER_X' starts with the prefix reserved for Muster's environment variables",
        ),
        ("\"512M\"", "\"5M\"", "container.memory_max: is less than 6M"),
        ("\"INT\"", "\"STOPP\"", "container.stop_signal: 'STOPP' is not a supported stop signal"),
        ("\"docker\"", "\"crio\"", "unknown value 'crio' of engine"),
    ] {
        assert!(CONTAINER.contains(from), "{from}");
        let error = read(&CONTAINER.replacen(from, to, 1)).unwrap_err();
        assert!(error.contains(message), "{to}: {error}");
    }
}

#[test]
fn every_example_is_valid() {
    let examples = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/examples")).unwrap();
    let files =
        examples.map(|entry| entry.unwrap().path()).filter(|path| path.extension() == Some("toml".as_ref()));
    let checked = files.map(|path| {
        // Only musterctl reads the source of a task's file.
        let specs = read(&std::fs::read_to_string(&path).unwrap().replace("\nsource = ", "\ncontent = "));
        assert!(specs.is_ok(), "{}: {specs:?}", path.display());
    });
    assert!(checked.count() >= 8);
}

#[test]
fn container_options_are_read_printed_and_checked() {
    let file = |keys: &str| {
        format!(
            "[[service]]\nname = 'a'\n[[service.task]]\nname = 't'\n[service.task.container]\nimage = 'i'\n{keys}"
        )
    };
    let specs = read(&file(
        "cap_add = ['cap_net_admin']\nulimits = { nofile = 5, core = '0:unlimited' }\ndevices = ['/dev/a:r']",
    ))
    .unwrap();
    let printed = toml::to_string(&specs.iter().collect::<muster_core::spec::file::ServiceFile>()).unwrap();
    assert!(printed.contains("\"NET_ADMIN\"") && printed.contains("\"0:unlimited\""), "{printed}");
    assert_eq!(read(&printed).unwrap(), specs);
    assert!(
        specs[0].needs().any(|need| need.path() == "/dev/a"),
        "a host without the device is not eligible"
    );
    for (keys, expected) in [
        ("cap_drop = ['a b']", "container.cap_drop"),
        ("tmpfs = ['tmp']", "container.tmpfs"),
        ("devices = ['/dev/a:/dev/b:x']", "container.devices"),
        ("aliases = ['a:1.2.3.4']", "container.aliases"),
        ("sysctls = { 'vm.swappiness' = '1' }", "set it on the host"),
        ("network = 'host'\nsysctls = { 'net.ipv4.ip_forward' = '1' }", "set it on the host"),
        ("ulimits = { files = 1 }", "container.ulimits"),
        ("ulimits = { nofile = '2:1' }", "the soft limit exceeds the hard limit"),
        ("ulimits = { nofile = 'many' }", "is not a limit"),
        ("labels = { 'muster.task' = 'a' }", "container.labels"),
        ("pids_max = 0", "container.pids_max"),
    ] {
        let error = read(&file(keys)).unwrap_err();
        assert!(error.contains(expected), "{keys}: {error}");
    }
}

#[test]
fn a_sandbox_is_read_printed_and_checked() {
    let task = |table: &str| format!("[[service]]\nname = 'a'\n[[service.task]]\nname = 't'\n{table}");
    let file = |keys: &str| {
        task(&format!("[service.task.exec]\ncommand = ['/bin/a']\n[service.task.exec.sandbox]\n{keys}"))
    };
    for (text, expected) in [
        (file("capability_bounding_set = []"), "capability_bounding_set = []"),
        (file("system_call_filter = ['@system-service', '~@mount:EPERM']"), "~@mount:EPERM"),
        (file("private_users = true\nproc_subset = 'pid'"), "private_users = true"),
        (task("[service.task.unit]\nname = 'a'\nsandbox = false"), "sandbox = false"),
        (task("[service.task.ocf]\nagent = 'redis'\nmonitor_timeout = '2m'"), "monitor_timeout = \"2m\""),
    ] {
        let specs = read(&text).unwrap();
        let printed =
            toml::to_string(&specs.iter().collect::<muster_core::spec::file::ServiceFile>()).unwrap();
        assert!(printed.contains(expected), "{printed}");
        assert_eq!(read(&printed).unwrap(), specs);
    }
    assert_eq!(
        read(&file("private_tmp = false")).unwrap()[0].tasks[0].driver.as_exec().unwrap().sandbox,
        None
    );
    for keys in [
        "capability_bounding_set = ['CAP_FLY']",
        "protect_system = 'no'",
        "proc_subset = 'all'",
        "read_only_paths = ['etc']",
        "read_write_paths = ['/a/../b']",
        "bind_paths = ['/a:b']",
        "restrict_address_families = ['INET']",
        "system_call_filter = ['@nothing']",
        "system_call_filter = ['read write']",
        "system_call_architectures = 'x86'",
    ] {
        let error = read(&file(keys)).unwrap_err();
        assert!(error.contains(&format!("sandbox.{}", keys.split(' ').next().unwrap())), "{keys}: {error}");
    }
}
