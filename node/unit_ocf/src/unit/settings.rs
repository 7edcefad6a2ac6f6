//! What the files of a unit say together.

use std::path::PathBuf;

use super::syntax;

/// The settings that nobody has asked for yet: section, key, and their values in order.
#[derive(Clone, Debug, Default)]
pub struct Settings(Vec<(String, String, Vec<String>)>);

impl Settings {
    /// An empty value takes back what was said before it, as in a drop-in.
    ///
    /// # Errors
    /// The first line that is none, with its file and number.
    pub fn read(files: &[(PathBuf, String)]) -> Result<Self, String> {
        let mut all = Self::default();
        for (path, text) in files {
            let settings = syntax::settings(text)
                .map_err(|(line, problem)| format!("{}:{line}: {problem}", path.display()))?;
            for setting in settings {
                let known = all.0.iter().position(|(s, k, _)| *s == setting.section && *k == setting.key);
                let at = known.unwrap_or(all.0.len());
                if known.is_none() {
                    all.0.push((setting.section, setting.key, Vec::new()));
                }
                let Some((_, _, values)) = all.0.get_mut(at) else { continue };
                if setting.value.is_empty() { values.clear() } else { values.push(setting.value) }
            }
        }
        Ok(all)
    }

    /// Takes out all values of a setting.
    pub fn all(&mut self, section: &str, key: &str) -> Vec<String> {
        let at = self.0.iter().position(|(s, k, _)| s == section && k == key);
        at.map(|at| self.0.remove(at).2).unwrap_or_default()
    }

    /// The same of one with one value: the last one counts.
    pub fn one(&mut self, section: &str, key: &str) -> Option<String> {
        self.all(section, key).pop()
    }

    /// Whether a setting stands there that was not taken out.
    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        self.0.iter().any(|(_, known, _)| known == key)
    }

    /// Says what holds where nothing else was said.
    pub fn set_default(&mut self, section: &str, key: &str, value: &str) {
        if self.0.iter().all(|(s, k, _)| s != section || k != key) {
            self.0.push((section.to_owned(), key.to_owned(), vec![value.to_owned()]));
        }
    }

    /// Whatever nobody has asked for.
    pub fn rest(&mut self) -> Vec<(String, String, Vec<String>)> {
        std::mem::take(&mut self.0)
    }
}
