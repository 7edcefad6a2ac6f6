//! Recognizes credentials, so that an import does not print them.

/// Replaces a credential in a comment.
pub const HIDDEN: &str = "<hidden>";

/// Substrings of names that denote a credential.
const SUBSTRINGS: [&str; 11] = [
    "passw",
    "passphrase",
    "secret",
    "token",
    "apikey",
    "accesskey",
    "authkey",
    "community",
    "credential",
    "authorization",
    "pwd",
];
/// The same for short words, which count only between separators.
const WORDS: [&str; 7] = ["pass", "key", "pw", "psk", "pin", "cookie", "bearer"];
/// Endings of names that say where a credential is stored.
const REFERENCES: [&str; 4] = ["script", "file", "path", "dir"];
/// Parts of program names, and the short options with which those programs take a password.
const OPTIONS: [(&str, &str); 14] = [
    ("mysql", "-p"),
    ("maria", "-p"),
    ("mongo", "-p"),
    ("sshpass", "-p"),
    ("rabbitmq", "-p"),
    ("redis", "-a"),
    ("valkey", "-a"),
    ("check_http", "-a"),
    ("ipmi", "-P"),
    ("ldap", "-w"),
    ("snmp", "-c"),
    ("snmp", "-A"),
    ("curl", "-u"),
    ("curl", "--user"),
];

/// Whether a name suggests that its value is a credential.
pub fn is_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_suspect = SUBSTRINGS.iter().any(|part| name.contains(part))
        || name.split(|c: char| !c.is_ascii_alphabetic()).any(|word| WORDS.contains(&word));
    is_suspect && !REFERENCES.iter().any(|ending| name.ends_with(ending))
}

/// Whether a parameter is a credential or contains one.
pub fn is_in_parameter(name: &str, value: &str) -> bool {
    let is_key_file = name.to_ascii_lowercase().ends_with("key")
        && [".pem", ".key"].iter().any(|ending| value.starts_with('/') && value.ends_with(ending));
    (is_name(name) && !value.is_empty() && !is_key_file) || is_in(value)
}

/// Whether a command line, a URL or a list of options appears to contain a credential.
pub fn is_in(text: &str) -> bool {
    let is_separator = |c: char| c.is_whitespace() || ",;&?\"'\\".contains(c);
    let words: Vec<&str> = text.split(is_separator).filter(|word| !word.is_empty()).collect();
    let names_one = |(at, word): (usize, &&str)| {
        let mut parts = word.split(['=', ':']);
        // The last part is a value, unless the value is the next word.
        if at + 1 == words.len() {
            parts.next_back();
        }
        parts.any(|name| !name.contains('/') && is_name(name))
    };
    let has_option = |(program, option): &(&str, &str)| {
        text.contains(program) && words.iter().any(|word| word.starts_with(option))
    };
    words.iter().enumerate().any(names_one) || OPTIONS.iter().any(has_option) || has_url_password(text)
}

fn has_url_password(text: &str) -> bool {
    text.split("://").skip(1).any(|rest| {
        let url = rest.split(char::is_whitespace).next().unwrap_or_default();
        url.rsplit_once('@').is_some_and(|(user, _)| user.contains(':'))
    })
}
