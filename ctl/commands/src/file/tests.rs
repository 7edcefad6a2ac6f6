use muster_core::spec::ExecSpec;
use nix::sys::time::TimeValLike;
use nix::time::ClockId;

use super::*;

const GOOD: &str = r#"[[service]]
name = "a"
[[service.task]]
name = "main"
[service.task.exec]
command = ["/bin/sleep", "1"]

[[service]]
name = "b"
mode = "replicated"
count = 2
[[service.task]]
name = "main"
[service.task.exec]
command = ["/bin/sleep", "1"]
"#;

fn problem(file: &str, text: &str) -> String {
    parse(file, text).unwrap_err().to_string()
}

#[test]
fn a_file_may_hold_several_services() {
    let all = parse("x.toml", GOOD).unwrap();
    let found: Vec<(&str, usize)> = all.iter().map(|d| (d.spec.name.as_str(), d.line)).collect();
    assert_eq!(found, [("a", 1), ("b", 8)]);
}

#[test]
fn an_unknown_key_has_its_line_and_the_nearest_known_one() {
    let text = GOOD.replace("mode = ", "mod = ");
    let text = problem("x.toml", &text);
    assert!(
        text.starts_with("x.toml:10: service b: unknown key 'mod' of service: did you mean 'mode'?"),
        "{text}"
    );
}

#[test]
fn a_wrong_type_has_its_line_and_key() {
    let text = problem("x.toml", &GOOD.replace("count = 2", "count = \"two\""));
    assert_eq!(text, "x.toml:11: service b: count: \"two\" is not an integer from 0 to 4294967295");
}

#[test]
fn a_wrong_value_has_its_line_and_key() {
    let text = problem("x.toml", &GOOD.replacen("[\"/bin/sleep\", \"1\"]", "[\"bin/sleep\"]", 1));
    assert_eq!(text, "x.toml:6: service a: task.main.exec.command: 'bin/sleep' is a relative path");
    let text = problem("x.toml", &GOOD.replace("count = 2", "count = 0"));
    assert!(text.starts_with("x.toml:11: service b: count: 0 is out of range"), "{text}");
}

#[test]
fn missing_key_is_reported_at_its_table() {
    let text =
        problem("x.toml", &GOOD.replacen("[service.task.exec]\ncommand = [\"/bin/sleep\", \"1\"]\n", "", 1));
    assert!(text.starts_with("x.toml:3: service a: task.main: is missing"), "{text}");
}

#[test]
fn broken_syntax_has_its_line() {
    let text = problem("x.toml", &GOOD.replace("name = \"b\"", "name = b"));
    assert!(text.starts_with("x.toml:9: "), "{text}");
    let text = problem("x.json", "{\n  \"service\": [\n}");
    assert!(text.starts_with("x.json:3: "), "{text}");
    let text = problem("x.yaml", "service:\n- name: [a\n");
    assert!(text.starts_with("x.yaml:"), "{text}");
}

#[test]
fn json_and_yaml_have_the_same_structure() {
    let json = r#"{"service": [{"name": "a", "task": [{"name": "m", "exec": {"command": ["/bin/true"]}}]}]}"#;
    assert_eq!(parse("x.json", json).unwrap().len(), 1);
    assert_eq!(parse("stdin", json).unwrap().len(), 1);
    let yaml = "service:\n- name: a\n  task:\n  - name: m\n    exec:\n      command: [/bin/true]\n";
    assert_eq!(parse("x.yaml", yaml).unwrap()[0].line, 2);
    assert_eq!(parse("stdin", yaml).unwrap().len(), 1);
    let text = problem("x.yaml", &yaml.replace("/bin/true", "bin/true"));
    assert!(text.starts_with("x.yaml:6: service a: task.m.exec.command"), "{text}");
    let text = problem("x.yaml", &yaml.replace("exec:", "exce:"));
    assert!(
        text.starts_with("x.yaml:5: service a: task.m: ") && text.contains("did you mean 'exec'"),
        "{text}"
    );
}

#[test]
fn output_of_show_parses_as_a_service_file() {
    let shown = |name: &str| {
        let spec = format!(
            "{{\"name\": \"{name}\", \"task\": [{{\"name\": \"m\", \"exec\": {{\"command\": [\"/a\"]}}}}]}}"
        );
        format!("{{\n  \"name\": \"{name}\", \"instances\": [],\n  \"spec\": {spec}\n}}")
    };
    let yaml = yaml_with("command: [/a]").replace("service:\n- ", "instances: []\nspec:\n  ");
    for (file, text, names) in [
        ("x.json", shown("a"), &["a"][..]),
        ("stdin", format!("[\n{},\n{}\n]", shown("a"), shown("b")), &["a", "b"]),
        ("stdin", format!("[{}]", shown("a")), &["a"]),
        ("x.yaml", yaml, &["a"]),
    ] {
        let found = parse(file, &text).unwrap_or_else(|error| panic!("{error} in\n{text}"));
        assert_eq!(found.iter().map(|d| d.spec.name.as_str()).collect::<Vec<_>>(), names, "{text}");
    }
    // A service file may mention instances.
    assert_eq!(parse("x.toml", &format!("# two instances\n{GOOD}")).unwrap().len(), 2);
}

