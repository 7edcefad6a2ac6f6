//! Parses JSON into a tree, preserving line numbers and the spelling of numbers. `serde_json` checks the syntax first.

use serde::de::IgnoredAny;

use super::tree::{Node, Value};
use super::{MAX_DEPTH, ParseError, too_deep};

pub(crate) fn parse(text: &str) -> Result<Node, ParseError> {
    if let Err(error) = serde_json::from_str::<IgnoredAny>(text) {
        // Parsing into a value gives a more precise error.
        let error = serde_json::from_str::<serde_json::Value>(text).err().unwrap_or(error);
        let message = error.to_string();
        // Remove serde's position, because ours is reported separately.
        let problem = message.rsplit_once(" at line ").map_or(message.as_str(), |(problem, _)| problem);
        let written = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default().trim_start();
        let is_comment = ["//", "/*", "#"].iter().any(|begin| written.starts_with(begin));
        let problem =
            if is_comment { "JSON does not allow comments; remove this one, or use YAML" } else { problem };
        return Err(ParseError::syntax(text, error.line(), problem));
    }
    Reader { rest: text, line: 1 }.node(0)
}

struct Reader<'t> {
    rest: &'t str,
    line: usize,
}

impl<'t> Reader<'t> {
    /// Skips white space, and returns the next byte without consuming it.
    fn peek(&mut self) -> u8 {
        let rest = self.rest.trim_start_matches([' ', '\t', '\r', '\n']);
        self.take(self.rest.len() - rest.len());
        rest.bytes().next().unwrap_or_default()
    }

    fn take(&mut self, bytes: usize) -> &'t str {
        let (taken, rest) = self.rest.split_at_checked(bytes).unwrap_or((self.rest, ""));
        self.line += taken.bytes().filter(|byte| *byte == b'\n').count();
        self.rest = rest;
        taken
    }

    fn node(&mut self, depth: usize) -> Result<Node, ParseError> {
        let first = self.peek();
        let line = self.line;
        if depth > MAX_DEPTH {
            return Err(too_deep(line));
        }
        let value = match first {
            b'{' => self.table(depth)?,
            b'[' => self.list(depth)?,
            b'"' => Value::Text(self.text()?),
            _ => self.plain(),
        };
        Ok(Node { line, value })
    }

    fn table(&mut self, depth: usize) -> Result<Value, ParseError> {
        let mut members = Vec::new();
        self.take(1);
        while self.peek() == b'"' {
            let line = self.line;
            let key = self.text()?;
            self.skip(b':');
            members.push((key, Node { line, ..self.node(depth + 1)? }));
            self.skip(b',');
        }
        self.skip(b'}');
        Value::table(members)
    }

    fn list(&mut self, depth: usize) -> Result<Value, ParseError> {
        let mut items = Vec::new();
        self.take(1);
        while !matches!(self.peek(), b']' | 0) {
            items.push(self.node(depth + 1)?);
            self.skip(b',');
        }
        self.skip(b']');
        Ok(Value::List(items))
    }

    fn skip(&mut self, expected: u8) {
        if self.peek() == expected {
            self.take(1);
        }
    }

    fn text(&mut self) -> Result<String, ParseError> {
        let mut is_escaped = true;
        let end = self.rest.bytes().position(|byte| {
            let ends = byte == b'"' && !is_escaped;
            is_escaped = byte == b'\\' && !is_escaped;
            ends
        });
        let written = self.take(end.map_or(self.rest.len(), |end| end + 1));
        serde_json::from_str(written)
            .map_err(|_| ParseError::at(self.line, format!("{written} is not a valid string")))
    }

    fn plain(&mut self) -> Value {
        let end = self.rest.find([',', ']', '}', ' ', '\t', '\r', '\n']);
        match self.take(end.unwrap_or(self.rest.len())) {
            "null" => Value::Nothing(String::new()),
            truth @ ("true" | "false") => Value::Plain(truth.to_owned()),
            number => Value::number(number),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_node_has_its_line_number() {
        let text = "{\n  \"a\": [1.10, \"x\\\"]\",\n    {\"name\": \"b\",\n\"c\" :null}], \"d\"\n:{} , \"e\": [ ], \"f\": true}";
        let tree = parse(text).unwrap();
        for (path, line) in [("a", 2), ("a.#2", 2), ("a.b", 3), ("a.b.c", 4), ("d", 4), ("e", 5), ("f", 5)] {
            assert_eq!(tree.nearest(path).line, line, "{path}");
        }
        assert_eq!(tree.nearest("a.#1").value, Value::Plain("1.10".to_owned()));
        assert_eq!(tree.nearest("a.#2").text(), Some("x\"]"));
        assert_eq!(tree.nearest("a.b.c").value, Value::Nothing(String::new()));
    }

    #[test]
    fn syntax_errors_have_line_numbers() {
        for (text, line, problem) in [
            ("{\"a\": 1,\n}", 2, "trailing comma"),
            ("{\"a\": 1,\n\"a\": 2}", 2, "the key 'a' appears twice, first on line 1; remove one of them"),
            ("{\n// one\n\"a\": 1}", 2, "JSON does not allow comments; remove this one, or use YAML"),
            ("```json\n{}\n```", 1, "``` is a Markdown code fence; remove the line"),
            ("{\n\"a\": “b”}", 2, "“ is a typographic quote; write \""),
            ("{\"a\":\n\"\\ud800\"}", 2, "\"\\ud800\" is not a valid string"),
        ] {
            let wrong = parse(text).unwrap_err();
            assert_eq!((wrong.line, wrong.problem.as_str()), (line, problem));
        }
        assert!(parse(&"[".repeat(100_000)).is_err());
        assert!(parse(&("[".repeat(100) + &"]".repeat(100))).unwrap_err().problem.contains("levels deep"));
    }

    fn any_json() -> impl Strategy<Value = serde_json::Value> {
        let leaf = prop_oneof![
            Just(serde_json::Value::Null),
            any::<bool>().prop_map(Into::into),
            any::<i64>().prop_map(Into::into),
            ".{0,5}".prop_map(Into::into),
        ];
        leaf.prop_recursive(4, 32, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Into::into),
                prop::collection::btree_map(".{0,3}", inner, 0..4)
                    .prop_map(|members| serde_json::Value::Object(members.into_iter().collect())),
            ]
        })
    }

    fn expected(json: &serde_json::Value) -> Value {
        let node = |json| Node { line: 0, value: expected(json) };
        match json {
            serde_json::Value::Null => Value::Nothing(String::new()),
            serde_json::Value::Bool(truth) => Value::Plain(truth.to_string()),
            serde_json::Value::Number(number) => Value::Plain(number.to_string()),
            serde_json::Value::String(text) => Value::Text(text.clone()),
            serde_json::Value::Array(items) => Value::List(items.iter().map(node).collect()),
            serde_json::Value::Object(members) => {
                Value::Table(members.iter().map(|(key, json)| (key.clone(), node(json))).collect())
            }
        }
    }

    fn without_lines(mut node: Node) -> Value {
        fn forget(node: &mut Node) {
            node.line = 0;
            match &mut node.value {
                Value::List(items) => items.iter_mut().for_each(forget),
                Value::Table(members) => members.iter_mut().for_each(|(_, node)| forget(node)),
                _ => {}
            }
        }
        forget(&mut node);
        node.value
    }

    proptest! {
        #[test]
        fn parsed_tree_matches_any_json_input(json in any_json()) {
            for text in [json.to_string(), format!("{json:#}")] {
                prop_assert_eq!(without_lines(parse(&text).unwrap()), expected(&json), "{}", text);
            }
        }
    }
}
