//! Records which parts of a source were converted. Every part without a mark is listed in the output.

use std::cell::RefCell;

/// The longest quotation from a source in a comment, in characters.
const MAX_QUOTE_CHARS: usize = 1000;

/// The outcome for one statement, element or attribute.
#[derive(Debug, Default)]
pub struct Mark(RefCell<State>);

#[derive(Debug, Default)]
enum State {
    #[default]
    Unread,
    Converted,
    Rejected(String),
    Reported,
}

/// The next step in listing the unconverted parts.
pub enum Listing {
    /// The part was converted, but its children may not have been.
    Children,
    /// The part was not converted. The reason is absent if no conversion was attempted.
    Whole(Option<String>),
    /// The part has been listed before.
    Nothing,
}

impl Mark {
    /// Marks the part as converted. A rejection by another of its users remains.
    pub fn convert(&self) {
        let mut state = self.0.borrow_mut();
        if matches!(*state, State::Unread) {
            *state = State::Converted;
        }
    }

    /// Marks the part as not converted.
    pub fn reject(&self, reason: impl Into<String>) {
        self.0.replace(State::Rejected(reason.into()));
    }

    /// Returns how the part is to be listed. A part is listed only once.
    pub fn list(&self) -> Listing {
        if matches!(*self.0.borrow(), State::Converted) {
            return Listing::Children;
        }
        match self.0.replace(State::Reported) {
            State::Unread => Listing::Whole(None),
            State::Rejected(reason) => Listing::Whole(Some(reason)),
            State::Converted | State::Reported => Listing::Nothing,
        }
    }
}

/// The comment for a part that was not converted.
pub fn not_converted(place: &str, quote: &str, reason: &str) -> String {
    format!("not converted: {place}: {}: {reason}", shortened(quote))
}

/// Shortens a quotation.
pub fn shortened(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTE_CHARS) {
        Some((end, _)) => format!("{} ...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Finds the reason for a key in a table of space-separated keys. A trailing `*` matches any ending.
pub fn reason_for(table: &[(&str, &'static str)], key: &str) -> Option<&'static str> {
    let matches = |known: &str| known.strip_suffix('*').map_or(known == key, |start| key.starts_with(start));
    table.iter().find(|(keys, _)| keys.split(' ').any(matches)).map(|(_, reason)| *reason)
}
