//! Reads configuration files: decodes bytes to text, parses it into a tree with line numbers, and deserializes that into the
//! caller's types. All files that operators give to Muster are read here, so that byte order marks, line endings and missing
//! quotes are handled consistently.
//!
//! ```text
//! bytes ─decode─▶ text ─parse─▶ Document(s) ─read─▶ T, or ParseError { line, path, problem }
//! ```

#![forbid(unsafe_code)]

mod decode;
mod json;
mod look_alike;
mod read;
mod toml;
mod tree;
mod yaml;

use std::fmt;

use serde::de::DeserializeOwned;

pub use decode::{decode, decode_value};
pub use look_alike::found_space;
pub use tree::{Node, Value};

/// An error in a file, with its line and key path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError {
    /// The line, from 1.
    pub line: usize,
    /// The path to the value: keys, and the names of list elements.
    pub path: Vec<String>,
    /// The problem, with the remedy.
    pub problem: String,
}

impl std::error::Error for ParseError {}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            return f.write_str(&self.problem);
        }
        write!(f, "{}: {}", self.path.join("."), self.problem)
    }
}

impl ParseError {
    /// The error with its line, for a message that already names the file.
    #[must_use]
    pub fn with_line(&self) -> String {
        format!("line {}: {self}", self.line)
    }

    fn at(line: usize, problem: impl Into<String>) -> Self {
        Self { line, path: Vec::new(), problem: problem.into() }
    }

    /// A parser's error. A look-alike character on the line is reported instead, because it is the more likely cause.
    fn syntax(text: &str, line: usize, problem: &str) -> Self {
        let written = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
        Self::at(line.max(1), look_alike::found(written).unwrap_or_else(|| problem.to_owned()))
    }
}

/// The syntax of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    Toml,
    Json,
    Yaml,
}

/// A parsed document.
#[derive(Clone, Debug)]
pub struct Document {
    syntax: Syntax,
    pub root: Node,
}

impl Document {
    /// Deserialises the document.
    ///
    /// # Errors
    /// The first value that does not fit its type.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, ParseError> {
        read::read(&self.root, self.syntax)
    }
}

/// Parses text into one document, or for YAML into any number.
///
/// # Errors
/// The first invalid line, with a suggested correction.
pub fn parse(text: &str, syntax: Syntax) -> Result<Vec<Document>, ParseError> {
    let roots = match syntax {
        Syntax::Toml => vec![toml::parse(text)?],
        Syntax::Json => vec![json::parse(text)?],
        Syntax::Yaml => yaml::parse(text)?,
    };
    Ok(roots.into_iter().map(|root| Document { syntax, root }).collect())
}

/// Parses TOML.
///
/// # Errors
/// As [`parse`].
pub fn parse_toml(text: &str) -> Result<Document, ParseError> {
    Ok(Document { syntax: Syntax::Toml, root: toml::parse(text)? })
}

/// Quotes a string in a form that all three syntaxes accept.
#[must_use]
pub fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// The maximum nesting depth, which no handwritten file reaches.
const MAX_DEPTH: usize = 64;

fn too_deep(line: usize) -> ParseError {
    ParseError::at(line, format!("is nested more than {MAX_DEPTH} levels deep"))
}
