use std::time::Duration;

use super::*;
use crate::id::{ServiceName, TaskName};
use crate::spec::{Driver, ExecSpec, HealthSpec, Mode};

fn service(command: &[&str], env: &[&str], check: Option<Check>) -> ServiceSpec {
    let exec = ExecSpec {
        command: command.iter().map(|word| (*word).to_owned()).collect(),
        env: env.iter().map(|name| ((*name).to_owned(), "x".to_owned())).collect(),
        ..ExecSpec::default()
    };
    let second = Duration::from_secs(1);
    let health = check.map(|check| HealthSpec {
        check,
        interval: second,
        timeout: second,
        failures: 3,
        start_timeout: None,
        restart_after: None,
    });
    let task = TaskSpec { health, ..TaskSpec::new(TaskName::new("main").unwrap(), Driver::Exec(exec)) };
    ServiceSpec::with_defaults(ServiceName::new("web").unwrap(), Mode::Exclusive, vec![task])
}

fn refusal(spec: &ServiceSpec) -> Option<String> {
    errors(spec).err().map(|error| error.to_string())
}

#[test]
fn invalid_health_check_addresses_are_rejected() {
    for address in ["127.0.0.1:1", "[::1]:80", "::1:80", "web:80", "my_db.example.com:65535"] {
        assert_eq!(refusal(&service(&["/a"], &[], Some(Check::Tcp(address.to_owned())))), None, "{address}");
    }
    for address in
        ["http://127.0.0.1:6379", ":6379", "127.0.0.1:0", "127.0.0.1", "a b:1", "[::1:80", "web:99999"]
    {
        let refused = refusal(&service(&["/a"], &[], Some(Check::Tcp(address.to_owned())))).unwrap();
        assert!(refused.starts_with("task.main.health.tcp: ") && refused.contains(address), "{refused}");
    }
    for url in
        ["http://127.0.0.1/", "http://web", "http://[::1]:80/a?b", "http://me:word@web:81/", "http://[::1]/"]
    {
        assert_eq!(refusal(&service(&["/a"], &[], Some(Check::Http(url.to_owned())))), None, "{url}");
    }
    for url in ["http://127.0.0.1:eighty/", "http:///a", "http://web:0/", "http://web/a b", "http://:80/"] {
        let refused = refusal(&service(&["/a"], &[], Some(Check::Http(url.to_owned())))).unwrap();
        assert!(refused.starts_with("task.main.health.http: ") && refused.contains(url), "{refused}");
    }
}

#[test]
fn a_command_line_as_program_name_is_rejected() {
    for program in ["/bin/sleep", "redis-server", "/opt/My App/run", "/opt/My Other App/bin/run"] {
        assert_eq!(refusal(&service(&[program, "a b"], &[], None)), None, "{program}");
    }
    for program in ["/bin/sleep 60", "java -jar lib/a.jar", "/bin/cat /etc/passwd", "/bin/sleep "] {
        let refused = refusal(&service(&[program], &[], None)).unwrap();
        assert!(refused.starts_with("task.main.exec.command: ") && refused.contains(program), "{refused}");
        let probe = Check::Exec(vec![program.to_owned()]);
        assert!(refusal(&service(&["/a"], &[], Some(probe))).unwrap().starts_with("task.main.health.exec: "));
    }
    let shell = Check::Exec(vec!["CMD-SHELL".to_owned(), "curl -f http://127.0.0.1/".to_owned()]);
    let refused = refusal(&service(&["/a"], &[], Some(shell))).unwrap();
    assert!(refused.ends_with("write [\"/bin/sh\", \"-c\", \"…\"]"), "{refused}");
}

#[test]
fn unexpanded_variables_cause_an_error_or_a_warning() {
    for (command, refused, warned) in [
        (&["/bin/sleep", "$A"][..], true, true),
        (&["/bin/sleep", "${A}"], true, true),
        (&["/bin/ls", "$HOME"], true, true),
        (&["java", "-jar", "a.jar", "--port=${A}"], false, true),
        (&["/bin/sh", "-c", "exec sleep $A"], false, false),
        (&["sudo", "-u", "web", "/bin/sh", "-c", "exec $A"], false, false),
        (&["/usr/bin/envsubst", "$A"], false, false),
        (&["/bin/sleep", "$B", "$", "${", "a$1"], false, false),
    ] {
        let spec = service(command, &["A"], None);
        assert_eq!((refusal(&spec).is_some(), !warnings(&spec).is_empty()), (refused, warned), "{command:?}");
    }
}

#[test]
fn a_variables_name_has_no_space() {
    let refused = refusal(&service(&["/a"], &["A "], None)).unwrap();
    assert_eq!(refused, "task.main.exec.env: the name 'A ' contains a space; remove the space");
    assert_eq!(refusal(&service(&["/a"], &["spring.port", "A-B"], None)), None);
}
