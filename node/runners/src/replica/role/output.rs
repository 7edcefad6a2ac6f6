//! The output of `status` and `position`.
//!
//! ```text
//!   TIMELINE OFFSET            required, and first
//!   streaming                  a standby is connected and consistent
//!   standbys ID=LAG ...        the standbys that are connected to a primary
//!   problem TEXT               a fault that needs an operator
//!   unsaved TEXT               changes that a failover would lose; only with MUSTER_INSPECT
//! ```

use std::collections::BTreeMap;

use muster_core::promotion::{MAX_MEMBERS, MemberId, Position};

/// The longest output. It is below the length at which the beginning of a program's output is discarded.
const MAX_BYTES: usize = 4096;
/// The most characters of an invalid line that an error quotes.
const QUOTED_CHARS: usize = 60;

/// The parsed output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Reading {
    pub position: Position,
    pub is_streaming: bool,
    pub standbys: Option<BTreeMap<MemberId, u64>>,
    pub problem: Option<String>,
    pub unsaved: Option<String>,
}

/// Replaces control characters by spaces, and trims the text.
pub(super) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ").trim().to_owned()
}

/// Parses the output strictly: a stray line must not be taken for a position.
pub(super) fn parse(text: &str) -> Result<Reading, String> {
    if text.len() > MAX_BYTES {
        return Err(format!("it is longer than {MAX_BYTES} bytes"));
    }

    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let first = lines.next().ok_or("it is empty; expected \"TIMELINE OFFSET\"")?;
    let position = position(first).ok_or_else(|| unexpected(first, "\"TIMELINE OFFSET\""))?;

    let mut reading = Reading { position, ..Reading::default() };
    for line in lines {
        match line.split_once([' ', '\t']).unwrap_or((line, "")) {
            ("streaming", "") if !reading.is_streaming => reading.is_streaming = true,
            ("standbys", list) if reading.standbys.is_none() => {
                let expected = || format!("\"standbys ID=LAG ...\" with at most {MAX_MEMBERS} distinct IDs");
                reading.standbys = Some(standbys(list).ok_or_else(|| unexpected(line, &expected()))?);
            }
            ("problem", text) if reading.problem.is_none() && !text.is_empty() => {
                reading.problem = Some(printable(text));
            }
            ("unsaved", text) if reading.unsaved.is_none() && !text.is_empty() => {
                reading.unsaved = Some(printable(text));
            }
            _ => {
                return Err(unexpected(
                    line,
                    "at most one each of \"streaming\", \"standbys\", \"problem TEXT\" and \"unsaved TEXT\"",
                ));
            }
        }
    }
    Ok(reading)
}

/// Applies `redact` to the text of a problem, or to all of an invalid output. A position is never changed, even if a secret
/// contains the same digits.
pub(super) fn redacted(text: &str, redact: impl Fn(&str) -> String) -> String {
    if parse(text).is_err() {
        return redact(text);
    }

    let lines = text.lines().map(|line| match line.trim().split_once([' ', '\t']) {
        Some((kind @ ("problem" | "unsaved"), text)) => format!("{kind} {}", redact(text)),
        _ => line.to_owned(),
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn unexpected(line: &str, expected: &str) -> String {
    format!("found {:?}; expected {expected}", line.chars().take(QUOTED_CHARS).collect::<String>())
}

fn number(word: &str) -> Option<u64> {
    // `parse` alone would accept a plus sign.
    if !word.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    word.parse().ok()
}

fn position(line: &str) -> Option<Position> {
    let mut words = line.split_ascii_whitespace();
    let position = Position { timeline: number(words.next()?)?, offset: number(words.next()?)? };
    words.next().is_none().then_some(position)
}

fn standbys(list: &str) -> Option<BTreeMap<MemberId, u64>> {
    let mut all = BTreeMap::new();
    for word in list.split_ascii_whitespace() {
        let (id, lag) = word.split_once('=')?;
        let is_duplicate = all.insert(number(id)?, number(lag)?).is_some();
        if is_duplicate || all.len() > MAX_MEMBERS {
            return None;
        }
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn malformed_output_is_refused() {
        let too_long = format!("1 2\nproblem {}", "x".repeat(MAX_BYTES));
        let cases = [
            "",
            "7",
            "1 2 3",
            "-1 2",
            "+1 2",
            "1 0x10",
            "1 18446744073709551616",
            "OK\n1 2",
            "1 2\n3 4",
            "1 2\nstreaming no",
            "1 2\nstandbys 1",
            "1 2\nstandbys 1=0 1=5",
            "1 2\nstandbys\nstandbys 1=0",
            "1 2\nproblem",
            &too_long,
        ];
        for text in cases {
            assert!(parse(text).is_err(), "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn valid_output_is_read_exactly(
            (timeline, offset, is_streaming) in any::<(u64, u64, bool)>(),
            standbys in prop::option::of(prop::collection::btree_map(any::<u64>(), any::<u64>(), 0..=MAX_MEMBERS)),
            problem in prop::option::of("[!-~]([ -~]{0,80}[!-~])?"),
            (space, end) in ("[ \t]{1,3}", "\r?\n{1,2}"),
        ) {
            let mut lines = vec![format!("{timeline}{space}{offset}")];
            lines.extend(problem.iter().map(|text| format!("problem{space}{text}")));
            lines.extend(is_streaming.then(|| "streaming".to_owned()));
            lines.extend(standbys.iter().map(|all| {
                all.iter().fold("standbys".to_owned(), |line, (id, lag)| format!("{line}{space}{id}={lag}"))
            }));
            let expected = Reading { position: Position { timeline, offset }, is_streaming, standbys, problem, unsaved: None };
            prop_assert_eq!(parse(&lines.join(&end)), Ok(expected));
        }

        #[test]
        fn parsed_output_never_contains_control_characters(
            text in "(1 2\n)?((problem |standbys |streaming)?[\\x00-\\x7f\\x{80}-\\x{a0}é]{0,20}\n){0,3}",
        ) {
            let shown = parse(&text).map_or_else(Some, |reading| reading.problem).unwrap_or_default();
            prop_assert!(!shown.contains(char::is_control), "{:?}", shown);
        }
    }
}
