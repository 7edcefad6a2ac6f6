//! Variables of Compose files: `$NAME`, `${NAME}`, and `${NAME:-default}` with its variants.

use std::collections::{BTreeMap, BTreeSet};

use serde_yaml_ng::Value;

/// The maximum nesting of `${…}`.
const MAX_DEPTH: usize = 32;
/// The maximum total size of the substituted values. Each line of an environment file can double a value.
const MAX_SUBSTITUTED_BYTES: usize = 16 << 20;

/// The variables of a project.
#[derive(Clone, Default)]
pub struct Variables {
    /// The environment of `musterctl`, which takes precedence.
    pub shell: BTreeMap<String, String>,
    /// From `.env`.
    pub file: BTreeMap<String, String>,
    /// The variables that were used without a default, and are not set.
    pub missing: BTreeSet<String>,
    /// The variables whose values came from `shell`.
    pub from_shell: BTreeSet<String>,
    substituted: usize,
}

impl Variables {
    /// The environment of this process.
    pub fn of_shell() -> Self {
        let unicode = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };
        Self { shell: std::env::vars_os().filter_map(unicode).collect(), ..Self::default() }
    }

    /// The value of a variable, if it is set.
    pub fn get(&mut self, name: &str) -> Option<String> {
        let of_shell = self.shell.get(name);
        self.from_shell.extend(of_shell.map(|_| name.to_owned()));
        of_shell.or_else(|| self.file.get(name)).cloned()
    }

    /// Replaces the variables in all strings.
    pub fn replace(&mut self, value: &mut Value) -> Result<(), String> {
        match value {
            Value::String(text) if text.contains('$') => *text = self.expand(text)?,
            Value::Sequence(items) => items.iter_mut().try_for_each(|item| self.replace(item))?,
            Value::Mapping(table) => table.iter_mut().try_for_each(|(_, item)| self.replace(item))?,
            Value::Tagged(tagged) => self.replace(&mut tagged.value)?,
            Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
        Ok(())
    }

    /// Replaces the variables in one string.
    pub fn expand(&mut self, text: &str) -> Result<String, String> {
        let mut out = String::new();
        let mut rest = text;
        while let Some((before, behind)) = rest.split_once('$') {
            let (value, after) = if let Some(after) = behind.strip_prefix('$') {
                ("$".to_owned(), after)
            } else if let Some(behind) = behind.strip_prefix('{') {
                let end = closing(behind)?;
                (self.braced(&behind[..end])?, &behind[end + 1..])
            } else {
                match split_name(behind) {
                    ("", after) => ("$".to_owned(), after),
                    (name, after) => (self.required(name), after),
                }
            };
            self.substituted += value.len();
            if self.substituted > MAX_SUBSTITUTED_BYTES {
                return Err("the variables expand to more than 16 MiB".to_owned());
            }
            out.extend([before, &value]);
            rest = after;
        }
        Ok(out + rest)
    }

    fn required(&mut self, name: &str) -> String {
        self.get(name).unwrap_or_else(|| {
            self.missing.insert(name.to_owned());
            String::new()
        })
    }

    fn braced(&mut self, inside: &str) -> Result<String, String> {
        let invalid = || format!("'${{{inside}}}' is not a valid variable reference");
        let (name, rest) =
            Some(split_name(inside)).filter(|(name, _)| !name.is_empty()).ok_or_else(invalid)?;
        if rest.is_empty() {
            return Ok(self.required(name));
        }
        // With a colon, an empty value counts as unset.
        let value = self.get(name).filter(|value| !(value.is_empty() && rest.starts_with(':')));
        let mut word = rest.strip_prefix(':').unwrap_or(rest).chars();
        match (word.next(), value) {
            (Some('-' | '?'), Some(value)) => Ok(value),
            (Some('-'), None) | (Some('+'), Some(_)) => self.expand(word.as_str()),
            (Some('+'), None) => Ok(String::new()),
            (Some('?'), None) => Err(format!("{name} is not set: {}", word.as_str())),
            _ => Err(invalid()),
        }
    }
}

/// Splits off a variable name, which cannot start with a digit.
fn split_name(text: &str) -> (&str, &str) {
    let ends =
        |&(at, c): &(usize, char)| !(c.is_ascii_alphabetic() || c == '_' || (at > 0 && c.is_ascii_digit()));
    text.split_at(text.char_indices().find(ends).map_or(text.len(), |(at, _)| at))
}

/// The position of the brace that closes a reference. A default may contain further references.
fn closing(text: &str) -> Result<usize, String> {
    let mut depth = 0_usize;
    for (at, c) in text.char_indices() {
        match c {
            '{' if depth == MAX_DEPTH => {
                return Err("variable references are nested more than 32 deep".to_owned());
            }
            '{' => depth += 1,
            '}' if depth == 0 => return Ok(at),
            '}' => depth -= 1,
            _ => {}
        }
    }
    Err("a '${' is not closed; write '$$' for a literal '$'".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_replaced_as_compose_replaces_them() {
        let file =
            [("A", "one"), ("B", "two words"), ("EMPTY", "")].map(|(k, v)| (k.to_owned(), v.to_owned()));
        let mut variables = Variables { file: file.into(), ..Variables::default() };
        for (text, expected) in [
            ("$A-${B}", "one-two words"),
            ("${EMPTY:-x}${EMPTY-y}", "x"),
            ("${NONE:-a${A}b}", "aoneb"),
            ("${A:+set}${NONE:+set}", "set"),
            ("$$5 a$ b $1", "$5 a$ b $1"),
            ("[$NONE]", "[]"),
        ] {
            assert_eq!(variables.expand(text).as_deref(), Ok(expected), "{text}");
        }
        assert_eq!(variables.missing, ["NONE".to_owned()].into());
        assert_eq!(variables.expand("${NONE:?say which}"), Err("NONE is not set: say which".to_owned()));
        for wrong in ["${A", "${}", "${A:}", &"${A:-".repeat(100_000)] {
            assert!(variables.expand(wrong).is_err());
        }
    }
}
