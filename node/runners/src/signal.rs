//! Parses signal names and numbers.

use std::str::FromStr;

use nix::sys::signal::Signal;

/// The number of a signal: `HUP`, `SIGHUP` or `1`.
#[must_use]
pub fn signal_number(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse::<i32>() {
        return Signal::try_from(number).ok().map(|signal| signal as i32);
    }
    let name = text.to_ascii_uppercase();
    let name = if name.starts_with("SIG") { name } else { format!("SIG{name}") };
    Signal::from_str(&name).ok().map(|signal| signal as i32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_known_by_name_and_number() {
        for text in ["HUP", "SIGHUP", "hup", "1"] {
            assert_eq!(signal_number(text), Some(1), "{text}");
        }
        for text in ["", "SIG", "HUPP", "0", "-1", "65", "1 "] {
            assert_eq!(signal_number(text), None, "{text}");
        }
    }
}
