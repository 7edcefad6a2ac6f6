//! Parses and prints resource amounts: `512M` of memory, `150%` of a core.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Why a text is no amount.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{text}' is not a valid {expected}")]
pub struct AmountError {
    text: String,
    expected: &'static str,
}

/// Bytes; a unit stands for 1024 of them, its square and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size(pub u64);

/// A share of one core in percent; two cores are 200.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Percent(pub u32);

const UNITS: [(&str, u64); 5] = [("T", 1 << 40), ("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10), ("", 1)];

impl FromStr for Size {
    type Err = AmountError;

    fn from_str(text: &str) -> Result<Self, AmountError> {
        let wrong =
            || AmountError { text: text.to_owned(), expected: "size: write it as \"512M\" or \"2G\"" };
        let unit = UNITS.iter().find_map(|(name, bytes)| {
            let long = text.strip_suffix("iB").unwrap_or(text);
            Some((long.strip_suffix(name)?, *bytes))
        });
        let (number, bytes) = unit.ok_or_else(wrong)?;
        let is_number = !number.is_empty() && number.bytes().all(|digit| digit.is_ascii_digit());
        if !is_number {
            return Err(wrong());
        }

        let number = number.parse::<u64>().ok();
        number.and_then(|number| number.checked_mul(bytes)).map(Self).ok_or_else(wrong)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, bytes) =
            UNITS.into_iter().find(|(_, bytes)| self.0.is_multiple_of(*bytes)).unwrap_or(("", 1));
        write!(f, "{}{name}", self.0 / bytes)
    }
}

impl FromStr for Percent {
    type Err = AmountError;

    fn from_str(text: &str) -> Result<Self, AmountError> {
        let digits =
            text.strip_suffix('%').filter(|digits| digits.bytes().all(|digit| digit.is_ascii_digit()));
        let wrong = || AmountError { text: text.to_owned(), expected: "CPU share: write it as \"150%\"" };
        digits.and_then(|digits| digits.parse().ok()).map(Self).ok_or_else(wrong)
    }
}

impl fmt::Display for Percent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", self.0)
    }
}

macro_rules! as_text {
    ($name:ident) => {
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
            }
        }
    };
}

as_text!(Size);
as_text!(Percent);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_and_printed() {
        for (text, bytes, printed) in [
            ("512M", 512 << 20, "512M"),
            ("1500", 1500, "1500"),
            ("2GiB", 2 << 30, "2G"),
            ("1024K", 1 << 20, "1M"),
            ("1T", 1 << 40, "1T"),
        ] {
            assert_eq!(text.parse(), Ok(Size(bytes)));
            assert_eq!(Size(bytes).to_string(), printed);
        }
        for wrong in ["", "M", "512MB", "12iB ", "-1M", "+1M", "1.5G", "99999999999T", "5 M"] {
            assert!(wrong.parse::<Size>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn cpu_percentages_are_read_and_printed() {
        assert_eq!("150%".parse(), Ok(Percent(150)));
        assert_eq!(Percent(50).to_string(), "50%");
        for wrong in ["", "%", "1.5", "150", "-5%", "99999999999%"] {
            assert!(wrong.parse::<Percent>().is_err(), "{wrong}");
        }
    }
}
