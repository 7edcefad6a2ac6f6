use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Deserialize;

use super::*;
use crate::{parse, parse_toml};

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct All {
    text: String,
    number: u32,
    small: Option<i8>,
    yes: bool,
    list: Vec<String>,
    table: BTreeMap<String, String>,
    one_of: Option<OneOf>,
    address: Option<SocketAddr>,
    more: Vec<Self>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OneOf {
    This,
}

fn wrong(text: &str, syntax: Syntax) -> ParseError {
    parse(text, syntax).unwrap()[0].read::<All>().unwrap_err()
}

#[test]
fn numbers_and_booleans_are_accepted_as_strings() {
    let text = "text = 1.10\nnumber = 0x1_0\nsmall = -1\nyes = true\nlist = [\"a\", 60, false]\none_of = \"this\"\n\
                table = { PORT = 8080 }\naddress = \"127.0.0.1:1\"\n";
    let expected = All {
        text: "1.10".into(),
        number: 16,
        small: Some(-1),
        yes: true,
        list: vec!["a".into(), "60".into(), "false".into()],
        table: [("PORT".to_owned(), "8080".to_owned())].into(),
        one_of: Some(OneOf::This),
        address: Some(([127, 0, 0, 1], 1).into()),
        more: Vec::new(),
    };
    assert_eq!(parse_toml(text).unwrap().read::<All>(), Ok(expected));
}

#[test]
fn null_yields_the_default() {
    let text =
        "{\"number\": null, \"small\": null, \"yes\": null, \"list\": null, \"table\": null, \"more\": null}";
    assert_eq!(parse(text, Syntax::Json).unwrap()[0].read::<All>(), Ok(All::default()));
    let in_a_list = parse("list: [null, ~, a]", Syntax::Yaml).unwrap()[0].read::<All>().unwrap();
    assert_eq!(in_a_list.list, ["null", "~", "a"], "it is no list of nothing");
}

#[test]
fn errors_have_a_line_a_path_and_a_remedy() {
    for (text, line, path, expected) in [
        ("\ntext = 2024-01-31", 2, "text", "write \"2024-01-31\""),
        ("number = \"3\"", 1, "number", "write the number without quotes: 3"),
        ("number = \"two\"", 1, "number", "\"two\" is not an integer from 0 to 4294967295"),
        ("small = 300", 1, "small", "300 is not an integer from -128 to 127"),
        ("number = 1.5", 1, "number", "1.5 is not an integer"),
        ("yes = \"true\"", 1, "yes", "write one of them, without quotes"),
        ("list = \"a b\"", 1, "list", "expected a list: write [\"a b\"]"),
        ("list = 3", 1, "list", "is a single value, expected a list: write [3]"),
        ("table = \"a\"", 1, "table", "is \"a\", expected a map"),
        ("table = [\"A=b\"]", 1, "table", "expected a table: write { A = \"…\" }"),
        ("[[more]]\n[more.table]\nA = []", 3, "more.#1.table.A", "is a list, expected a string"),
        ("[[more]]\n[more.more]", 2, "more.#1.more", "expected a list of tables: write [[more.more]]"),
        ("one_of = \"that\"", 1, "one_of", "unknown variant `that`"),
        ("address = \"web:1\"", 1, "address", "\"web:1\": invalid socket address syntax"),
        ("\nnothing = 1", 2, "", "unknown field `nothing`"),
    ] {
        let wrong = wrong(text, Syntax::Toml);
        assert_eq!((wrong.line, wrong.path.join(".").as_str()), (line, path), "{text}: {wrong}");
        assert!(wrong.problem.contains(expected), "{text}: {wrong}");
    }
    assert!(wrong("more: {yes: true}", Syntax::Yaml).problem.contains("start its first line with '- '"));
    assert!(wrong("table: [A=b]", Syntax::Yaml).problem.contains("write A: \"…\""));
    assert!(wrong("{\"more\": {}}", Syntax::Json).problem.contains("put it in brackets"));
}

#[test]
fn an_integer_with_a_leading_zero_is_rejected() {
    assert_eq!(
        ["0", "-0", "+7", "0o17", "0b11", "1_000"].map(parse_integer),
        [0, 0, 7, 15, 3, 1000].map(Some)
    );
    assert_eq!(["0755", "", "-", "--1", "0x-1", "1.0", "é", "0x"].map(parse_integer), [None; 8]);
}
