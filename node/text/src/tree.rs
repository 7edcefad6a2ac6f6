//! A syntax-independent document tree in which every node has a line number.

use std::collections::BTreeMap;

use super::ParseError;

/// A value and the line on which it starts. For a member of a table, that is the line of its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// From 1.
    pub line: usize,
    pub value: Value,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Treated as an absent key. Its YAML spelling can also be meant as a string, such as `null` in a command.
    Nothing(String),
    /// An unquoted scalar: a number or Boolean where one is expected, and the text as written where a string is.
    Plain(String),
    /// An unquoted scalar that programs convert to different strings: a date, `0x1F`, `1e3`.
    Unclear(String),
    /// A string.
    Text(String),
    List(Vec<Node>),
    /// Keys and values in their order; the keys are unique.
    Table(Vec<(String, Node)>),
}

impl Value {
    /// Builds a table from these members.
    ///
    /// # Errors
    /// If a key occurs twice, because its value would be ambiguous.
    pub(crate) fn table(members: Vec<(String, Node)>) -> Result<Self, ParseError> {
        let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
        for (key, node) in &members {
            if let Some(first) = seen.insert(key, node.line) {
                let problem =
                    format!("the key '{key}' appears twice, first on line {first}; remove one of them");
                return Err(ParseError::at(node.line, problem));
            }
        }
        Ok(Self::Table(members))
    }

    /// A number as written. It is `Plain` only if it is in canonical form.
    pub(crate) fn number(written: &str) -> Self {
        let digits = written.strip_prefix('-').unwrap_or(written);
        let (whole, rest) =
            digits.split_once('.').map_or((digits, None), |(whole, rest)| (whole, Some(rest)));
        let is_number =
            |digits: &str| !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_digit());
        let is_clear =
            is_number(whole) && (whole == "0" || !whole.starts_with('0')) && rest.is_none_or(is_number);
        if is_clear { Self::Plain(written.to_owned()) } else { Self::Unclear(written.to_owned()) }
    }
}

impl Node {
    /// The member of that name.
    #[must_use]
    pub fn member(&self, name: &str) -> Option<&Self> {
        let Value::Table(members) = &self.value else { return None };
        members.iter().find(|(key, _)| key == name).map(|(_, node)| node)
    }

    /// Its elements, if it is a list.
    #[must_use]
    pub fn items(&self) -> &[Self] {
        if let Value::List(items) = &self.value { items } else { &[] }
    }

    /// Its text, if it is one.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) | Value::Plain(text) => Some(text),
            Value::Nothing(_) | Value::Unclear(_) | Value::List(_) | Value::Table(_) => None,
        }
    }

    /// Sets the value at this path. Missing tables are created, and replace any other value on the path.
    pub fn set(&mut self, path: &[String], value: Value) {
        let Some((key, rest)) = path.split_first() else {
            self.value = value;
            return;
        };
        if !matches!(self.value, Value::Table(_)) {
            self.value = Value::Table(Vec::new());
        }
        let Value::Table(members) = &mut self.value else { return };
        if let Some((_, node)) = members.iter_mut().find(|(name, _)| name == key) {
            return node.set(rest, value);
        }
        let mut node = Self { line: self.line, value: Value::Table(Vec::new()) };
        node.set(rest, value);
        members.push((key.clone(), node));
    }

    /// Its name in a list: its own `name`, or else its position.
    pub(crate) fn name_in_list(&self, at: usize) -> String {
        let name = self.member("name").and_then(Self::text);
        name.map_or_else(|| format!("#{}", at + 1), str::to_owned)
    }

    /// The deepest existing node on a dotted path. In a list, a step is an element's name, which may contain dots, or `#` and its
    /// position from 1.
    #[must_use]
    pub fn nearest(&self, path: &str) -> &Self {
        let mut node = self;
        let mut path = path;
        while !path.is_empty() {
            let step = match &node.value {
                Value::Table(_) => {
                    let (key, rest) = path.split_once('.').unwrap_or((path, ""));
                    node.member(key).map(|member| (member, rest))
                }
                Value::List(items) => element(items, path),
                Value::Nothing(_) | Value::Plain(_) | Value::Unclear(_) | Value::Text(_) => None,
            };
            let Some((next, rest)) = step else { break };
            node = next;
            path = rest;
        }
        node
    }
}

fn element<'n, 'p>(items: &'n [Node], path: &'p str) -> Option<(&'n Node, &'p str)> {
    if let Some(place) = path.strip_prefix('#') {
        let (place, rest) = place.split_once('.').unwrap_or((place, ""));
        return items.get(place.parse::<usize>().ok()?.checked_sub(1)?).map(|item| (item, rest));
    }
    items.iter().find_map(|item| {
        let rest = path.strip_prefix(item.member("name")?.text()?)?;
        if rest.is_empty() { Some((item, rest)) } else { Some((item, rest.strip_prefix('.')?)) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_decimal_numbers_are_unambiguous_as_strings() {
        for clear in ["8080", "0", "-1", "1.10", "0.5"] {
            assert_eq!(Value::number(clear), Value::Plain(clear.to_owned()));
        }
        for unclear in ["0755", "0x1F", "1_000", "+1", "1e3", ".5", "5.", "inf", "-", ""] {
            assert_eq!(Value::number(unclear), Value::Unclear(unclear.to_owned()));
        }
    }

    #[test]
    fn set_creates_tables_along_the_key_path() {
        let path = |path: &str| path.split('.').map(str::to_owned).collect::<Vec<_>>();
        let mut root = Node { line: 1, value: Value::Table(Vec::new()) };
        root.set(&path("a.b"), Value::Plain("1".to_owned()));
        root.set(&path("a.c"), Value::Plain("2".to_owned()));
        root.set(&path("a.b.d"), Value::Plain("3".to_owned()));
        let text = |path: &str| root.nearest(path).text();
        assert_eq!((text("a.b.d"), text("a.c"), text("a")), (Some("3"), Some("2"), None));
    }
}
