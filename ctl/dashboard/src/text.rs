//! Formats numbers, times and names, and makes control characters visible.

use std::borrow::Cow;

use maud::{Markup, PreEscaped, html};
use muster_core::calendar::UtcTime;

/// Serializes a fragment. Control and text-direction characters are written out as in `musterctl`, so that text from the
/// cluster cannot hide or reorder other text. Templates contain none, so one pass over the result covers every field.
pub fn finish(markup: Markup) -> String {
    let html = markup.into_string();
    if !html.contains(is_invisible) {
        return html;
    }
    let mut visible = String::with_capacity(html.len() + 16);
    for character in html.chars() {
        if is_invisible(character) {
            visible.extend(character.escape_default());
        } else {
            visible.push(character);
        }
    }
    visible
}

fn is_invisible(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}'
        )
}

/// Renders text whose line breaks are kept by [`finish`].
pub(crate) fn multiline(text: &str) -> Markup {
    html! { @for line in text.lines() { (line) (PreEscaped("&#10;")) } }
}

/// Formats an integer with thousands separators.
pub(crate) fn number(value: impl ToString) -> String {
    let digits = value.to_string();
    let mut grouped = String::new();
    for (position, digit) in digits.chars().enumerate() {
        if (digits.len() - position).is_multiple_of(3) && grouped.ends_with(|c: char| c.is_ascii_digit()) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// Formats a count with a noun whose plural ends in "s".
pub(crate) fn plural(count: usize, noun: &str) -> String {
    format!("{} {noun}{}", number(count), if count == 1 { "" } else { "s" })
}

/// Formats a duration, truncated to about three digits and without trailing zeros.
pub(crate) fn duration(ms: u64) -> String {
    let seconds = |fraction: String| {
        format!("{} s", format!("{}.{fraction}", ms / 1000).trim_end_matches('0').trim_end_matches('.'))
    };
    let pair = |large: u64, unit: &str, small: u64, small_unit: &str| match small {
        0 => format!("{large} {unit}"),
        _ => format!("{large} {unit} {small} {small_unit}"),
    };
    match ms {
        0..1000 => format!("{ms} ms"),
        1000..10_000 => seconds(format!("{:02}", ms % 1000 / 10)),
        10_000..60_000 => seconds(format!("{}", ms % 1000 / 100)),
        60_000..3_600_000 => pair(ms / 60_000, "min", ms / 1000 % 60, "s"),
        _ => pair(ms / 3_600_000, "h", ms / 60_000 % 60, "min"),
    }
}

/// Formats the time since `then_ms` in its largest unit.
pub(crate) fn ago(then_ms: u64, now_ms: u64) -> String {
    format!("{} ago", largest_unit(now_ms.saturating_sub(then_ms)))
}

/// Formats the time until `then_ms` in its largest unit, or the time since then if it has passed.
pub(crate) fn due(then_ms: u64, now_ms: u64) -> String {
    then_ms
        .checked_sub(now_ms)
        .map_or_else(|| ago(then_ms, now_ms), |left| format!("in {}", largest_unit(left)))
}

fn largest_unit(ms: u64) -> String {
    match ms / 1000 {
        seconds @ 0..60 => format!("{seconds} s"),
        seconds @ 60..3600 => format!("{} min", seconds / 60),
        seconds @ 3600..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Renders an ISO 8601 time in UTC: the time of day if it is today, otherwise the date and the time in seconds.
pub(crate) fn time(iso: &str, now_ms: u64) -> Markup {
    let (date, clock) = iso.trim_end_matches('Z').split_once('T').unwrap_or(("", iso));
    let is_today = UtcTime(now_ms).to_string().starts_with(date);
    html! {
        time datetime=(iso) {
            @if is_today { (clock) } @else { (date) " " (clock.split('.').next().unwrap_or(clock)) }
        }
    }
}

/// Formats a size in the largest unit that leaves two digits.
pub(crate) fn bytes(size: u64) -> String {
    let (count, unit) = muster_view::size::whole(size);
    format!("{} {unit}", number(count))
}

/// Formats reserved and total memory.
pub(crate) fn memory(used_mib: u32, total_mib: u32) -> String {
    let gib = |mib: u32| tenths(u64::from(mib) * 10 / 1024);
    if total_mib < 2048 {
        format!("{} of {} MiB", number(used_mib), number(total_mib))
    } else {
        format!("{} of {} GiB", gib(used_mib), gib(total_mib))
    }
}

/// Formats reserved and total CPU.
pub(crate) fn cpu(used_millis: u32, total_millis: u32) -> String {
    format!("{} of {} CPUs", tenths(u64::from(used_millis / 100)), tenths(u64::from(total_millis / 100)))
}

fn tenths(value: u64) -> String {
    if value.is_multiple_of(10) {
        number(value / 10)
    } else {
        format!("{}.{}", number(value / 10), value % 10)
    }
}

/// Joins at most `most` names, and counts the rest.
pub(crate) fn names(all: &[impl AsRef<str>], most: usize) -> String {
    let shown = all.iter().take(most).map(AsRef::as_ref).collect::<Vec<&str>>().join(", ");
    if all.len() > most { format!("{shown} and {} more", number(all.len() - most)) } else { shown }
}

/// Quotes an argument for a POSIX shell if necessary.
pub(crate) fn quoted(argument: &str) -> Cow<'_, str> {
    shlex::Quoter::new().allow_nul(true).quote(argument).unwrap_or_default()
}
