//! Subcommands that need no cluster: `help`, `version` and `service validate`.

use crate::fake::Fake;
use crate::run::{Ended, ctl};

const FENCED: &str = "fenced_by_operator = true";
const REPLICATED: &str = "mode = 'replicated'\ncount = 3";

/// Calls `run` with a file that declares one service with these keys and one task with this driver table.
fn with_file(keys: &str, table: &str, run: impl FnOnce(&str) -> Ended) -> Ended {
    let file = tempfile::Builder::new().suffix(".toml").tempfile().unwrap();
    let text =
        format!("[[service]]\nname = 'a'\n{keys}\n[[service.task]]\nname = 't'\n[service.task.{table}\n");
    std::fs::write(&file, text).unwrap();
    run(file.path().to_str().unwrap())
}

/// Asserts the exit status of `validate` and a part of its stderr, which must be empty if `words` is.
#[track_caller]
fn validates(keys: &str, table: &str, status: i32, words: &str) {
    let Ended { code, stderr, .. } = with_file(keys, table, |file| ctl(&["service", "validate", "-f", file]));
    let is_expected = if words.is_empty() { stderr.is_empty() } else { stderr.contains(words) };
    assert!(code == status && is_expected, "{keys}\n{table}\nexited with status {code}: {stderr}");
}

fn volume(source: &str) -> String {
    format!("container]\nimage = 'app:1'\nvolumes = ['{source}:/there:ro']")
}

#[test]
fn help_and_version_print_the_same_as_their_options() {
    for (subcommand, option) in [
        (&["help"][..], &["--help"][..]),
        (&["help", "drain"], &["drain", "--help"]),
        (&["help", "service", "logs"], &["service", "logs", "--help"]),
        (&["service", "help", "logs"], &["service", "logs", "--help"]),
        (&["version"], &["--version"]),
    ] {
        let printed = ctl(subcommand).expect(0).stdout;
        assert!(printed.contains("musterctl"), "{subcommand:?}: {printed}");
        assert_eq!(printed, ctl(option).expect(0).stdout);
    }
    ctl(&["help", "nonsense"]).expect(64);
}

#[test]
fn exclusive_services_refuse_work_that_outlives_the_task() {
    let agent = |name: &str| format!("ocf]\nagent = 'other:{name}'");
    for (table, cause) in [
        ("unit]\nname = 'nfs-server'".to_owned(), "nfs-server.service delegates its work to the kernel"),
        ("unit]\nname = '/nowhere/wg-quick@wg0.service'".to_owned(), "delegates its work to the kernel"),
        (
            "exec]\ncommand = ['/usr/sbin/rpc.nfsd', '8']".to_owned(),
            "'rpc.nfsd' delegates its work to the kernel",
        ),
        (
            "exec]\ncommand = ['sh', '-c', 'drbdadm primary r0']".to_owned(),
            "'drbdadm primary' delegates its work to the kernel",
        ),
        (
            volume("/var/run/docker.sock"),
            "volumes: '/var/run/docker.sock' lets the container delegate work to a container engine",
        ),
        (volume("/run/user/1000/podman/podman.sock"), "delegate work to a container engine, where"),
        (volume("/var/run//podman/"), "delegate work to a container engine, where"),
        (agent("ibm-cloud-vpc-move-fip"), "delegates its work to another machine"),
        (agent("powervs-move-ip"), "delegates its work to another machine"),
        (agent("osceip"), "delegates its work to another machine"),
        (agent("podman-etcd"), "delegates its work to a container engine"),
        (agent("Xinetd"), "delegates its work to a daemon outside the task"),
        (agent("symlink"), "delegates its work to a link in the host's file system"),
    ] {
        validates("", &table, 78, cause);
        for keys in [FENCED, REPLICATED] {
            with_file(keys, &table, |file| ctl(&["service", "validate", "-f", file])).expect(0);
        }
    }
    validates("", &volume("/run/postgresql/.s.PGSQL.5432"), 0, "");
    let undone =
        "exec]\ncommand = ['/usr/sbin/rpc.nfsd']\nclean_up = { command = ['/usr/sbin/rpc.nfsd', '0'] }";
    validates("", undone, 0, "");
}

#[test]
fn exclusive_services_warn_about_work_that_may_outlive_the_task() {
    for (table, warning) in [
        ("ocf]\nagent = 'acme:thing'".to_owned(), "task.t.ocf.agent: acme:thing is not known to be safe"),
        ("ocf]\nagent = 'acme:redis'".to_owned(), "acme:redis is not known to be safe"),
        (volume("/var/run"), "'/var/run' contains the container engine's socket"),
        (volume("/"), "'/' contains the container engine's socket"),
    ] {
        validates("", &table, 0, warning);
        validates(FENCED, &table, 0, "");
        validates(REPLICATED, &table, 0, "");
    }
    validates("", "ocf]\nagent = 'heartbeat:Dummy'", 0, "");
}

#[test]
fn unit_with_an_unknown_name_is_validated_by_its_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("files.service");
    let table = format!("unit]\nname = {path:?}");
    for (program, status, words) in [
        (
            "/usr/sbin/rpc.nfsd",
            78,
            "'rpc.nfsd' in this host's files.service delegates its work to the kernel",
        ),
        ("/opt/set-up", 0, "files.service stays active without a process"),
    ] {
        let unit = format!("[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart={program}\n");
        std::fs::write(&path, unit).unwrap();
        validates("", &table, status, words);
        validates(FENCED, &table, 0, "");
        let apply = |file: &str| Fake::start().ctl(&["service", "apply", "--detach", "-f", file]);
        let warned = with_file("", &table, apply).expect(0).stderr;
        assert!(warned.contains(words), "{warned}");
    }
}

#[test]
fn replicas_with_a_fixed_port_need_ports_or_max_per_node() {
    let checked = |check: &str| format!("exec]\ncommand = ['/bin/a']\n[service.task.health]\n{check}");
    for (check, port) in
        [("tcp = '127.0.0.1:7000'", 7000), ("tcp = '[::1]:7001'", 7001), ("http = 'http://localhost/up'", 80)]
    {
        validates(REPLICATED, &checked(check), 0, &format!("add ports = [{port}] to [service.resources]"));
    }
    let local = checked("tcp = '127.0.0.1:7000'");
    for keys in ["resources = { ports = [7000] }", "placement = { max_per_node = 1 }"] {
        validates(&format!("{REPLICATED}\n{keys}"), &local, 0, "");
    }
    validates("", &local, 0, "");
    validates("mode = 'everywhere'", &local, 0, "");
    validates(REPLICATED, &checked("tcp = '192.0.2.1:7000'"), 0, "");
}

#[test]
fn keys_from_other_tools_get_the_right_suggestion() {
    validates("", "exec]\ncommand = ['/bin/a']\nuser = 'www:www'", 78, "group = \"GROUP\"");
    validates("", "container]\nimage = 'app:1'\nuser = 'www:www'", 0, "");
    validates("", "docker]\nimage = 'app:1'", 78, "use [service.task.container]");
    validates("", "systemd]\nname = 'a'", 78, "use [service.task.unit]");
}

#[test]
fn a_port_is_an_integer_in_any_notation_or_auto() {
    let validate = |port: &str, status, words| {
        let keys = format!("port = [{{ name = 'http', port = {port} }}]");
        validates(&keys, "exec]\ncommand = ['/bin/true']", status, words);
    };
    for port in ["8080", "8_080", "0x1f90", "'auto'"] {
        validate(port, 0, "");
    }
    validate("70000", 78, "a number from 1 to 65535");
    validate("'8080'", 78, "write a number without quotes");
}