#[test]
fn an_empty_file_and_a_missing_one_are_named() {
    assert_eq!(problem("x.toml", ""), "x.toml:1: service: the file defines no service");
    let missing = load(&["/nonexistent/x.toml".to_owned()]).unwrap_err();
    assert_eq!(missing.exit(), Exit::BadFile);
    assert!(missing.to_string().starts_with("/nonexistent/x.toml: "));
}

#[test]
fn a_service_that_is_declared_twice_is_refused_with_both_places() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path("1.toml"), GOOD).unwrap();
    std::fs::write(path("2.toml"), GOOD.replace("\"a\"", "\"c\"")).unwrap();
    let text = load(&[path("1.toml"), path("2.toml")]).unwrap_err().to_string();
    let (one, two) = (path("1.toml"), path("2.toml"));
    assert_eq!(text, format!("{two}:8: service b is defined twice, first at {one}:8"));
}

/// One service with this in its task, in TOML and in YAML.
fn toml_with(exec: &str) -> String {
    format!("[[service]]\nname = \"a\"\n[[service.task]]\nname = \"m\"\n[service.task.exec]\n{exec}\n")
}

fn yaml_with(exec: &str) -> String {
    format!("service:\n- name: a\n  task:\n  - name: m\n    exec:\n      {exec}\n")
}

fn exec(file: &str, text: &str) -> ExecSpec {
    let found = parse(file, text).unwrap_or_else(|error| panic!("{error} in\n{text}"));
    let exec = found[0].spec.tasks[0].driver.as_exec().unwrap();
    exec.clone()
}

#[test]
fn windows_line_ends_and_encodings_change_nothing() {
    let text = toml_with("command = [\"/bin/sh\", \"-c\", \"\"\"\nexec sleep 60\n\"\"\"]");
    let windows = text.replace('\n', "\r\n");
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    for bytes in [windows.clone().into_bytes(), utf16(&format!("\u{feff}{windows}"))] {
        let found = parse_bytes("x.toml", &bytes).unwrap();
        let exec = found[0].spec.tasks[0].driver.as_exec().unwrap();
        assert_eq!(exec.command[2], "exec sleep 60\n");
    }
    let json = "\u{feff}{\"service\":[{\"name\":\"a\",\"task\":[{\"name\":\"m\",\"exec\":{\"command\":[\"/a\"]}}]}]}";
    for file in ["x.json", "X.JSON", "stdin"] {
        assert_eq!(parse_bytes(file, json.as_bytes()).unwrap().len(), 1);
    }
    let mut legacy = toml_with("command = [\"/a\"]\nenv = { A = \"gr?n\" }").into_bytes();
    legacy.iter_mut().filter(|byte| **byte == b'?').for_each(|byte| *byte = 0xFC);
    let wrong = parse_bytes("x.toml", &legacy).unwrap_err().to_string();
    assert!(wrong.starts_with("x.toml:7: is not UTF-8 text; save the file as UTF-8"), "{wrong}");
}

#[test]
fn a_file_without_an_extension_is_known_by_its_first_line() {
    let certificate =
        "command = [\"/a\"]\nenv = { CA = \"\"\"\n-----BEGIN CERTIFICATE-----\nservice: x\n\"\"\" }";
    assert!(exec("stdin", &toml_with(certificate)).env["CA"].starts_with("-----BEGIN"));
    let yaml = yaml_with("command: [/a]");
    for text in [yaml.clone(), format!("# YAML = this\n\n---\n{yaml}"), format!("%YAML 1.2\n---\n{yaml}")] {
        assert_eq!(exec("stdin", &text).command, ["/a"]);
    }
}

#[test]
fn numbers_and_booleans_are_accepted_as_strings() {
    let toml = toml_with(
        "command = [\"/bin/sleep\", 60]\nuser = 1000\nenv = { PORT = 8080, DEBUG = true, V = 1.10 }",
    );
    let yaml = yaml_with("{command: [/bin/sleep, 60], user: 1000, env: {PORT: 8080, DEBUG: true, V: 1.10}}");
    let json = "{\"service\":[{\"name\":\"a\",\"placement\":null,\"rto\":null,\"task\":[{\"name\":\"m\",\"exec\":{\"command\":\
                [\"/bin/sleep\",60],\"user\":1000,\"env\":{\"PORT\":8080,\"DEBUG\":true,\"V\":1.10}}}]}]}";
    for (file, text) in [("x.toml", toml.as_str()), ("x.yaml", &yaml), ("x.json", json)] {
        let exec = exec(file, text);
        assert_eq!((exec.command[1].as_str(), exec.user.as_deref()), ("60", Some("1000")), "{file}");
        let env: Vec<_> = exec.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(env, ["DEBUG=true", "PORT=8080", "V=1.10"], "{file}");
    }
    let signal = exec("x.toml", &toml_with("command = [\"/a\"]\nstop_signal = \"sigterm\"")).stop_signal;
    assert_eq!(signal.as_deref(), Some("SIGTERM"));
}

