//! Parses YAML into one tree per document. Supports anchors and merge keys, and preserves the spelling of scalars.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, StrInput, Tag};

use super::tree::{Node, Value};
use super::{MAX_DEPTH, ParseError, look_alike, too_deep};

/// The limit on the data that aliases may repeat: the size of a large file. Nested aliases could otherwise exhaust the memory
/// from a few lines.
const MAX_REPEATED: usize = 16 * 1024 * 1024;
/// The merge key, which imports the members of another table.
const MERGE: &str = "<<";

pub(crate) fn parse(text: &str) -> Result<Vec<Node>, ParseError> {
    let parser = Parser::new_from_str(text);
    let mut reader = Reader { text, parser, anchors: HashMap::new(), repeated: 0 };
    let mut documents = Vec::new();
    loop {
        match reader.next()? {
            (Event::StreamEnd, _) => break,
            (Event::Nothing | Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd, _) => {}
            (event, line) => documents.push(reader.node(event, line, 0)?),
        }
    }
    documents.retain(|document| !matches!(document.value, Value::Nothing(_)));
    Ok(documents)
}

struct Reader<'t> {
    text: &'t str,
    parser: Parser<'t, StrInput<'t>>,
    anchors: HashMap<usize, Node>,
    repeated: usize,
}

impl<'t> Reader<'t> {
    fn next(&mut self) -> Result<(Event<'t>, usize), ParseError> {
        let next = self.parser.next_event().transpose().map_err(|error| wrong(self.text, &error))?;
        Ok(next.map_or((Event::StreamEnd, 1), |(event, span)| (event, span.start.line())))
    }

    fn node(&mut self, event: Event<'t>, line: usize, depth: usize) -> Result<Node, ParseError> {
        if depth > MAX_DEPTH {
            return Err(too_deep(line));
        }
        let (anchor, value) = match event {
            Event::Alias(anchor) => return self.repeat(anchor, line, depth),
            Event::Scalar(text, style, anchor, tag) => (anchor, scalar(text, style, tag.as_deref(), line)?),
            Event::SequenceStart(anchor, tag) => {
                known(tag.as_deref(), line)?;
                (anchor, self.list(depth)?)
            }
            Event::MappingStart(anchor, tag) => {
                known(tag.as_deref(), line)?;
                (anchor, self.table(depth)?)
            }
            _ => return Err(ParseError::at(line, "a value is missing")),
        };
        let node = Node { line, value };
        if anchor > 0 {
            self.count(&node, line)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn repeat(&mut self, anchor: usize, line: usize, depth: usize) -> Result<Node, ParseError> {
        let Some(node) = self.anchors.get(&anchor).cloned() else {
            return Err(ParseError::at(line, "an anchor refers to itself"));
        };
        if depth + height(&node) > MAX_DEPTH {
            return Err(too_deep(line));
        }
        self.count(&node, line)?;
        Ok(Node { line, ..node })
    }

    fn count(&mut self, node: &Node, line: usize) -> Result<(), ParseError> {
        self.repeated += weight(node);
        if self.repeated > MAX_REPEATED {
            return Err(ParseError::at(line, "aliases expand to too much data; write the values out"));
        }
        Ok(())
    }

    fn list(&mut self, depth: usize) -> Result<Value, ParseError> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(Value::List(items)),
                (event, line) => items.push(self.node(event, line, depth + 1)?),
            }
        }
    }

    fn table(&mut self, depth: usize) -> Result<Value, ParseError> {
        let mut members = Vec::new();
        let mut merged = Vec::new();
        loop {
            let (event, line) = self.next()?;
            if event == Event::MappingEnd {
                break;
            }
            let merges = matches!(&event, Event::Scalar(key, ScalarStyle::Plain, ..) if key == MERGE);
            let key = self.node(event, line, depth + 1)?;
            let (event, _) = self.next()?;
            let value = self.node(event, line, depth + 1)?;
            match key.value {
                _ if merges => merged.push(value),
                Value::Text(key) | Value::Plain(key) | Value::Nothing(key) => members.push((key, value)),
                _ => return Err(ParseError::at(line, "a key must be a string, not a list or a table")),
            }
        }
        let table = Value::table(members)?;
        if merged.is_empty() { Ok(table) } else { merge(table, merged) }
    }
}

