//! Checks of a template that need no values: its syntax, and the names that it uses.

use std::collections::HashSet;
use std::ops::Range;

use muster_core::spec::FileSpec;

use crate::inputs::NAMES;
use crate::{TemplateError, environment, with_large_stack};

/// The size up to which the check of any template is quick. Its time is quadratic in the length of an expression.
pub const QUICK_CHECK_BYTES: usize = 16 << 10;
/// The prefix of the variables that stand in for suspects.
const PROBE: &str = "muster_probe_";

/// A piece of a template that is an error if it is code, and harmless in text, comments and strings.
struct Suspect {
    range: Range<usize>,
    problem: String,
}

/// Checks the syntax of a template, and that it uses only known variables and declared secrets and services.
///
/// # Errors
/// The first error in the template.
pub fn check(file: &FileSpec) -> Result<(), TemplateError> {
    if !file.is_template {
        return Ok(());
    }
    with_large_stack(|| {
        let source = file.content.as_ref();
        let suspects = suspects(file, &free_variables(source)?);
        if suspects.is_empty() {
            return Ok(());
        }
        // The parser tells which suspects are code: only their stand-ins become variables.
        let mut probed = String::new();
        let mut copied = 0;
        for (number, suspect) in suspects.iter().enumerate() {
            probed.extend([&source[copied..suspect.range.start], PROBE, &number.to_string()]);
            copied = suspect.range.end;
        }
        probed.push_str(&source[copied..]);
        let in_code = free_variables(&probed).unwrap_or_default();
        let found = suspects.into_iter().enumerate().find(|(n, _)| in_code.contains(&format!("{PROBE}{n}")));
        found.map_or(Ok(()), |(_, Suspect { range, problem })| {
            Err(TemplateError { line: Some(source[..range.start].matches('\n').count() + 1), problem })
        })
    })
}

fn free_variables(source: &str) -> Result<HashSet<String>, TemplateError> {
    // The compiler evaluates constants, and a repeated list can have any size. Subtraction has the same syntax.
    let source = &source.split("**").map(|part| part.replace('*', "-")).collect::<Vec<_>>().join("**");
    let environment = environment()?;
    let template = environment.template_from_str(source);
    let template = template.map_err(|error| TemplateError::of_engine(&error, source, false))?;
    let mut names = template.undeclared_variables(false);
    names.retain(|name| environment.globals().all(|(global, _)| global != name));
    Ok(names)
}

/// The suspects in the order of the text. They do not overlap.
fn suspects(file: &FileSpec, free: &HashSet<String>) -> Vec<Suspect> {
    let source = file.content.as_ref();
    // The parser counts a variable as free after an `if` block that sets it.
    let assigned: HashSet<&str> = words(source)
        .zip(words(source).skip(1))
        .filter_map(|((_, first), (_, second))| (first == "set").then_some(second))
        .collect();
    let mut suspects: Vec<Suspect> = Vec::new();
    for (start, word) in words(source).filter(|(_, word)| free.contains(*word) && !assigned.contains(word)) {
        if source[..start].ends_with('.') || suspects.last().is_some_and(|last| last.range.end > start) {
            continue;
        }
        let end = start + word.len();
        if !NAMES.contains(&word) {
            let problem = format!("'{word}' is not defined; the variables are {}", NAMES.join(", "));
            suspects.push(Suspect { range: start..end, problem });
        } else if let Some((key, length)) = literal_key(&source[end..]) {
            let is_declared = match word {
                "secrets" => file.secrets.iter().any(|name| name.as_str() == key),
                "endpoints" => file.endpoints.iter().any(|name| name.as_str() == key),
                "members" => file.members.iter().any(|name| name.as_str() == key),
                _ => true,
            };
            if !is_declared {
                let problem = format!("{word}[{key:?}] is not declared; add {key:?} to the file's '{word}'");
                suspects.push(Suspect { range: start..end + length, problem });
            }
        }
    }
    suspects
}

fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// The identifiers of a text, with their offsets.
fn words(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut offset = 0;
    std::iter::from_fn(move || {
        let start = offset + text[offset..].find(is_word_char)?;
        offset = text[start..].find(|c| !is_word_char(c)).map_or(text.len(), |length| start + length);
        Some((start, &text[start..offset]))
    })
}

/// The key in a leading `.key`, `["key"]` or `['key']`, and the length of that accessor.
fn literal_key(text: &str) -> Option<(&str, usize)> {
    if let Some(rest) = text.strip_prefix('.') {
        let key = rest.split(|c| !is_word_char(c)).next().filter(|key| !key.is_empty())?;
        return Some((key, key.len() + 1));
    }
    [("[\"", "\"]"), ("['", "']")].into_iter().find_map(|(open, close)| {
        let rest = text.strip_prefix(open)?;
        let key = rest.split(|c| !is_word_char(c) && c != '-' && c != '.').next()?;
        rest[key.len()..].starts_with(close).then_some((key, open.len() + key.len() + close.len()))
    })
}