#[test]
fn yaml_may_have_several_documents_and_merge_keys() {
    let one = yaml_with("command: [/a]");
    let two = format!("---\n{one}---\n{}", one.replace("name: a", "name: b"));
    let found: Vec<_> =
        parse("x.yaml", &two).unwrap().iter().map(|d| (d.spec.name.to_string(), d.line)).collect();
    assert_eq!(found, [("a".to_owned(), 3), ("b".to_owned(), 10)]);
    let merged = one.replace("- name: a", "- &base\n  name: a") + "- <<: *base\n  name: b\n";
    let found = parse("x.yaml", &merged).unwrap();
    assert_eq!((found.len(), found[0].spec.tasks == found[1].spec.tasks), (2, true));
}

#[test]
fn messages_name_the_cause() {
    let json = "{\"service\":[{\"name\":\"web\",\"count\":\"3\",\"mode\":\"replicated\",\"task\":[]}]}";
    for (file, text, expected) in [
        ("x.yaml", yaml_with("env: {A: b, A: c}").as_str(), "6: the key 'A' appears twice"),
        ("x.toml", "[[service]]\nname = nginx\n", "2: a string needs quotes: name = \"nginx\""),
        (
            "x.toml",
            "[service]\nname = \"a\"\n",
            "1: service: is a table, expected a list of tables: write [[service]]",
        ),
        ("x.toml", "[[service]]\nname = “web”\n", "2: “ is a typographic quote; write \""),
        (
            "x.toml",
            "[[service]]\n\u{a0} name = \"web\"\n",
            "2: found a no-break space (U+00A0); replace it with a plain space",
        ),
        (
            "x.toml",
            &toml_with("env = { SINCE = 2024-01-31 }"),
            "6: service a: task.m.exec.env.SINCE: 2024-01-31 is not a string unless it is quoted; write \"2024-01-31\"",
        ),
        ("x.json", json, "1: service web: count: \"3\" is a string; write the number without quotes: 3"),
        (
            "x.toml",
            &toml_with("command = \"/bin/sleep 60\""),
            "6: service a: task.m.exec.command: '/bin/sleep 60' is a string, expected a list: write [\"/bin/sleep\", \"60\"]",
        ),
        (
            "x.yaml",
            &yaml_with("env: [A=b]"),
            "6: service a: task.m.exec.env: is a list, expected a table: write A: \"…\"",
        ),
        (
            "x.yaml",
            "services:\n  web:\n    image: nginx\n",
            "1: this is a Compose file; apply it without other files, or convert it with 'musterctl service import x.yaml'",
        ),
        ("stdin", "[Unit]\nDescription=Web server\n", "1: this is a systemd unit"),
    ] {
        let message = problem(file, text);
        assert!(message.starts_with(&format!("{file}:{expected}")), "{message}");
    }
}

#[test]
fn lint_error_is_reported_at_its_line() {
    let text = toml_with("command = [\"/bin/sleep 60\"]");
    let objection = parse("x.toml", &text).unwrap()[0].objection().unwrap().to_string();
    assert!(
        objection
            .starts_with("x.toml:6: service a: task.m.exec.command: '/bin/sleep 60' is a whole command line"),
        "{objection}"
    );
}

#[test]
fn a_file_that_is_too_large_is_refused_and_not_cut() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x.toml");
    std::fs::write(&path, GOOD.to_owned() + &"#\n".repeat(8 * 1024 * 1024)).unwrap();
    let refused = load(&[path.display().to_string()]).unwrap_err().to_string();
    assert!(refused.ends_with("the file is larger than 16 MiB"), "{refused}");
}

/// The CPU time for reading this many services, in microseconds: the minimum of several attempts.
fn cost(file: &str, services: usize, write: fn(usize) -> String) -> i64 {
    let text: String = (0..services).map(write).collect();
    let text = if file == "x.yaml" { format!("service:\n{text}") } else { text };
    let now = || ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap().num_microseconds();
    let time = |_| {
        let begin = now();
        assert_eq!(parse(file, &text).unwrap().len(), services);
        now() - begin
    };
    (0..3).map(time).min().unwrap()
}

#[test]
fn parse_time_is_linear_in_the_number_of_services() {
    let toml: fn(usize) -> String =
        |at| toml_with("command = [\"/a\"]\nenv = { PORT = 1 }").replace("\"a\"", &format!("\"s{at}\""));
    let yaml: fn(usize) -> String = |at| {
        let text = yaml_with("{command: [/a], env: {PORT: 1}}").replace("name: a", &format!("name: s{at}"));
        text.trim_start_matches("service:\n").to_owned()
    };
    for (file, write) in [("x.toml", toml), ("x.yaml", yaml)] {
        let (few, many) = (cost(file, 500, write), cost(file, 5000, write));
        println!("{file}: 500 services {few} us, 5000 services {many} us");
        assert!(many < 30 * few, "{file}: 500 services {few} us, 5000 services {many} us");
    }
}
