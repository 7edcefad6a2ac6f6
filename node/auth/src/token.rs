//! Join tokens: `muster1.ID.SECRET.PIN`. The ID is used to list and revoke the token, and the PIN identifies the
//! cluster's CA. Only a hash of the whole token is stored.

use muster_tls::Pin;

/// The prefix of every token of this kind.
const KIND: &str = "muster1";
/// Easy to read aloud: no 0, 1, l, o.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// A new token.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// The public part.
    pub id: String,
    /// The complete token, which is shown only once.
    pub text: String,
}

impl Token {
    /// Generates a token with 160 bits of entropy, for the cluster whose CA has this pin.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn generate(pin: Pin) -> Result<Self, getrandom::Error> {
        let mut bytes = [0u8; 40];
        getrandom::fill(&mut bytes)?;
        let letters: String = bytes.iter().map(|b| char::from(ALPHABET[usize::from(b % 32)])).collect();
        let (id, secret) = letters.split_at(8);
        Ok(Self { id: id.to_owned(), text: format!("{KIND}.{id}.{secret}.{pin}") })
    }

    /// The hash that is stored instead of the token.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        hash(&self.text)
    }
}

/// The hash that is stored instead of a token.
#[must_use]
pub fn hash(text: &str) -> [u8; 32] {
    *blake3::hash(text.trim().as_bytes()).as_bytes()
}

/// Whether a text looks like a token at all.
#[must_use]
pub fn is_well_formed(text: &str) -> bool {
    pin(text).is_some()
}

/// The pin of a token; `None` if the text is not a token.
#[must_use]
pub fn pin(text: &str) -> Option<Pin> {
    let parts: Vec<&str> = text.trim().split('.').collect();
    match parts.as_slice() {
        [kind, id, secret, pin] if *kind == KIND && id.len() == 8 && secret.len() == 32 => Pin::parse(pin),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_contains_its_pin_and_a_truncated_one_is_invalid() {
        let of = Pin::of(b"the CA's key");
        let token = Token::generate(of).unwrap();
        assert_eq!(pin(&format!(" {}\n", token.text)), Some(of));
        assert!(!is_well_formed(&token.text[..token.text.len() - 1]));
        assert!(!is_well_formed("muster1.abc.def"));
        assert_eq!(hash(&token.text), token.hash());
    }
}