fn wrong(text: &str, error: &ScanError) -> ParseError {
    let line = error.marker().line();
    // 'key:' without an ASCII space after it starts a plain scalar, so the parser fails only on the next line.
    let before = line.checked_sub(2).and_then(|before| text.lines().nth(before));
    match before.and_then(look_alike::found_space) {
        Some(problem) => ParseError::at(line - 1, problem),
        None => ParseError::syntax(text, line, error.info()),
    }
}

/// Adds the members of the merged tables that the table lacks. Earlier tables take precedence.
fn merge(table: Value, merged: Vec<Node>) -> Result<Value, ParseError> {
    let Value::Table(mut members) = table else { return Ok(table) };
    let mut has: BTreeSet<String> = members.iter().map(|(key, _)| key.clone()).collect();
    for from in merged {
        let line = from.line;
        let tables = if let Value::List(tables) = from.value { tables } else { vec![from] };
        for table in tables {
            let Value::Table(others) = table.value else {
                return Err(ParseError::at(
                    line,
                    "'<<' merges a table: write <<: *NAME, and mark that table with &NAME",
                ));
            };
            members.extend(others.into_iter().filter(|(key, _)| has.insert(key.clone())));
        }
    }
    Ok(Value::Table(members))
}

/// The number of levels below a node.
fn height(node: &Node) -> usize {
    let deepest = match &node.value {
        Value::Nothing(_) | Value::Plain(_) | Value::Unclear(_) | Value::Text(_) => None,
        Value::List(items) => items.iter().map(height).max(),
        Value::Table(members) => members.iter().map(|(_, node)| height(node)).max(),
    };
    deepest.map_or(0, |below| below + 1)
}

/// The approximate memory of a node, in bytes.
fn weight(node: &Node) -> usize {
    size_of::<Node>()
        + match &node.value {
            Value::Nothing(text) | Value::Plain(text) | Value::Unclear(text) | Value::Text(text) => {
                text.len()
            }
            Value::List(items) => items.iter().map(weight).sum(),
            Value::Table(members) => members.iter().map(|(key, node)| key.len() + weight(node)).sum(),
        }
}

/// Accepts YAML's core tags, which are redundant. Other tags are meant for another program, and are rejected.
fn known(tag: Option<&Tag>, line: usize) -> Result<(), ParseError> {
    match tag {
        Some(tag) if !tag.is_yaml_core_schema() => {
            Err(ParseError::at(line, format!("the tag {tag} is not supported; remove it")))
        }
        _ => Ok(()),
    }
}

