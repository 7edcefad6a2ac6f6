//! A CA pin: the hash of a CA's public key, which lets a client with no other trust information recognize the CA.

use std::fmt;

/// The length of a pin. With 128 bits, finding another key with the same pin is infeasible.
const BYTES: usize = 16;

/// The first half of BLAKE3 of a CA's public key (its SubjectPublicKeyInfo).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Pin([u8; BYTES]);

impl Pin {
    /// The pin of a public key.
    #[must_use]
    pub fn of(public_key_info: &[u8]) -> Self {
        let mut pin = [0; BYTES];
        pin.copy_from_slice(&blake3::hash(public_key_info).as_bytes()[..BYTES]);
        Self(pin)
    }

    /// Reads 32 hexadecimal digits.
    #[must_use]
    pub fn parse(digits: &str) -> Option<Self> {
        let is_hex = digits.len() == 2 * BYTES && digits.bytes().all(|b| b.is_ascii_hexdigit());
        if !is_hex {
            return None;
        }

        let value = u128::from_str_radix(digits, 16).ok()?;
        Some(Self(value.to_be_bytes()))
    }
}

impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_is_read_as_it_was_written() {
        let pin = Pin::of(b"a key");
        assert_eq!(Pin::parse(&pin.to_string()), Some(pin));
        assert_ne!(pin, Pin::of(b"another key"));
        for wrong in ["", "12", "+0000000000000000000000000000001", "g0000000000000000000000000000000"] {
            assert_eq!(Pin::parse(wrong), None, "{wrong}");
        }
    }
}
