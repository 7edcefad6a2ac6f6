//! Labels of a service, and the selectors that match them.

use std::fmt;
use std::str::FromStr;

use super::Labels;
use super::selector::{self, Requirement};
use super::validate::{SpecError, wrong};

/// The number of labels that a service may have. Every status includes them.
pub const MAX_LABELS: usize = 16;
/// The maximum length of a key, and of a value.
pub const MAX_LABEL_BYTES: usize = 128;

pub(super) fn check(labels: &Labels) -> Result<(), SpecError> {
    if labels.len() > MAX_LABELS {
        return Err(wrong("labels", format!("has {} labels", labels.len()), "use at most 16"));
    }
    let is_valid =
        |text: &str| (1..=MAX_LABEL_BYTES).contains(&text.len()) && text.chars().all(selector::is_bare);
    let remedy = "use 1 to 128 characters from a-z, A-Z, 0-9 and -_./:@+";
    for (key, value) in labels {
        if !is_valid(key) {
            let key: String = key.chars().take(MAX_LABEL_BYTES).collect();
            return Err(wrong("labels", format!("{key:?} is not a valid key"), remedy));
        }
        if !is_valid(value) {
            return Err(wrong(format!("labels.{key}"), "has an invalid value", remedy));
        }
    }
    Ok(())
}

/// One or more conditions on the labels of a service, all of which must hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector(Vec<Requirement>);

/// The reason why a text is not a selector.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "column {column}: {problem}; use KEY=VALUE, KEY!=VALUE, 'KEY in (VALUE, ...)', 'KEY not in (VALUE, ...)', 'has KEY' or \
     'not has KEY', and separate conditions with commas"
)]
pub struct InvalidSelector {
    column: usize,
    problem: String,
}

impl Selector {
    /// Whether a service with these labels is selected.
    #[must_use]
    pub fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|condition| condition.test.holds(labels.get(&condition.label).map(String::as_str)))
    }
}

impl FromStr for Selector {
    type Err = InvalidSelector;

    fn from_str(text: &str) -> Result<Self, InvalidSelector> {
        let conditions = selector::parse_list(text);
        conditions.map(Self).map_err(|error| InvalidSelector { column: error.column, problem: error.problem })
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::spec::selector::Test;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn all_conditions_must_hold() {
        let shop = labels(&[("owner", "shop"), ("node", "x")]);
        for (text, matches_shop, matches_unlabelled) in [
            ("owner=shop", true, false),
            ("owner == shop, node=x", true, false),
            ("owner=shop,tier=web", false, false),
            ("owner in (bank, shop), not has tier", true, false),
            ("owner!=shop", false, true),
            ("has owner", true, false),
        ] {
            let selector: Selector = text.parse().unwrap();
            assert_eq!(selector.matches(&shop), matches_shop, "{text}");
            assert_eq!(selector.matches(&Labels::new()), matches_unlabelled, "{text}");
        }
    }

    #[test]
    fn an_unset_shell_variable_does_not_make_a_selector() {
        for text in ["", " ", "owner=", "owner", "owner=a,", ",", "owner=a tier=b", "owner===a"] {
            assert!(text.parse::<Selector>().is_err(), "{text}");
        }
    }

    #[test]
    fn labels_are_limited() {
        assert_eq!(check(&labels(&[("example.org/repo", "git@host:shop.git")])), Ok(()));
        let long = "a".repeat(MAX_LABEL_BYTES + 1);
        for pair in [("", "a"), ("a", ""), ("a b", "c"), ("a", "\u{1b}"), (&long, "a"), ("a", &long)] {
            assert!(check(&labels(&[pair])).is_err(), "{pair:?}");
        }
        assert!(check(&(0..=MAX_LABELS).map(|it| (it.to_string(), "a".to_owned())).collect()).is_err());
    }

    proptest! {
        #[test]
        fn selectors_round_trip(
            conditions in prop::collection::vec(any::<(String, String, String)>(), 1..4),
        ) {
            let condition = |(label, a, b)| Requirement { label, test: Test::In(vec![a, b]) };
            let selector = Selector(conditions.into_iter().map(condition).collect());
            prop_assert_eq!(selector.to_string().parse::<Selector>(), Ok(selector));
        }

        #[test]
        fn no_text_makes_the_parser_panic(text in "[a=!,()' \u{e9}]{0,12}") {
            drop(text.parse::<Selector>());
        }
    }
}