fn scalar(
    text: Cow<'_, str>,
    style: ScalarStyle,
    tag: Option<&Tag>,
    line: usize,
) -> Result<Value, ParseError> {
    known(tag, line)?;
    let text = text.into_owned();
    let is_text = tag.map_or(style != ScalarStyle::Plain, |tag| tag.suffix == "str");
    Ok(match text.as_str() {
        _ if is_text => Value::Text(text),
        "" | "~" | "null" | "Null" | "NULL" => Value::Nothing(text),
        _ => Value::Plain(text),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(text: &str) -> Node {
        let mut documents = parse(text).unwrap();
        assert_eq!(documents.len(), 1, "{documents:?}");
        documents.remove(0)
    }

    #[test]
    fn every_node_keeps_its_line_number_and_spelling() {
        let tree = one("# first\na:\n- name: b\n  c: 1.10\n- [x, 'y', null, ~, 0755]\nd: |\n  e\n\n  f\n");
        for (path, line) in [("a", 2), ("a.b", 3), ("a.b.c", 4), ("a.#2", 5), ("a.#2.#3", 5), ("d", 6)] {
            assert_eq!(tree.nearest(path).line, line, "{path}");
        }
        assert_eq!(tree.nearest("a.b.c").value, Value::Plain("1.10".to_owned()));
        assert_eq!(tree.nearest("d").text(), Some("e\n\nf\n"));
        let values: Vec<_> = tree.nearest("a.#2").items().iter().map(|item| item.value.clone()).collect();
        let nothing = |text: &str| Value::Nothing(text.to_owned());
        let plain = |text: &str| Value::Plain(text.to_owned());
        let expected =
            [plain("x"), Value::Text("y".to_owned()), nothing("null"), nothing("~"), plain("0755")];
        assert_eq!(values, expected);
    }

    #[test]
    fn multiple_documents_are_read_and_empty_ones_skipped() {
        let texts: Vec<_> = parse("---\na\n---\n# nothing\n---\nb\n...\n").unwrap();
        assert_eq!(texts.iter().filter_map(Node::text).collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(parse("# nothing\n").unwrap(), []);
    }

    #[test]
    fn merge_keys_add_only_missing_keys() {
        let tree = one("a: &a {x: 1, y: 2}\nb: &b {y: 3, z: 4}\nc:\n  <<: [*a, *b]\n  x: 5\nd: {<<: *a}\n");
        for (path, text) in [("c.x", "5"), ("c.y", "2"), ("c.z", "4"), ("d.x", "1")] {
            assert_eq!(tree.nearest(path).text(), Some(text), "{path}");
        }
        assert!(parse("a: {<<: b}").unwrap_err().problem.contains("<<: *NAME"));
        assert_eq!(one("'<<': b").nearest("<<").text(), Some("b"));
    }

    #[test]
    fn syntax_errors_have_line_numbers() {
        for (text, line, problem) in [
            ("a: 1\nb: 2\na: 3\n", 3, "the key 'a' appears twice, first on line 1; remove one of them"),
            ("a: 1\nb: !secret c\n", 2, "the tag !secret is not supported; remove it"),
            ("a: 1\nb: &b [*b]\n", 2, "an anchor refers to itself"),
            ("a: 1\nb:\u{a0}2\nc: 3\n", 2, "found a no-break space (U+00A0); replace it with a plain space"),
            ("a: 1\n[b]: 1\n", 2, "a key must be a string, not a list or a table"),
        ] {
            let wrong = parse(text).unwrap_err();
            assert_eq!((wrong.line, wrong.problem.as_str()), (line, problem));
        }
        assert_eq!(parse("a: 1\nb: [c\n").unwrap_err().line, 3);
        assert!(parse(&"- ".repeat(1000)).unwrap_err().problem.contains("levels deep"));
    }

    #[test]
    fn an_alias_adds_its_levels_to_the_depth() {
        let nested = |inner: &str| format!("{}{inner}{}", "[".repeat(40), "]".repeat(40));
        let first = format!("a: &a {}\n", nested("x"));
        assert!(parse(&format!("{first}b: [*a]\n")).is_ok());
        assert!(parse(&format!("{first}b: {}\n", nested("*a"))).unwrap_err().problem.contains("levels deep"));
    }

    #[test]
    fn empty_values_count_towards_the_expansion() {
        let text = format!("a: &a [{}]\nb: [{}]\n", ["[]"; 1000].join(","), ["*a"; 1000].join(", "));
        assert!(parse(&text).unwrap_err().problem.contains("aliases expand to too much data"));
    }

    #[test]
    fn alias_expansion_is_bounded() {
        let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..20 {
            let names = vec![format!("*a{}", level - 1); 10].join(", ");
            text += &format!("a{level}: &a{level} [{names}]\n");
        }
        assert!(parse(&text).unwrap_err().problem.contains("aliases expand to too much data"));
    }
}
