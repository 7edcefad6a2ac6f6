//! Variables of compose files: `$NAME`, `${NAME}`, and `${NAME:-default}` with its siblings.

use std::collections::BTreeMap;

use serde_yaml_ng::Value;

/// What variables stand for.
pub struct Variables {
    /// Of the file `.env` beside the compose file.
    pub file: BTreeMap<String, String>,
    /// Those that nothing is known of, once they were asked for.
    pub missing: Vec<String>,
}

impl Variables {
    /// Reads `.env`: `NAME=VALUE` lines.
    pub fn read(text: &str) -> Self {
        let line = |line: &str| {
            let line = line.trim().trim_start_matches("export ");
            let (name, value) = line.split_once('=').filter(|_| !line.starts_with('#'))?;
            let value = value.trim();
            let quoted = ['"', '\''].iter().find_map(|q| value.strip_prefix(*q)?.strip_suffix(*q));
            Some((name.trim().to_owned(), quoted.unwrap_or(value).to_owned()))
        };
        Self { file: text.lines().filter_map(line).collect(), missing: Vec::new() }
    }

    /// Replaces the variables of all texts.
    pub fn replace(&mut self, value: &mut Value) -> Result<(), String> {
        match value {
            Value::String(text) if text.contains('$') => *text = self.text(text)?,
            Value::Sequence(items) => items.iter_mut().try_for_each(|item| self.replace(item))?,
            Value::Mapping(table) => table.iter_mut().try_for_each(|(_, item)| self.replace(item))?,
            Value::Tagged(tagged) => self.replace(&mut tagged.value)?,
            Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
        Ok(())
    }

    fn value(&self, name: &str) -> Option<String> {
        std::env::var(name).ok().or_else(|| self.file.get(name).cloned())
    }

    fn text(&mut self, text: &str) -> Result<String, String> {
        let mut out = String::new();
        let mut rest = text;
        while let Some((before, behind)) = rest.split_once('$') {
            out.push_str(before);
            if let Some(behind) = behind.strip_prefix('$') {
                out.push('$');
                rest = behind;
            } else if let Some(behind) = behind.strip_prefix('{') {
                let end = closing(behind).ok_or_else(|| format!("'{text}': a '${{' is not closed"))?;
                let (inside, after) = behind.split_at(end);
                out.push_str(&self.braced(inside)?);
                rest = after.strip_prefix('}').unwrap_or(after);
            } else {
                let end =
                    behind.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(behind.len());
                let (name, after) = behind.split_at(end);
                if name.is_empty() {
                    out.push('$');
                } else {
                    out.push_str(&self.known(name));
                }
                rest = after;
            }
        }
        out.push_str(rest);
        Ok(out)
    }

    fn known(&mut self, name: &str) -> String {
        self.value(name).unwrap_or_else(|| {
            self.missing.push(name.to_owned());
            String::new()
        })
    }

    fn braced(&mut self, inside: &str) -> Result<String, String> {
        let end = inside.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(inside.len());
        let (name, rest) = inside.split_at(end);
        let value = self.value(name);
        // With a colon an empty value is none.
        let (value, rest) = match rest.strip_prefix(':') {
            Some(rest) => (value.filter(|value| !value.is_empty()), rest),
            None => (value, rest),
        };
        let mut letters = rest.chars();
        let operator = letters.next();
        let word = letters.as_str();
        match (operator, value) {
            (None, _) => Ok(self.known(name)),
            (Some('-' | '?'), Some(value)) => Ok(value),
            (Some('-'), None) | (Some('+'), Some(_)) => self.text(word),
            (Some('+'), None) => Ok(String::new()),
            (Some('?'), None) => Err(format!("{name} is not set: {word}")),
            (Some(_), _) => Err(format!("'${{{inside}}}' is not a valid variable reference")),
        }
    }
}

/// Where the brace ends that the text stands in; defaults may have variables of their own.
fn closing(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, c) in text.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => return Some(at),
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_replaced_as_compose_does() {
        let mut variables = Variables::read("# a\nMT_A=one\nexport MT_B='two words'\nMT_EMPTY=\n");
        for (text, expected) in [
            ("$MT_A-${MT_B}", "one-two words"),
            ("${MT_EMPTY:-x}${MT_EMPTY-y}", "x"),
            ("${MT_NONE:-a${MT_A}b}", "aoneb"),
            ("${MT_A:+set}${MT_NONE:+set}", "set"),
            ("$$5 a$ b", "$5 a$ b"),
            ("[$MT_NONE]", "[]"),
        ] {
            assert_eq!(variables.text(text).as_deref(), Ok(expected), "{text}");
        }
        assert_eq!(variables.missing, ["MT_NONE"]);
        assert_eq!(variables.text("${MT_NONE:?say which}"), Err("MT_NONE is not set: say which".to_owned()));
        assert!(variables.text("${MT_A").is_err());
    }
}
