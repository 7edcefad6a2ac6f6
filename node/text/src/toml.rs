//! Parses TOML into a tree.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::tree::{Node, Value};
use super::{ParseError, quoted};

/// The offsets of the line ends in a text.
pub(crate) struct Lines(Vec<usize>);

impl Lines {
    pub(crate) fn of(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(at, _)| at).collect())
    }

    /// The line of a byte, from 1.
    pub(crate) fn at(&self, byte: usize) -> usize {
        self.0.partition_point(|end| *end < byte) + 1
    }
}

pub(crate) fn parse(text: &str) -> Result<Node, ParseError> {
    let lines = Lines::of(text);
    let error = match DeTable::parse(text) {
        Ok(table) => return Ok(Node { line: 1, value: members(table.get_ref(), text, &lines) }),
        Err(error) => error,
    };
    let span = error.span().unwrap_or_default();
    let line = lines.at(span.start);
    if error.message() == "duplicate key" {
        let key = text.get(span).unwrap_or_default();
        return Err(ParseError::at(line, format!("the key '{key}' appears twice; remove one of them")));
    }
    let written = text.lines().nth(line - 1).unwrap_or_default();
    let problem = suggest_fix(written).unwrap_or_else(|| error.message().to_owned());
    Err(ParseError::syntax(text, line, &problem))
}

fn members(table: &DeTable<'_>, text: &str, lines: &Lines) -> Value {
    let member = |(key, item): (&Spanned<_>, &Spanned<DeValue<'_>>)| {
        let name: &std::borrow::Cow<'_, str> = key.get_ref();
        (
            name.clone().into_owned(),
            Node { line: lines.at(key.span().start), value: value(item, text, lines) },
        )
    };
    let mut members: Vec<(String, Node)> = table.iter().map(member).collect();
    // The parser sorts them by name, but the first error in the file must be reported first.
    members.sort_by_key(|(_, node)| node.line);
    Value::Table(members)
}

fn value(value: &Spanned<DeValue<'_>>, text: &str, lines: &Lines) -> Value {
    let written = || text.get(value.span()).unwrap_or_default();
    match value.get_ref() {
        DeValue::String(text) => Value::Text(text.clone().into_owned()),
        DeValue::Integer(_) | DeValue::Float(_) => Value::number(written()),
        DeValue::Boolean(_) => Value::Plain(written().to_owned()),
        DeValue::Datetime(_) => Value::Unclear(written().to_owned()),
        DeValue::Array(items) => {
            let node = |item: &Spanned<DeValue<'_>>| Node {
                line: lines.at(item.span().start),
                value: self::value(item, text, lines),
            };
            Value::List(items.iter().map(node).collect())
        }
        DeValue::Table(table) => members(table, text, lines),
    }
}

/// Suggests a correction for a line that is not valid TOML.
fn suggest_fix(line: &str) -> Option<String> {
    let Some((key, value)) = line.split_once('=') else {
        let (key, value) = line.split_once(": ")?;
        let is_key = |key: &str| key.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
        let value = if value.starts_with(['"', '[', '{']) { value.to_owned() } else { quoted(value.trim()) };
        return is_key(key.trim())
            .then(|| format!("is YAML syntax in a TOML file: write {} = {value}", key.trim()));
    };
    let key = key.trim();
    let value = value.split(" #").next().unwrap_or_default().trim();
    if value.is_empty() || value.contains(['"', '\'', '{']) {
        return None;
    }
    if let Some(items) = value.strip_prefix('[') {
        let items: Vec<String> =
            items.strip_suffix(']')?.split(',').map(|item| quoted(item.trim())).collect();
        return Some(format!("strings need quotes: {key} = [{}]", items.join(", ")));
    }
    let lower = value.to_lowercase();
    if matches!(lower.as_str(), "true" | "false") {
        return (lower != value).then(|| format!("write {key} = {lower}"));
    }
    DeValue::parse(value).err().map(|_| format!("a string needs quotes: {key} = {}", quoted(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_has_its_line_number() {
        let text =
            "b = 1\n[[s]]\nname = \"x.y\"\n[s.t]\nlist = [\n  1.10,\n  2024-01-31,\n]\n[[s]]\nname = \"z\"\n";
        let tree = parse(text).unwrap();
        for (path, line) in [
            ("", 1),
            ("b", 1),
            ("s.x.y", 2),
            ("s.x.y.name", 3),
            ("s.x.y.t", 4),
            ("s.x.y.t.list.#2", 7),
            ("s.#2", 9),
            ("s.z.name", 10),
            ("s.z.nothing", 9),
            ("nothing", 1),
        ] {
            assert_eq!(tree.nearest(path).line, line, "{path}");
        }
        let kinds: Vec<_> = tree.nearest("s.x.y.t.list").items().iter().map(|item| &item.value).collect();
        assert_eq!(kinds, [&Value::Plain("1.10".into()), &Value::Unclear("2024-01-31".into())]);
    }

    #[test]
    fn syntax_errors_suggest_a_correction() {
        for (line, expected) in [
            ("name = nginx", "a string needs quotes: name = \"nginx\""),
            ("stop_timeout = 30s  # half a minute", "a string needs quotes: stop_timeout = \"30s\""),
            ("command = [/bin/sleep, 60]", "strings need quotes: command = [\"/bin/sleep\", \"60\"]"),
            ("failback = True", "write failback = true"),
            ("name: web", "is YAML syntax in a TOML file: write name = \"web\""),
            ("name = “web”", "“ is a typographic quote; write \""),
            ("\u{a0} name = \"web\"", "found a no-break space (U+00A0); replace it with a plain space"),
            ("a = \"again\"", "the key 'a' appears twice; remove one of them"),
        ] {
            let wrong = parse(&format!("a = \"’\" # ’\n{line}\n")).unwrap_err();
            assert_eq!((wrong.line, wrong.problem.as_str()), (2, expected));
        }
        for line in ["name = \"nginx", "= 3", "[a", "a = {b}"] {
            let wrong = parse(line).unwrap_err();
            assert!(!wrong.problem.contains("need") && wrong.line == 1, "{line}: {wrong}");
        }
    }
}
