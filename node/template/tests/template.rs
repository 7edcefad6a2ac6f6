//! Tests of rendering, checking and redaction.

use std::collections::BTreeMap;

use muster_core::id::{NodeId, SecretName, ServiceName, SlotId};
use muster_core::spec::FileSpec;
use muster_template::{Endpoint, Inputs, QUICK_CHECK_BYTES, TemplateError, check, redact, render};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

const SECRET: &str = "hunter2<&>Xyzzy";

fn service(name: &str) -> ServiceName {
    ServiceName::new(name).expect("a valid name")
}

fn secret(name: &str) -> SecretName {
    SecretName::new(name).expect("a valid name")
}

fn file(content: &str) -> FileSpec {
    FileSpec {
        path: "index.html".to_owned(),
        content: content.into(),
        is_template: true,
        secrets: [secret("db-password")].into(),
        endpoints: [service("web"), service("idle")].into(),
        ..FileSpec::default()
    }
}

#[test]
fn members_are_visible_only_to_a_file_that_declares_them() {
    let undeclared = file("{% for m in members['db'] %}{{ m.index }}@{{ m.address_port.http }} {% endfor %}");
    assert!(check(&undeclared).unwrap_err().problem.contains("to the file's 'members'"));
    let declared = FileSpec { members: [service("db")].into(), secrets: [].into(), ..undeclared };
    assert_eq!(check(&declared), Ok(()));
    assert_eq!(render(&declared, &inputs(2), &[].into()).unwrap(), "0@10.0.0.1:8080 1@[fd00::1]:8080 ");
}

fn inputs(count: u64) -> Inputs {
    let endpoint = |index: u64| Endpoint {
        name: format!("web-{index}"),
        index,
        node: format!("n{index}"),
        address: if index == 1 { "fd00::1" } else { "10.0.0.1" }.parse().expect("a valid address"),
        ports: [("http".to_owned(), 8080)].into(),
        role: if index == 1 { "replica" } else { "" }.to_owned(),
    };
    Inputs {
        ports: [("http".to_owned(), 20_417)].into(),
        slot: SlotId { service: service("proxy"), index: 2 },
        node: "n7".to_owned(),
        address: "fd00::7".parse().ok(),
        labels: [("zone".to_owned(), "a".to_owned())].into(),
        files_dir: "/run/files".to_owned(),
        members: [(service("db"), (0..count).map(endpoint).collect())].into(),
        endpoints: ["web", "other"].map(|name| (service(name), (0..count).map(endpoint).collect())).into(),
    }
}

fn rendered(content: &str) -> Result<String, TemplateError> {
    let names = [secret("db-password"), secret("other")];
    render(&file(content), &inputs(2), &names.iter().map(|name| (name, SECRET)).collect())
}

#[test]
fn every_value_is_rendered_without_escaping() {
    let template = "{{ service }} {{ instance }} {{ index }} {{ files_dir }} {{ ports.http }} {{ secrets['db-password'] }}\n\
                    {{ node.name }} {{ node.address }} {{ node.host }} {{ node.labels.zone }}\n  \
                    {% for e in endpoints.web %}\n\
                    {{ e.name }} {{ e.index }} {{ e.node }} {{ e.address }} {{ e.ports.http }} {{ e.address_port.http }} {{ e.role }}.\n  \
                    {% endfor %}\n\
                    {{ endpoints.idle | length }}\n";
    let expected = "proxy proxy/2 2 /run/files 20417 hunter2<&>Xyzzy\nn7 fd00::7 [fd00::7] a\n\
                    web-0 0 n0 10.0.0.1 8080 10.0.0.1:8080 .\nweb-1 1 n1 fd00::1 8080 [fd00::1]:8080 replica.\n0\n";
    assert_eq!(check(&file(template)), Ok(()));
    assert_eq!(rendered(template).unwrap(), expected);
}

#[test]
fn a_plain_file_is_not_interpreted() {
    let plain = FileSpec { content: "{{ {% x".into(), ..FileSpec::default() };
    assert_eq!(check(&plain), Ok(()));
    assert_eq!(render(&plain, &inputs(0), &BTreeMap::new()).unwrap(), "{{ {% x");
}

#[test]
fn undefined_and_undeclared_values_fail_with_their_line() {
    for expression in ["secrets.other", "endpoints.other", "node.labels.rack", "endpoints.web[0].ports.ftp"] {
        let error = rendered(&format!("first\n{{{{ {expression} }}}}")).unwrap_err();
        assert!(error.to_string().starts_with("line 2: undefined value"), "{expression}: {error}");
    }
    let error = render(&file("text"), &inputs(0), &BTreeMap::new()).unwrap_err();
    assert_eq!(error.to_string(), "secret db-password is not available");
}

#[test]
fn an_unknown_service_has_no_endpoints() {
    let (state, slot) = (muster_fixtures::newest(), SlotId { service: service("proxy"), index: 0 });
    let inputs = Inputs::new(&state, NodeId(1), &slot, &[file("")], String::new());
    assert_eq!((inputs.node.as_str(), &inputs.endpoints[&service("web")]), ("n1", &Vec::new()));
}

