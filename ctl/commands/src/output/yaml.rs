//! Writes YAML in which every string parses back unchanged.

use serde::Serialize;
use serde_yaml_ng::{Error, Value, to_string, to_value};

/// Characters that the YAML emitter treats as line breaks, indenting the text after them, but that other parsers treat as
/// ordinary.
const DOUBTFUL: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

/// Serialises as YAML. Strings with ambiguous characters are quoted, with all special characters escaped.
pub fn print(view: &impl Serialize) -> Result<String, Error> {
    // Only the conversion is compiled for each view, and not the emitter.
    print_value(to_value(view)?)
}

fn print_value(value: Value) -> Result<String, Error> {
    let text = to_string(&value)?;
    if !text.contains(DOUBTFUL) {
        return Ok(text);
    }
    // Replace those strings with placeholders, and substitute them into the library's output afterwards.
    let mut quoted = Quoted { mark: mark_for(&text), texts: Vec::new() };
    let mut parts = to_string(&quoted.take_from(value))?;
    for (at, text) in quoted.texts.iter().enumerate() {
        parts = parts.replacen(&quoted.name(at), &in_quotes(text), 1);
    }
    Ok(parts)
}

/// A placeholder that does not occur in the text.
fn mark_for(text: &str) -> String {
    let mut mark = "quoted".to_owned();
    while text.contains(&mark) {
        mark.push('x');
    }
    mark
}

struct Quoted {
    mark: String,
    texts: Vec<String>,
}

impl Quoted {
    fn name(&self, at: usize) -> String {
        format!("{}-{at}-", self.mark)
    }

    fn take_from(&mut self, value: Value) -> Value {
        match value {
            Value::String(text) if text.contains(DOUBTFUL) => {
                self.texts.push(text);
                Value::String(self.name(self.texts.len() - 1))
            }
            Value::Sequence(items) => items.into_iter().map(|item| self.take_from(item)).collect(),
            Value::Mapping(members) => {
                let members = members.into_iter();
                Value::Mapping(
                    members.map(|(key, value)| (self.take_from(key), self.take_from(value))).collect(),
                )
            }
            other => other,
        }
    }
}

fn in_quotes(text: &str) -> String {
    let mut quoted = "\"".to_owned();
    for c in text.chars() {
        match c {
            '\n' => quoted.push_str("\\n"),
            '"' | '\\' => quoted.extend(['\\', c]),
            ' '..='~' => quoted.push(c),
            _ if c.is_alphanumeric() => quoted.push(c),
            _ => quoted.push_str(&format!("\\U{:08x}", u32::from(c))),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsafe_characters_are_escaped_in_every_position() {
        let view = serde_json::json!({ "a\u{85}": ["quoted-0-", "b\u{2028}\n\"é\\", "plain\nlines\n"] });
        let text = print(&view).unwrap();
        let expected =
            "\"a\\U00000085\":\n- quoted-0-\n- \"b\\U00002028\\n\\\"é\\\\\"\n- |\n  plain\n  lines\n";
        assert_eq!(text, expected);
        assert_eq!(serde_yaml_ng::from_str::<serde_json::Value>(&text).unwrap(), view);
    }
}
