//! One command of a unit.

use std::collections::BTreeMap;

use super::unsupported::Unsupported;
use crate::unit::command::{self, PREFIXES, plain, prefixes, skipped, split};
use crate::unit::reader::Reader;
use crate::unit::syntax::Word;

/// A command as written, with its specifiers expanded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// The setting that contains it.
    pub key: &'static str,
    /// A path, or a name to be looked up.
    pub program: String,
    /// The program's `argv[0]` and its arguments.
    words: Vec<String>,
    /// Whether `$` has no meaning in them.
    is_literal: bool,
    /// Whether any exit status is accepted.
    pub may_fail: bool,
    /// Whether it runs as root, regardless of `User`.
    pub as_root: bool,
    /// Whether it runs outside the sandbox.
    pub is_unconfined: bool,
}

impl Line {
    /// The program's name and its arguments, with variables expanded.
    #[must_use]
    pub fn arguments(&self, env: &BTreeMap<String, String>) -> Vec<String> {
        if self.is_literal {
            return self.words.clone();
        }
        let Some((name, rest)) = self.words.split_first() else { return Vec::new() };

        // An unset variable expands to nothing, as in a shell.
        let value = |name: &String| Some(env.get(name).map_or("", String::as_str));
        let rest = rest.iter().flat_map(|word| plain(&split(word), value).unwrap_or_default());
        std::iter::once(name.clone()).chain(rest).collect()
    }
}

/// All commands of a setting.
pub(super) fn read(reader: &mut Reader, key: &'static str) -> Result<Vec<Line>, Unsupported> {
    let mut lines = Vec::new();
    for value in reader.settings.all("Service", key) {
        for words in command::commands(&value).map_err(|why| Unsupported::new(key, &value, &why))? {
            lines.push(line(reader, key, &value, &words)?);
        }
    }
    Ok(lines)
}

fn line(reader: &Reader, key: &'static str, value: &str, words: &[Word]) -> Result<Line, Unsupported> {
    let prefixes = prefixes(words);
    if prefixes.contains('|') {
        return Err(Unsupported::new(
            key,
            value,
            "running a command in the user's shell ('|') is not supported",
        ));
    }

    let expanded = |word: &Word| reader.expanded(key, &word.text);
    let typed = words.first().map(expanded).transpose()?.unwrap_or_default();
    let program = typed.trim_start_matches(PREFIXES).to_owned();
    let skipped = skipped(words);
    // With '@', the second word is the program's argv[0].
    let name = if skipped > 1 { words.get(1).map(expanded).transpose()? } else { Some(program.clone()) };
    let name = match name {
        Some(name) if !program.is_empty() => name,
        _ => return Err(Unsupported::new(key, value, "no program is given")),
    };

    let arguments = words.iter().skip(skipped).map(expanded).collect::<Result<Vec<_>, _>>()?;
    Ok(Line {
        key,
        program,
        words: std::iter::once(name).chain(arguments).collect(),
        is_literal: prefixes.contains(':'),
        may_fail: prefixes.contains('-'),
        // '!!' applies only to kernels without ambient capabilities.
        as_root: prefixes.contains('+') || prefixes.matches('!').count() == 1,
        is_unconfined: prefixes.contains('+'),
    })
}
