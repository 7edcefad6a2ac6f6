//! The file name patterns of `include`: `*`, `?`, `[a-z]` and `{a,b}`.

use std::path::{Path, PathBuf};

/// The maximum number of alternatives and directory entries that one pattern may examine.
const MAX_PATTERN_STEPS: usize = 10_000;
/// The maximum length of a pattern.
const MAX_PATTERN_BYTES: usize = 1024;

/// The regular files that match a pattern, in the order in which keepalived reads them.
pub fn files(directory: &Path, pattern: &str) -> Result<Vec<PathBuf>, &'static str> {
    const TOO_BROAD: &str = "the include pattern is too long or covers too many files; use a narrower one";
    let mut steps = if pattern.len() > MAX_PATTERN_BYTES { 0 } else { MAX_PATTERN_STEPS };
    let mut step = || steps.checked_sub(1).map(|left| steps = left).ok_or(TOO_BROAD);
    let mut found = Vec::new();
    let mut patterns = vec![pattern.to_owned()];
    while let Some(pattern) = patterns.pop() {
        step()?;
        if let Some((before, choices, after)) = first_choice(&pattern) {
            patterns.extend(choices.into_iter().rev().map(|choice| format!("{before}{choice}{after}")));
            continue;
        }
        let mut paths = vec![if pattern.starts_with('/') { "/".into() } else { directory.to_owned() }];
        for part in pattern.split('/').filter(|part| !part.is_empty()) {
            if !part.contains(['*', '?', '[']) {
                paths.iter_mut().for_each(|path| path.push(part));
                continue;
            }
            for parent in std::mem::take(&mut paths) {
                for entry in Path::new(".").join(&parent).read_dir().into_iter().flatten().flatten() {
                    step()?;
                    let name = entry.file_name();
                    paths.extend(matches(part, &name.to_string_lossy()).then(|| parent.join(name)));
                }
            }
        }
        paths.sort();
        found.extend(paths.into_iter().filter(|path| path.is_file()));
    }
    Ok(found)
}

/// Splits a pattern at its first complete `{a,b}`.
fn first_choice(pattern: &str) -> Option<(&str, Vec<&str>, &str)> {
    let (before, rest) = pattern.split_once('{')?;
    let mut depth = 0_usize;
    let mut start = 0;
    let mut choices = Vec::new();
    for (at, c) in rest.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            ',' | '}' if depth == 0 => {
                choices.push(&rest[start..at]);
                start = at + 1;
                if c == '}' {
                    return Some((before, choices, &rest[start..]));
                }
            }
            _ => {}
        }
    }
    None
}

fn matches(pattern: &str, name: &str) -> bool {
    if name.starts_with('.') && !pattern.starts_with('.') {
        return false;
    }
    let pattern: Vec<char> = pattern.chars().collect();
    let name: Vec<char> = name.chars().collect();
    // After a mismatch, the last `*` takes one more character.
    let mut in_pattern = 0;
    let mut in_name = 0;
    let mut retry = None;
    while let Some(c) = name.get(in_name) {
        if pattern.get(in_pattern) == Some(&'*') {
            in_pattern += 1;
            retry = Some((in_pattern, in_name + 1));
        } else if let Some(length) = match_one(&pattern[in_pattern..], *c) {
            in_pattern += length;
            in_name += 1;
        } else if let Some(position) = retry {
            (in_pattern, in_name) = position;
            retry = Some((in_pattern, in_name + 1));
        } else {
            return false;
        }
    }
    pattern[in_pattern..].iter().all(|c| *c == '*')
}

/// The length of the first element of a pattern, if it matches the character.
fn match_one(pattern: &[char], c: char) -> Option<usize> {
    let first = *pattern.first()?;
    let end = (first == '[').then(|| pattern.iter().skip(2).position(|c| *c == ']')).flatten();
    let Some(end) = end else { return (first == '?' || first == c).then_some(1) };
    let is_negated = matches!(pattern[1], '!' | '^');
    let mut set = &pattern[1 + usize::from(is_negated)..end + 2];
    let mut is_member = false;
    loop {
        (is_member, set) = match set {
            [low, '-', high, rest @ ..] => (is_member || (*low..=*high).contains(&c), rest),
            [one, rest @ ..] => (is_member || *one == c, rest),
            [] => return (is_member != is_negated).then_some(end + 3),
        };
    }
}
