//! Command lines of units (systemd.service(5), "Command lines").

use super::syntax::{Word, words};

/// The prefixes that control how a program is run.
pub const PREFIXES: [char; 6] = ['@', '-', ':', '+', '!', '|'];

/// A part of a word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Literal text.
    Text(String),
    /// `${NAME}`: its value is part of the word.
    Value(String),
    /// `$NAME` as a word of its own: its value is split at white space.
    Words(String),
}

/// Splits a value into its commands, which are separated by `;`.
///
/// # Errors
/// If a quote is not closed.
pub fn commands(value: &str) -> Result<Vec<Vec<Word>>, String> {
    let words = words(value)?;
    let is_end = |word: &Word| !word.is_quoted && word.text == ";";
    Ok(words.split(is_end).filter(|words| !words.is_empty()).map(<[Word]>::to_vec).collect())
}

/// The prefixes of the program.
#[must_use]
pub fn prefixes(words: &[Word]) -> &str {
    let typed = words.first().map_or("", |word| word.text.as_str());
    typed.strip_suffix(typed.trim_start_matches(PREFIXES)).unwrap_or_default()
}

/// The number of leading words that are not arguments: with `@`, the second word is `argv[0]`.
#[must_use]
pub fn skipped(words: &[Word]) -> usize {
    if prefixes(words).contains('@') { 2 } else { 1 }
}

/// The parts of a word.
#[must_use]
pub fn split(text: &str) -> Vec<Piece> {
    let is_name = |name: &str| {
        !name.is_empty()
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && !name.starts_with(|c: char| c.is_ascii_digit())
    };
    if let Some(name) = text.strip_prefix('$').filter(|name| is_name(name)) {
        return vec![Piece::Words(name.to_owned())];
    }
    let mut pieces = Vec::new();
    let mut plain = String::new();
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        let (before, behind) = rest.split_at(at);
        plain.push_str(before);
        let braced = behind.strip_prefix("${").and_then(|behind| behind.split_once('}'));
        if let Some((name, behind)) = braced.filter(|(name, _)| is_name(name)) {
            pieces.push(Piece::Text(std::mem::take(&mut plain)));
            pieces.push(Piece::Value(name.to_owned()));
            rest = behind;
        } else {
            plain.push('$');
            rest = behind.strip_prefix("$$").or_else(|| behind.strip_prefix('$')).unwrap_or_default();
        }
    }
    plain.push_str(rest);
    pieces.push(Piece::Text(plain));
    pieces.retain(|piece| *piece != Piece::Text(String::new()));
    if pieces.is_empty() { vec![Piece::Text(String::new())] } else { pieces }
}

/// Expands a word into words, if every variable is known.
pub fn plain<'a>(word: &[Piece], known: impl Fn(&String) -> Option<&'a str>) -> Option<Vec<String>> {
    let mut text = String::new();
    for piece in word {
        match piece {
            Piece::Text(plain) => text.push_str(plain),
            Piece::Value(name) => text.push_str(known(name)?),
            Piece::Words(name) => return Some(split_value(known(name)?)),
        }
    }
    Some(vec![text])
}

/// Quotes in a value hold words together, and a backslash takes the next character literally.
fn split_value(value: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut letters = value.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => word.get_or_insert_default().extend(letters.next()),
            _ if Some(letter) == quote => quote = None,
            '"' | '\'' if quote.is_none() => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            _ if quote.is_none() && letter.is_whitespace() => all.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    all.extend(word);
    all
}
