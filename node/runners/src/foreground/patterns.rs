//! Expands the wildcards `*`, `?` and `[a-z]` in the paths of `EnvironmentFile`.

use std::path::PathBuf;

/// The files that match, sorted by name. A path without a match is returned unchanged, so that reading it reports it.
pub(super) fn expand(entry: &str) -> Vec<String> {
    let (sign, pattern) = entry.strip_prefix('-').map_or(("", entry), |path| ("-", path));
    let mut paths = vec![PathBuf::from("/")];
    for part in pattern.split('/').filter(|part| !part.is_empty()) {
        if !part.contains(['*', '?', '[']) {
            paths.iter_mut().for_each(|path| path.push(part));
            continue;
        }
        let entries = paths.iter().filter_map(|path| path.read_dir().ok()).flatten().flatten();
        let found = entries.filter(|entry| matches(part, &entry.file_name().to_string_lossy()));
        paths = found.map(|entry| entry.path()).collect();
    }
    paths.retain(|path| path.exists());
    paths.sort();
    if paths.is_empty() {
        return vec![entry.to_owned()];
    }
    paths.iter().map(|path| format!("{sign}{}", path.display())).collect()
}

/// As in a shell, a wildcard does not match the dot of a hidden file.
fn matches(pattern: &str, name: &str) -> bool {
    let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
    // The library reserves repeated stars for directories.
    let mut characters: Vec<char> = pattern.chars().collect();
    characters.dedup_by(|second, first| (*first, *second) == ('*', '*'));
    glob::Pattern::new(&String::from_iter(characters))
        .is_ok_and(|pattern| pattern.matches_with(name, options))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_as_in_a_shell() {
        for (pattern, name) in [
            ("*.env", "a.env"),
            ("a?c*", "abc"),
            ("*a*b", "xaab"),
            (".*", ".a"),
            ("[a-c]", "b"),
            ("**.env", "a.env"),
        ] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("*.env", "a.env~"), ("*.env", ".a.env"), ("a?", "a")] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }
}
