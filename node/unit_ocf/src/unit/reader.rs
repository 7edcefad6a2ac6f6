//! Takes values out of a unit's settings, with their specifiers replaced.

use std::time::Duration;

use super::run_plan::Unsupported;
use super::settings::Settings;
use super::values::{self, Specifiers};

pub(super) struct Reader {
    pub settings: Settings,
    pub specifiers: Specifiers,
}

impl Reader {
    pub fn expanded(&self, key: &str, text: &str) -> Result<String, Unsupported> {
        let (value, left) = self.specifiers.expand(text);
        if left.is_empty() {
            return Ok(value);
        }
        Err(Unsupported::new(
            key,
            text,
            "this specifier is not supported: replace it with its value in a drop-in",
        ))
    }

    pub fn all(&mut self, key: &str) -> Result<Vec<String>, Unsupported> {
        let values = self.settings.all("Service", key);
        values.iter().map(|value| self.expanded(key, value)).collect()
    }

    pub fn one(&mut self, key: &str) -> Result<Option<String>, Unsupported> {
        Ok(self.all(key)?.pop())
    }

    /// The words of all values together.
    pub fn list(&mut self, key: &str) -> Result<Vec<String>, Unsupported> {
        Ok(self.all(key)?.iter().flat_map(|value| value.split_whitespace()).map(str::to_owned).collect())
    }

    pub fn is_true(&mut self, key: &str) -> Result<bool, Unsupported> {
        Ok(self.one(key)?.is_some_and(|text| values::truth(&text)))
    }

    /// Reads a timeout; `None` means unlimited. `default` applies if the setting is absent.
    pub fn time(&mut self, key: &str, default: Option<Duration>) -> Result<Option<Duration>, Unsupported> {
        match self.one(key)? {
            None => Ok(default),
            Some(text) if text == "infinity" => Ok(None),
            Some(text) => match values::time(&text) {
                Some(time) => Ok(Some(time).filter(|time| !time.is_zero())),
                None => Err(Unsupported::new(key, &text, "not a valid time span")),
            },
        }
    }

    /// An octal number.
    pub fn mode(&mut self, key: &str) -> Result<Option<u32>, Unsupported> {
        let Some(text) = self.one(key)? else { return Ok(None) };
        let mode = u32::from_str_radix(&text, 8).ok().filter(|mode| *mode <= 0o7777);
        mode.map(Some).ok_or_else(|| Unsupported::new(key, &text, "not a valid octal mode"))
    }

    pub fn number(&mut self, key: &str) -> Result<Option<i32>, Unsupported> {
        let Some(text) = self.one(key)? else { return Ok(None) };
        text.parse().map(Some).map_err(|_| Unsupported::new(key, &text, "not a number"))
    }
}
