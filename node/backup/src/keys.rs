//! Public and private age keys, and the files that hold them.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use age::secrecy::ExposeSecret;
use age::{Identity, Recipient, pq, x25519};
use muster_core::state::backup::MAX_RECIPIENTS;
use zeroize::Zeroizing;

use crate::error::KeyError;

/// The maximum size of a key file: enough for the maximum number of post-quantum keys in UTF-16.
const MAX_KEY_FILE_BYTES: usize = 128 * 1024;
/// The length of an X25519 public key. Messages abbreviate longer text.
const SHOWN_CHARACTERS: usize = 62;
const PRIVATE_PREFIX: &str = "AGE-SECRET-KEY-";
const POST_QUANTUM_PREFIX: &str = "age1pq1";

/// A new X25519 key pair, which every version of `age` can use.
pub struct KeyPair {
    /// The public key.
    pub public: String,
    /// The content of the key file, in the format of `age-keygen`.
    pub file: Zeroizing<String>,
}

impl KeyPair {
    /// Generates a key pair.
    #[must_use]
    #[expect(deprecated, reason = "the age of current distributions cannot use post-quantum keys")]
    pub fn generate() -> Self {
        let identity = x25519::Identity::generate();
        let public = identity.to_public().to_string();
        let private = identity.to_string();
        let file = ["# public key: ", &public, "\n", private.expose_secret(), "\n"].concat();
        Self { public, file: Zeroizing::new(file) }
    }
}

/// The public keys to which a backup is encrypted: at least one, without duplicates.
pub struct Recipients(Vec<(String, Box<dyn Recipient + Send + Sync>)>);

impl Recipients {
    /// Parses public keys.
    ///
    /// # Errors
    /// [`KeyError::Recipients`] if one is invalid, if there are none or too many, or if age cannot combine them.
    pub fn parse(keys: &[String]) -> Result<Self, KeyError> {
        let mut parsed: Vec<(String, Box<dyn Recipient + Send + Sync>)> = Vec::new();
        for key in keys {
            let (text, key) = parse_recipient(key.trim()).map_err(KeyError::Recipients)?;
            if parsed.iter().all(|(known, _)| *known != text) {
                parsed.push((text, key));
            }
            if parsed.len() > MAX_RECIPIENTS {
                let cause = format!("a backup can have at most {MAX_RECIPIENTS} recipients; name fewer");
                return Err(KeyError::Recipients(cause));
            }
        }

        if parsed.is_empty() {
            let cause = "a backup needs a recipient; create a key with 'musterctl snapshot keygen'";
            return Err(KeyError::Recipients(cause.to_owned()));
        }

        let post_quantum = parsed.iter().filter(|(text, _)| text.starts_with(POST_QUANTUM_PREFIX)).count();
        if post_quantum > 0 && post_quantum < parsed.len() {
            let cause =
                "age cannot mix post-quantum recipients (age1pq1...) with others; use keys of one kind";
            return Err(KeyError::Recipients(cause.to_owned()));
        }

        Ok(Self(parsed))
    }

    /// The keys in their canonical spelling.
    #[must_use]
    pub fn to_strings(&self) -> Vec<String> {
        self.0.iter().map(|(text, _)| text.clone()).collect()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &dyn Recipient> {
        self.0.iter().map(|(_, key)| key.as_ref() as &dyn Recipient)
    }
}

#[expect(deprecated, reason = "X25519 keys are what age-keygen generates by default")]
fn parse_recipient(text: &str) -> Result<(String, Box<dyn Recipient + Send + Sync>), String> {
    if let Ok(key) = text.parse::<x25519::Recipient>() {
        Ok((key.to_string(), Box::new(key)))
    } else if let Ok(key) = text.parse::<pq::Recipient>() {
        Ok((key.to_string(), Box::new(key)))
    } else if Zeroizing::new(text.to_ascii_uppercase()).contains(PRIVATE_PREFIX) {
        Err("a private key was given as a recipient; give its public key, which begins with age1".to_owned())
    } else {
        Err(format!(
            "the recipient {:?} is not a valid age public key (SSH and plugin keys are not supported); copy it again, \
             or create a key with 'musterctl snapshot keygen'",
            abbreviate(text)
        ))
    }
}

/// Reads a file with one public key per line.
///
/// # Errors
/// [`KeyError::File`].
pub fn read_recipients_file(file: &Path) -> Result<Vec<String>, KeyError> {
    let invalid = |cause| KeyError::File { file: file.to_owned(), cause };
    let text = read_text(file).map_err(invalid)?;

    let mut keys = Vec::new();
    for (number, line) in key_lines(&text) {
        let (key, _) = parse_recipient(line).map_err(|cause| invalid(format!("line {number}: {cause}")))?;
        keys.push(key);
    }
    if keys.is_empty() {
        return Err(invalid("it contains no public key; add a line that begins with age1".to_owned()));
    }
    Ok(keys)
}

/// The private keys of a key file, each with its public key.
pub struct PrivateKeys(Vec<(String, Box<dyn Identity>)>);

impl PrivateKeys {
    /// Reads a key file. It may have comments, several keys, any line endings and a byte order mark.
    ///
    /// # Errors
    /// [`KeyError::File`].
    pub fn read(file: &Path) -> Result<Self, KeyError> {
        let keys = read_text(file).and_then(|text| Self::parse(&text));
        keys.map_err(|cause| KeyError::File { file: file.to_owned(), cause })
    }

