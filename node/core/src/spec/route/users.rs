//! The value of a secret for `basic_auth`: lines of `NAME:HASH`, as `htpasswd` writes them.

use std::collections::BTreeMap;

/// The maximum number of users. HAProxy computes each hash once when it starts.
pub const MAX_USERS: usize = 100;
/// HAProxy computes a hash for each request, and its thread serves no other request meanwhile. This cost takes about 5 ms.
pub const MAX_BCRYPT_COST: u8 = 6;
/// The maximum length of a user's name.
const MAX_NAME_BYTES: usize = 64;
/// The longest salt of SHA-crypt.
const MAX_SALT_BYTES: usize = 16;
const REMEDY: &str = "create each line with 'htpasswd -nB NAME'";

/// Password hashes by the names of their users. Both have only letters, digits and `$./_@-`.
#[derive(Clone, PartialEq, Eq)]
pub struct Users(BTreeMap<String, String>);

impl Users {
    /// Parses a secret. Empty lines and comments are skipped.
    ///
    /// # Errors
    /// The cause and the remedy, without any part of the value.
    pub fn parse(value: &[u8]) -> Result<Self, String> {
        let text = String::from_utf8_lossy(value);
        let mut users = BTreeMap::new();
        for (number, line) in (1_usize..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let fault = |cause: &str| format!("line {number} {cause}; {REMEDY}");
            let (name, hash) = line.split_once(':').ok_or_else(|| fault("is not NAME:HASH"))?;
            let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._@-".contains(&byte);
            if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_legal) {
                return Err(fault("needs a name of 1 to 64 letters, digits and the characters . _ @ -"));
            }
            check_hash(hash).map_err(fault)?;
            if users.insert(name.to_owned(), hash.to_owned()).is_some() {
                return Err(format!("line {number} repeats a name; list each user once"));
            }
        }
        match users.len() {
            0 => Err(format!("it has no user; {REMEDY}")),
            1..=MAX_USERS => Ok(Self(users)),
            count => Err(format!("it has {count} users; list at most {MAX_USERS}")),
        }
    }

    /// The hashes by the names of their users.
    #[must_use]
    pub fn hashes(&self) -> &BTreeMap<String, String> {
        &self.0
    }
}

fn check_hash(hash: &str) -> Result<(), &'static str> {
    let is_encoded =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"./".contains(&byte));
    let has_length = |text: &str, length: usize| text.len() == length && is_encoded(text);
    let is_salt = |text: &str| (1..=MAX_SALT_BYTES).contains(&text.len()) && is_encoded(text);
    let costly = "has a hash that is too slow to compute for each request: the limits are the bcrypt cost 6 and the default rounds";
    let unknown = "has no bcrypt, SHA-256-crypt or SHA-512-crypt hash";
    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2y", cost, rest] if has_length(cost, 2) && has_length(rest, 53) => {
            match cost.parse::<u8>() {
                Ok(4..=MAX_BCRYPT_COST) => Ok(()),
                Ok(0..4) | Err(_) => Err(unknown),
                Ok(_) => Err(costly),
            }
        }
        ["", "5", salt, rest] if is_salt(salt) && has_length(rest, 43) => Ok(()),
        ["", "6", salt, rest] if is_salt(salt) && has_length(rest, 86) => Ok(()),
        ["", "5" | "6", rounds, _, _] if rounds.starts_with("rounds=") => Err(costly),
        _ => Err(unknown),
    }
}
