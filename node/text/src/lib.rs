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

pub use decode::{decode, without_mark};
pub use tree::{Node, Value};

/// An error in a file, with its line and key path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError {
    /// The line, from 1.
    pub line: usize,
    /// The keys that lead there, and the names of what stands in lists.
    pub path: Vec<String>,
    /// What is wrong, with the remedy.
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
    fn at(line: usize, problem: impl Into<String>) -> Self {
        Self { line, path: Vec::new(), problem: problem.into() }
    }

    /// What a parser found. Letters that only look right are the cause more often than what it says.
    fn syntax(text: &str, line: usize, problem: &str) -> Self {
        let written = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
        Self::at(line.max(1), look_alike::found(written).unwrap_or_else(|| problem.to_owned()))
    }
}

/// What a text is written in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// TOML.
    Toml,
    /// JSON.
    Json,
    /// YAML.
    Yaml,
}

/// A text that was read.
#[derive(Clone, Debug)]
pub struct Document {
    syntax: Syntax,
    /// What it says.
    pub root: Node,
}

impl Document {
    /// What it says, as a type.
    ///
    /// # Errors
    /// The first thing that does not fit.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, ParseError> {
        read::read(&self.root, self.syntax)
    }
}

/// Reads a text: one document, or of YAML as many as there are.
///
/// # Errors
/// The first line that is wrong, with what was probably meant.
pub fn parse(text: &str, syntax: Syntax) -> Result<Vec<Document>, ParseError> {
    let roots = match syntax {
        Syntax::Toml => vec![toml::parse(text)?],
        Syntax::Json => vec![json::parse(text)?],
        Syntax::Yaml => yaml::parse(text)?,
    };
    Ok(roots.into_iter().map(|root| Document { syntax, root }).collect())
}

/// Reads a TOML text.
///
/// # Errors
/// As [`parse`].
pub fn parse_toml(text: &str) -> Result<Document, ParseError> {
    Ok(Document { syntax: Syntax::Toml, root: toml::parse(text)? })
}

/// A text in quotes, as all three syntaxes read it.
#[must_use]
pub fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Deeper than this nothing is nested that people write.
const MAX_DEPTH: usize = 64;

fn too_deep(line: usize) -> ParseError {
    ParseError::at(line, format!("is nested more than {MAX_DEPTH} levels deep"))
}
