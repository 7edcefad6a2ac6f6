//! Statements and blocks.

use std::str::FromStr;

use super::preprocess::{Line, Place};
use super::reasons;
use crate::ImportError;
use crate::credential::{self, HIDDEN};
use crate::mark::{self, Listing, Mark};

/// The maximum depth of blocks. keepalived's own grammar needs four.
const MAX_BLOCK_DEPTH: usize = 16;

/// A keyword with its arguments and its block.
#[derive(Debug, Default)]
pub struct Statement {
    /// Its origin.
    pub place: Place,
    /// The keyword and the arguments, without quotes.
    pub words: Vec<String>,
    /// The statements of its block.
    pub children: Vec<Statement>,
    /// Whether its line appears to contain a credential.
    pub is_sensitive: bool,
    /// Whether it was converted.
    pub mark: Mark,
    /// The statement as written.
    pub text: String,
    /// Whether it follows a credential on the same line, of which even its keyword may be a part.
    is_remainder: bool,
}

/// Parses lines into a root statement without words.
pub fn parse(lines: &[Line]) -> Result<Statement, ImportError> {
    let mut current = Statement::default();
    let mut parents = Vec::<Statement>::new();
    for line in lines {
        let place = &line.place;
        let mut is_remainder = false;
        for piece in pieces(&line.text) {
            match piece {
                "{" if parents.len() == MAX_BLOCK_DEPTH => {
                    return Err(place.error(format!("blocks are nested more than {MAX_BLOCK_DEPTH} deep")));
                }
                "{" => {
                    let opener = current.children.pop().ok_or_else(|| place.error("'{' has no keyword"))?;
                    parents.push(std::mem::replace(&mut current, opener));
                }
                "}" => {
                    let parent =
                        parents.pop().ok_or_else(|| place.error("'}' closes no block; remove it"))?;
                    let block = std::mem::replace(&mut current, parent);
                    current.children.push(block);
                }
                text => {
                    let is_sensitive = is_remainder || line.is_sensitive || credential::is_in(text);
                    let place = place.clone();
                    let words = words(text);
                    let text = text.to_owned();
                    let statement =
                        Statement { place, words, is_sensitive, text, is_remainder, ..Statement::default() };
                    current.children.push(statement);
                    is_remainder = is_sensitive;
                }
            }
        }
    }
    if parents.is_empty() {
        Ok(current)
    } else {
        Err(current.place.error("this block is not closed; add '}'"))
    }
}

/// Splits a line at the braces that are neither quoted nor part of an undefined `${NAME}`.
fn pieces(text: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    let mut start = 0;
    let mut is_quoted = false;
    let mut is_reference = false;
    let mut previous = ' ';
    for (at, c) in text.char_indices() {
        match c {
            '"' if previous != '\\' => is_quoted = !is_quoted,
            '{' if previous == '$' => is_reference = true,
            '}' if is_reference => is_reference = false,
            '{' | '}' if !is_quoted => {
                pieces.extend([text[start..at].trim(), &text[at..=at]]);
                start = at + 1;
            }
            _ => {}
        }
        previous = c;
    }
    pieces.push(text[start..].trim());
    pieces.retain(|piece| !piece.is_empty());
    pieces
}

/// Splits text into words, and removes quotes and the backslashes of escaped characters.
pub fn words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => word.get_or_insert_default().extend(chars.next()),
            _ if quote == Some(c) => quote = None,
            '"' | '\'' if quote.is_none() => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            _ if c.is_whitespace() && quote.is_none() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

impl Statement {
    /// The word at this position, or an empty string.
    pub fn word(&self, at: usize) -> &str {
        self.words.get(at).map_or("", String::as_str)
    }

    /// The children with this keyword and number of arguments. They are not marked.
    pub fn all<'a>(&'a self, keyword: &'a str, arguments: usize) -> impl Iterator<Item = &'a Self> {
        self.children
            .iter()
            .filter(move |child| child.word(0) == keyword && child.words.len() == arguments + 1)
    }

    /// The last child with this keyword, which overrides earlier ones. It is not marked.
    pub fn last(&self, keyword: &str) -> Option<&Self> {
        self.children.iter().rfind(|child| child.word(0) == keyword)
    }

    /// Converts the blocks with this keyword, and returns their statements.
    pub fn entries<'a>(&'a self, keyword: &'a str) -> impl Iterator<Item = &'a Self> {
        self.all(keyword, 0).flat_map(|block| {
            block.mark.convert();
            &block.children
        })
    }

    /// Converts a setting that has one argument.
    pub fn value<T: FromStr>(&self, keyword: &str) -> Option<T> {
        let setting = self.last(keyword)?;
        let value = if setting.words.len() == 2 { setting.word(1).parse().ok() } else { None };
        match value {
            Some(_) => setting.mark.convert(),
            None => setting.mark.reject("the value is invalid or not supported"),
        }
        value
    }

    /// Adds a comment for this statement if it was not converted, or else for the statements in its block.
    pub fn list_unconverted(&self, notes: &mut Vec<String>) {
        match self.mark.list() {
            Listing::Children => self.children.iter().for_each(|child| child.list_unconverted(notes)),
            Listing::Whole(reason) => {
                let reason = reason.as_deref().unwrap_or_else(|| reasons::of(self.word(0)));
                notes.push(mark::not_converted(&self.place.to_string(), &self.quote(), reason));
            }
            Listing::Nothing => {}
        }
    }

    /// The statement and its block on one line, without credentials.
    fn quote(&self) -> String {
        let keyword = self.word(0);
        if self.is_sensitive || keyword == "authentication" {
            let is_keyword = !self.is_remainder
                && (self.words.len() > 1 || !self.is_sensitive)
                && keyword.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
            return if is_keyword { format!("{keyword} {HIDDEN}") } else { HIDDEN.to_owned() };
        }
        let text = self.text.split_whitespace().collect::<Vec<_>>().join(" ");
        if self.children.is_empty() {
            return text;
        }
        format!("{text} {{ {} }}", self.children.iter().map(Self::quote).collect::<Vec<_>>().join("; "))
    }
}
