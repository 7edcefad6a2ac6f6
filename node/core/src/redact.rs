//! Removes secrets from the output of programs that have read them.

/// Shorter parts of a secret occur in any text.
const MIN_PART_BYTES: usize = 4;

/// Replaces each secret in `text` with `***`. Programs quote single words of a file, and templates escape special
/// characters, so every alphanumeric part of a secret with at least four bytes is replaced too.
#[must_use]
pub fn redact<'a>(text: &str, secrets: impl IntoIterator<Item = &'a str>) -> String {
    let mut is_hidden = vec![false; text.len()];
    for secret in secrets {
        let parts = secret.split(|c: char| !c.is_alphanumeric()).filter(|part| part.len() >= MIN_PART_BYTES);
        for part in parts.chain([secret.trim()]).filter(|part| !part.is_empty()) {
            for (start, _) in text.match_indices(part) {
                is_hidden[start..start + part.len()].fill(true);
            }
        }
    }
    let mut redacted = String::new();
    for (offset, c) in text.char_indices() {
        if !is_hidden[offset] {
            redacted.push(c);
        } else if offset == 0 || !is_hidden[offset - 1] {
            redacted.push_str("***");
        }
    }
    redacted
}
