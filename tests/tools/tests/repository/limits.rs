//! Every value in `docs/reference/limits.md` equals the constant that its row names in an HTML comment.

use std::fs;
use std::time::Duration;

/// The value of a limit.
#[derive(Debug, PartialEq, Eq)]
enum Value {
    /// A count, or a size in bytes.
    Number(u64),
    Time(Duration),
}

/// The cells of every table row, without the tables' headers and separator lines.
fn rows(page: &str) -> impl Iterator<Item = Vec<&str>> {
    let lines = page.lines().filter(|line| line.starts_with('|') && !line.starts_with("|---"));
    let rows = lines.map(|line| line.trim_matches('|').split('|').map(str::trim).collect::<Vec<_>>());
    rows.filter(|row| row.first() != Some(&"Limit"))
}

/// Parses a value as the page shows it: `4,096`, `4 MiB`, `3 s`.
fn parse(text: &str) -> Option<Value> {
    let (digits, unit) = text.split_once(' ').unwrap_or((text, ""));
    let number: u64 = digits.replace(',', "").parse().ok()?;
    let size = |factor| number.checked_mul(factor).map(Value::Number);
    let time = |millis| number.checked_mul(millis).map(Duration::from_millis).map(Value::Time);
    match unit {
        "" | "bytes" => size(1),
        "KiB" => size(1 << 10),
        "MiB" => size(1 << 20),
        "TiB" => size(1 << 40),
        "ms" => time(1),
        "s" => time(1000),
        "min" => time(60 * 1000),
        "days" => time(24 * 3600 * 1000),
        _ => None,
    }
}

/// Evaluates a constant's expression: an integer expression, or a `Duration` made from one.
fn evaluate(expression: &str) -> Option<Value> {
    let Some((function, rest)) = expression.split_once('(') else {
        return integer(expression).map(Value::Number);
    };
    let argument = integer(rest.strip_suffix(')')?)?;
    match function {
        "Duration::from_secs" => Some(Value::Time(Duration::from_secs(argument))),
        "Duration::from_millis" => Some(Value::Time(Duration::from_millis(argument))),
        _ => None,
    }
}

/// Evaluates integer literals joined by `*` and `<<`. As in Rust, `*` binds more tightly.
fn integer(expression: &str) -> Option<u64> {
    if let Some((left, right)) = expression.rsplit_once("<<") {
        let factor = 2_u64.checked_pow(u32::try_from(integer(right)?).ok()?)?;
        return integer(left)?.checked_mul(factor);
    }
    if let Some((left, right)) = expression.rsplit_once('*') {
        return integer(left)?.checked_mul(integer(right)?);
    }
    expression.trim().replace('_', "").parse().ok()
}

/// The expression that defines the constant `name` in a source file.
fn definition<'a>(source: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = source.split_once(&format!("const {name}: "))?;
    let (statement, _) = rest.split_once(';')?;
    statement.split_once('=').map(|(_, expression)| expression.trim())
}

#[test]
fn documented_limits_match_the_code() {
    let root = crate::repository();
    let page = fs::read_to_string(root.join("docs/reference/limits.md")).expect("the page");
    let mut checked = 0;
    for row in rows(&page) {
        let [limit, value, effect] = row[..] else { panic!("a row without three columns: {row:?}") };
        let comment = effect.strip_suffix(" -->").and_then(|text| text.split_once("<!-- "));
        let (_, constant) = comment.unwrap_or_else(|| panic!("{limit}: no comment names the constant"));
        let ["", name, " in ", file, ""] = constant.split('`').collect::<Vec<_>>()[..] else {
            panic!("{limit}: expected `NAME` in `FILE`, found {constant}")
        };
        let source = fs::read_to_string(root.join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
        let expression = definition(&source, name).unwrap_or_else(|| panic!("{file} has no constant {name}"));
        let in_code = evaluate(expression).unwrap_or_else(|| panic!("{name}: cannot evaluate {expression}"));
        let on_page = parse(value).unwrap_or_else(|| panic!("{limit}: cannot parse {value}"));
        assert_eq!(on_page, in_code, "{limit}: the page says {value}, but {name} in {file} is {expression}");
        checked += 1;
    }
    assert!(checked > 60, "{checked} limits were found on the page");
}

#[test]
fn the_shutdown_script_and_the_cluster_agree_on_when_a_node_is_shutting_down() {
    let read = |file: &str| fs::read_to_string(crate::repository().join(file)).expect(file);
    let script = read("deploy/systemd/handoff");
    let seconds = script.lines().find_map(|line| line.strip_prefix("soon=")).expect("the variable");
    let expected = format!("Duration::from_secs({seconds})");
    assert_eq!(definition(&read("node/core/src/state/node.rs"), "SHUTDOWN_TIME"), Some(expected.as_str()));
}

#[test]
fn readable_values_equal_their_expressions() {
    let number = Value::Number;
    let millis = |millis| Value::Time(Duration::from_millis(millis));
    for (text, expression, value) in [
        ("100,000", "100_000", number(100_000)),
        ("1,200 bytes", "1200", number(1200)),
        ("64 KiB", "64 * 1024", number(65_536)),
        ("4 MiB", "4 << 20", number(4_194_304)),
        ("192", "3 << 2 * 3", number(192)),
        ("250 ms", "Duration::from_millis(250)", millis(250)),
        ("3 s", "Duration::from_millis(3_000)", millis(3000)),
        ("10 min", "Duration::from_secs(600)", millis(600_000)),
        ("7 days", "Duration::from_secs(7 * 24 * 3600)", millis(604_800_000)),
    ] {
        assert_eq!(parse(text).as_ref(), Some(&value), "{text}");
        assert_eq!(evaluate(expression), Some(value), "{expression}");
    }
}

#[test]
fn unsupported_values_and_expressions_are_rejected() {
    for text in ["", "many", "4 MB", "1.5 s", "4 << 20"] {
        assert_eq!(parse(text), None, "{text}");
    }
    for expression in ["", "2 * MAX_VOTERS", "1 + 1", "1 << 64", "Duration::from_nanos(1)"] {
        assert_eq!(evaluate(expression), None, "{expression}");
    }
}
