//! The merged settings of a unit's files.

use std::path::PathBuf;

use super::syntax;

/// Settings that stand for others. Whichever comes later in the files applies.
const ALIASES: [(&str, &[&str]); 4] = [
    ("TimeoutSec", &["TimeoutStartSec", "TimeoutStopSec"]),
    ("ReadWriteDirectories", &["ReadWritePaths"]),
    ("ReadOnlyDirectories", &["ReadOnlyPaths"]),
    ("InaccessibleDirectories", &["InaccessiblePaths"]),
];

/// The settings that have not been consumed yet: section, key, and their values in order.
#[derive(Clone, Debug, Default)]
pub struct Settings(Vec<(String, String, Vec<String>)>);

impl Settings {
    /// Merges the files. An empty value resets the earlier values, as in a drop-in.
    ///
    /// # Errors
    /// The first invalid line, with its file and number.
    pub fn read(files: &[(PathBuf, String)]) -> Result<Self, String> {
        let mut all = Self::default();
        for (path, text) in files {
            let settings = syntax::settings(text)
                .map_err(|(line, problem)| format!("{}:{line}: {problem}", path.display()))?;
            for syntax::Setting { section, key, value } in settings {
                let keys = ALIASES.iter().find(|(alias, _)| *alias == key).map(|(_, keys)| keys.to_vec());
                for key in keys.unwrap_or_else(|| vec![key.as_str()]) {
                    let values = all.values_of(&section, key);
                    if value.is_empty() {
                        values.clear();
                    }
                    // Its empty value is the empty set, not the default.
                    if !value.is_empty() || key == "CapabilityBoundingSet" {
                        values.push(value.clone());
                    }
                }
            }
        }
        Ok(all)
    }

    fn values_of(&mut self, section: &str, key: &str) -> &mut Vec<String> {
        let at = self.0.iter().position(|(s, k, _)| s == section && k == key).unwrap_or_else(|| {
            self.0.push((section.to_owned(), key.to_owned(), Vec::new()));
            self.0.len() - 1
        });
        &mut self.0[at].2
    }

    /// Restores a value that was consumed and could not be used.
    pub fn put_back(&mut self, section: &str, key: &str, value: &str) {
        self.values_of(section, key).push(value.to_owned());
    }

    /// Removes and returns all values of a setting.
    pub fn all(&mut self, section: &str, key: &str) -> Vec<String> {
        let at = self.0.iter().position(|(s, k, _)| s == section && k == key);
        at.map(|at| self.0.remove(at).2).unwrap_or_default()
    }

    /// The same for a single-valued setting: the last value applies.
    pub fn one(&mut self, section: &str, key: &str) -> Option<String> {
        self.all(section, key).pop()
    }

    /// Whether a setting is present and has not been consumed.
    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        self.0.iter().any(|(_, known, _)| known == key)
    }

    /// Sets a value unless the setting is present.
    pub fn set_default(&mut self, section: &str, key: &str, value: &str) {
        if self.0.iter().all(|(s, k, _)| s != section || k != key) {
            self.0.push((section.to_owned(), key.to_owned(), vec![value.to_owned()]));
        }
    }

    /// Removes and returns all remaining settings.
    pub fn rest(&mut self) -> Vec<(String, String, Vec<String>)> {
        std::mem::take(&mut self.0)
    }
}