    fn parse(text: &str) -> Result<Self, String> {
        if text.starts_with("age-encryption.org/") || text.starts_with("-----BEGIN AGE ENCRYPTED") {
            return Err("it is an encrypted file; if it is a key with a passphrase, decrypt it with 'age --decrypt' first"
                .to_owned());
        }

        let mut keys: Vec<(String, Box<dyn Identity>)> = Vec::new();
        for (number, line) in key_lines(text) {
            let line = Zeroizing::new(line.to_ascii_uppercase());
            if let Ok(key) = line.parse::<x25519::Identity>() {
                keys.push((key.to_public().to_string(), Box::new(key)));
            } else if let Ok(key) = line.parse::<pq::Identity>() {
                keys.push((key.to_public().to_string(), Box::new(key)));
            } else if line.starts_with(PRIVATE_PREFIX) {
                return Err(format!(
                    "the private key in line {number} is incomplete or mistyped; copy it again"
                ));
            }
        }

        if keys.is_empty() {
            return Err(format!(
                "it contains no private key; use the file from 'musterctl snapshot keygen' or age-keygen, which has a \
                 line that begins with {PRIVATE_PREFIX}"
            ));
        }
        Ok(Self(keys))
    }

    /// The key in this line; none if it is invalid.
    pub(crate) fn from_line(line: &str) -> Self {
        Self::parse(line).unwrap_or(Self(Vec::new()))
    }

    pub(crate) fn first_public(&self) -> Option<&str> {
        self.0.first().map(|(public, _)| public.as_str())
    }

    pub(crate) fn identities(&self) -> impl Iterator<Item = &dyn Identity> {
        self.0.iter().map(|(_, key)| key.as_ref() as &dyn Identity)
    }

    /// The public keys, for a message.
    pub(crate) fn describe(&self) -> String {
        let shown = self.0.iter().take(MAX_RECIPIENTS).map(|(public, _)| abbreviate(public));
        shown.collect::<Vec<_>>().join(", ")
    }
}

fn abbreviate(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARACTERS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// All lines, trimmed, with their numbers.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let is_padding = |c: char| c.is_whitespace() || c == '\u{feff}';

    (1..).zip(text.lines()).flat_map(move |(number, line)| {
        // `str::lines` does not end a line at a carriage return alone.
        line.split('\r').map(move |part| (number, part.trim_matches(is_padding)))
    })
}

/// The lines that are neither blank nor comments.
fn key_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    lines(text).filter_map(|(number, line)| {
        let before_comment = line.split('#').next().unwrap_or_default().trim_end();
        if before_comment.is_empty() { None } else { Some((number, before_comment)) }
    })
}

pub(crate) fn unreadable(error: std::io::Error) -> String {
    format!("{error}; check the path and its permissions")
}

fn read_text(file: &Path) -> Result<Zeroizing<String>, String> {
    decode_text(File::open(file).map_err(unreadable)?)
}

/// Reads UTF-8, or UTF-16 with a byte order mark, which PowerShell writes.
pub(crate) fn decode_text(input: impl Read) -> Result<Zeroizing<String>, String> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_KEY_FILE_BYTES + 1));
    input.take(MAX_KEY_FILE_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > MAX_KEY_FILE_BYTES {
        return Err(format!(
            "it is larger than the limit of {MAX_KEY_FILE_BYTES} bytes; check the file name"
        ));
    }

    muster_text::decode_value(&bytes).map(Zeroizing::new).map_err(|wrong| wrong.with_line())
}