#[test]
fn the_check_finds_mistakes_in_code_only() {
    for (content, expected) in [
        ("a\n{% for %}", "line 2: syntax error"),
        ("secrets['x']\n\n{{ secrets['x'] }}", "line 3: secrets[\"x\"] is not declared"),
        ("{% for e in endpoints[\"a.b-c\"] %}{% endfor %}", "line 1: endpoints[\"a.b-c\"] is not declared"),
        ("{{ endpoints.db }}", "line 1: endpoints[\"db\"] is not declared"),
        ("nodes\n{{ nodes.name }}", "line 2: 'nodes' is not defined"),
    ] {
        let error = check(&file(content)).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{content}: {error}");
    }
    for content in [
        "{{ secrets['db-password'] }} secrets.x {# secrets.x #} {% raw %}{{ secrets.x }}{% endraw %} {{ 'secrets.x' }}",
        "{% if index %}{% set a = 1 %}{% else %}{% set a = 2 %}{% endif %}{{ a }}",
        "{% for n in range(3) %}{{ loop.index }}{{ endpoints[service] }}{% endfor %}",
        "{% macro line(e) %}{{ e }}{{ caller() }}{% endmacro %}{% call line(1) %}x{% endcall %}",
    ] {
        assert_eq!(check(&file(content)), Ok(()), "{content}");
    }
}

#[test]
fn a_thousand_endpoints_fit_in_the_limits() {
    let line = "{% for e in endpoints.web %}server {{ e.name }} {{ e.address_port.http }} check # {{ e.node }}\n{% endfor %}";
    let file = FileSpec { secrets: [].into(), ..file(&line.repeat(10)) };
    assert_eq!(render(&file, &inputs(1000), &BTreeMap::new()).unwrap().lines().count(), 10_000);
}

#[test]
fn excessive_templates_fail() {
    for content in [
        "{{ 'x' * 99999999 }}",
        "{{ 'x' * 5000000 }}",
        "{{ ([1] * 99999999) | list }}",
        "{{ '%999999999d' | format(1) }}",
        "{{ 'a\nb' | indent(9999999999) }}",
        "{{ [1] | batch(9999999999, 0) | list }}",
        "{{ [1] | slice(9999999999) | list }}",
        "{% set n = namespace(s='x') %}{% for _ in range(99) %}{% set n.s = n.s ~ n.s %}{% endfor %}",
        "{% for _ in range(9999) %}{% for _ in range(9999) %}{% endfor %}{% endfor %}",
        "{% macro again() %}{{ again() }}{% endmacro %}{{ again() }}",
    ] {
        assert!(rendered(content).is_err(), "{content}");
    }
}

#[test]
fn the_check_evaluates_nothing_large_and_survives_long_expressions() {
    assert_eq!(
        check(&file("{{ ([[1] * 99999999] * 99999999) ~ '' }} {{ 2 ** 3 * 4 }} * {{ range(*[1]) }}")),
        Ok(())
    );
    for link in ["+index", ".a", "|e", "()"] {
        let content = format!("{{{{ index{} }}}}", link.repeat(QUICK_CHECK_BYTES / link.len()));
        assert_eq!(check(&file(&content)), Ok(()), "{link}");
    }
}

#[test]
fn quoted_and_escaped_parts_of_secrets_are_redacted() {
    let output = "unknown directive \"Xyzzy\" in hunter2%3C%26%3EXyzzy, pin 42";
    assert_eq!(redact(output, [SECRET, "42\n", ""]), "unknown directive \"***\" in ***%3C%26%3E***, pin ***");
}

fn templates() -> impl Strategy<Value = String> {
    let value = "(s|s|s|index|node|endpoints\\.web|nothing|'é'|\\[s\\]|\\{s: s\\}|secrets\\.x|3)";
    let step = "( \\| (int|float|abs|first|sum|items|tojson|map\\(s\\)|select\\(s\\)|attr\\(s\\)|format\\(s\\)|round\\(s\\))|\\[s\\]|\\(s\\)| [-+*/~<] s|\\.a)";
    let code = format!("\\{{\\{{ {value}{step}{{0,3}} \\}}\\}}");
    let noise =
        "(\\{\\{|\\}\\}|\\{%|%\\}|\\{#|#\\}| if | endif |secrets|endpoints|\\[\"|\"\\]|\\.|é|\n|x){0,8}";
    let pieces =
        prop_oneof![4 => proptest::string::string_regex(&code).expect("a valid pattern"), 1 => noise];
    prop::collection::vec(pieces, 1..3)
        .prop_map(|pieces| format!("{{% set s = secrets['db-password'] %}}{}", pieces.concat()))
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(12), failure_persistence: None, ..Config::default() })]

    #[test]
    fn rendering_is_repeatable_and_errors_contain_no_secret(content in templates()) {
        let result = rendered(&content);
        prop_assert_eq!(&result, &rendered(&content));
        for error in [result.err(), check(&file(&content)).err()].into_iter().flatten() {
            prop_assert!(!error.problem.contains("hunter2") && !error.problem.contains("engine failed"), "{}", error);
        }
    }

    #[test]
    fn text_without_tags_is_unchanged(text in "[^{]*") {
        prop_assert_eq!(check(&file(&text)), Ok(()));
        prop_assert_eq!(rendered(&text), Ok(text));
    }

    #[test]
    fn no_secret_survives_redaction(secret in "[a-cé-]{1,9}", parts in prop::collection::vec("[a-cé -]{0,6}", 2..5)) {
        let redacted = redact(&parts.join(&secret), [secret.as_str()]);
        prop_assert!(!redacted.contains(&secret), "{}", redacted);
    }
}
