//! The error of decoding a tree into a type. It collects its line and key path as it propagates.

use std::fmt::{self, Display};

use serde::de;

use crate::{ParseError, Syntax, quoted};

/// A value that does not fit its type, with its position if known.
#[derive(Debug)]
pub(super) struct DecodeError {
    /// 0 if it is not known yet.
    line: usize,
    /// From the innermost step outwards.
    path: Vec<Step>,
    cause: Cause,
}

#[derive(Debug)]
pub(super) enum Step {
    /// A key of a table.
    Key(String),
    /// An element of a list, by its name or position.
    Item(String),
}

/// The cause of the error. For some causes, the remedy depends on the syntax.
#[derive(Debug)]
pub(super) enum Cause {
    /// A message.
    Message(String),
    /// A single table where a list of tables is expected.
    OneTable,
    /// A list of `KEY=VALUE` where a table is expected, with the first key.
    Pair(String),
}

impl DecodeError {
    pub(super) fn new(cause: Cause) -> Self {
        Self { line: 0, path: Vec::new(), cause }
    }

    /// Sets the line unless it is set, so that the innermost position is reported.
    pub(super) fn at(mut self, line: usize) -> Self {
        if self.line == 0 {
            self.line = line;
        }
        self
    }

    pub(super) fn below(mut self, step: Step) -> Self {
        self.path.push(step);
        self
    }

    /// Adds the rejected text to the message, unless it is already there or too long.
    pub(super) fn naming(self, text: &str, max_bytes: usize) -> Self {
        match self.cause {
            Cause::Message(problem) if text.len() <= max_bytes && !problem.contains(text) => {
                Self { cause: Cause::Message(format!("{}: {problem}", quoted(text))), ..self }
            }
            cause => Self { cause, ..self },
        }
    }

    pub(super) fn into_parse_error(self, syntax: Syntax) -> ParseError {
        let keys = self.path.iter().rev().filter_map(|step| match step {
            Step::Key(key) => Some(key.as_str()),
            Step::Item(_) => None,
        });
        let problem = match (&self.cause, syntax) {
            (Cause::Message(problem), _) => problem.clone(),
            (Cause::OneTable, Syntax::Toml) => {
                format!(
                    "is a table, expected a list of tables: write [[{}]]",
                    keys.collect::<Vec<_>>().join(".")
                )
            }
            (Cause::OneTable, Syntax::Yaml) => {
                "is a table, expected a list of tables: start its first line with '- '".to_owned()
            }
            (Cause::OneTable, Syntax::Json) => {
                "is a table, expected a list of tables: put it in brackets, [{ … }]".to_owned()
            }
            (Cause::Pair(key), Syntax::Toml) => {
                format!("is a list, expected a table: write {{ {key} = \"…\" }}")
            }
            (Cause::Pair(key), Syntax::Yaml) => format!("is a list, expected a table: write {key}: \"…\""),
            (Cause::Pair(key), Syntax::Json) => {
                format!("is a list, expected a table: write {{\"{key}\": \"…\"}}")
            }
        };
        let name = |step| match step {
            Step::Key(name) | Step::Item(name) => name,
        };
        ParseError { line: self.line, path: self.path.into_iter().rev().map(name).collect(), problem }
    }
}

impl std::error::Error for DecodeError {}

impl Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.cause)
    }
}

impl de::Error for DecodeError {
    fn custom<T: Display>(problem: T) -> Self {
        Self::new(Cause::Message(problem.to_string()))
    }
}
