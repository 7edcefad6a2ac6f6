//! The grammar of `require` and `prefer`: see [`GRAMMAR`].

mod parse;
mod print;

pub use parse::SelectorError;
pub(super) use parse::parse_list;

use crate::spec::Labels;

/// The grammar, as the documentation and error messages print it.
pub const GRAMMAR: &str = "LABEL == VALUE | LABEL != VALUE | LABEL in (VALUE, ...) | LABEL not in (VALUE, ...) | has \
    LABEL | not has LABEL; the label 'node' is the node's name; quote a LABEL or VALUE that contains characters other \
    than a-z, A-Z, 0-9 and -_./:@+";

/// The keywords of the grammar. They must be quoted when used as a label or value.
const KEYWORDS: [&str; 3] = ["in", "not", "has"];

/// Whether a character may appear in an unquoted label or value.
pub(super) fn is_bare(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_./:@+".contains(c)
}

/// The pseudo-label for the node's name.
pub const NODE_LABEL: &str = "node";

/// One condition on a node's labels.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Requirement {
    /// The label; `node` stands for the node's name.
    pub label: String,
    pub test: Test,
}

/// A condition on a label's value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Test {
    /// It is one of these (`==`, `in`).
    In(Vec<String>),
    /// It is none of these, or the label is missing (`!=`, `not in`).
    NotIn(Vec<String>),
    /// The label exists.
    Has,
    /// The label does not exist.
    HasNot,
}

impl Requirement {
    /// The value that is tested for a node with this name and these labels.
    #[must_use]
    pub fn value<'a>(&self, node: &'a str, labels: &'a Labels) -> Option<&'a str> {
        if self.label == NODE_LABEL { Some(node) } else { labels.get(&self.label).map(String::as_str) }
    }

    /// Whether a node of that name and labels satisfies it.
    #[must_use]
    pub fn holds(&self, node: &str, labels: &Labels) -> bool {
        self.test.holds(self.value(node, labels))
    }
}

impl Test {
    /// Whether it holds for a label with this value, or for a missing label.
    pub(super) fn holds(&self, value: Option<&str>) -> bool {
        match self {
            Self::In(values) => value.is_some_and(|v| values.iter().any(|x| x == v)),
            Self::NotIn(values) => value.is_none_or(|v| values.iter().all(|x| x != v)),
            Self::Has => value.is_some(),
            Self::HasNot => value.is_none(),
        }
    }
}
