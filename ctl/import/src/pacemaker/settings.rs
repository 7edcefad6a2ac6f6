//! Sets of name-value pairs, and the types of their values.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::spec::duration::Time;
use muster_core::spec::validate::MAX_DURATION;

use super::Cib;
use super::xml::Element;

/// Pacemaker's value of `INFINITY`.
pub const INFINITY: i32 = 1_000_000;

/// An `nvpair`.
#[derive(Clone, Copy)]
pub struct Setting<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its value.
    pub value: &'a str,
    /// The element, which may be a reference to another one.
    pub element: &'a Element,
}

impl Setting<'_> {
    /// Marks the pair as converted.
    pub fn convert(&self) {
        self.element.mark.convert();
        for name in ["name", "value", "id-ref"] {
            self.element.take(name);
        }
    }
}

/// Pairs in order of precedence.
#[derive(Default)]
pub struct Settings<'a> {
    /// The pairs.
    pub all: Vec<Setting<'a>>,
    /// Whether a set is missing because it depends on a rule, or a reference has no target.
    pub is_incomplete: bool,
}

impl<'a> Cib<'a> {
    /// The element itself, or the target of its `id-ref`.
    pub(super) fn resolve(&self, element: &'a Element) -> Option<&'a Element> {
        let Some(id) = element.get("id-ref") else { return Some(element) };
        self.by_id.get(id).copied().filter(|target| target.tag == element.tag)
    }

    /// The pairs in the sets of these elements. Earlier elements, then higher scores, take precedence.
    pub(super) fn settings(&self, owners: &[&'a Element], tag: &'static str) -> Settings<'a> {
        let mut settings = Settings::default();
        for owner in owners {
            let mut sets: Vec<_> = owner.all(tag).map(|set| (set, self.resolve(set))).collect();
            sets.sort_by_key(|(_, target)| {
                target.and_then(|set| set.take_as("score", score)).map_or(0, |score| -score)
            });
            for (set, target) in sets {
                let Some(target) = target.filter(|target| target.all("rule").next().is_none()) else {
                    set.mark.reject("the values depend on a rule or on a missing element");
                    settings.is_incomplete = true;
                    continue;
                };
                set.mark.convert();
                set.take("id-ref");
                for element in target.all("nvpair") {
                    let pair = self.resolve(element);
                    let name = element.get("name").or_else(|| pair?.get("name"));
                    match name.zip(pair.and_then(|pair| pair.get("value"))) {
                        Some((name, value)) => settings.all.push(Setting { name, value, element }),
                        None => settings.is_incomplete |= pair.is_none(),
                    }
                }
            }
        }
        settings
    }
}

impl<'a> Settings<'a> {
    /// Reads the effective value without marking it.
    pub fn get(&self, name: &str) -> Option<&'a str> {
        self.all.iter().find(|setting| setting.name == name).map(|setting| setting.value)
    }

    /// Converts the effective value if `parse` accepts it. Overridden pairs with other values stay unconverted.
    pub fn take_as<T>(&self, name: &str, parse: impl FnOnce(&'a str) -> Option<T>) -> Option<T> {
        let value = self.get(name)?;
        let parsed = parse(value)?;
        self.all
            .iter()
            .filter(|setting| (setting.name, setting.value) == (name, value))
            .for_each(Setting::convert);
        Some(parsed)
    }

    /// Converts the effective value.
    pub fn take(&self, name: &str) -> Option<&'a str> {
        self.take_as(name, Some)
    }

    /// The effective pair of each name.
    pub fn distinct(&self) -> Vec<Setting<'a>> {
        let mut names = BTreeSet::new();
        self.all.iter().copied().filter(|setting| names.insert(setting.name)).collect()
    }
}

/// Parses a score.
pub fn score(text: &str) -> Option<i32> {
    match text.to_ascii_uppercase().as_str() {
        "INFINITY" | "+INFINITY" => Some(INFINITY),
        "-INFINITY" => Some(-INFINITY),
        number => i32::try_from(number.parse::<i64>().ok()?.clamp((-INFINITY).into(), INFINITY.into())).ok(),
    }
}

/// Parses a Boolean.
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Parses a positive duration. A number without a unit is in seconds.
pub fn duration(text: &str) -> Option<Time> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let millis = match unit.trim().to_ascii_lowercase().as_str() {
        "ms" | "msec" => 1,
        "" | "s" | "sec" => 1000,
        "m" | "min" => 60_000,
        "h" | "hr" => 3_600_000,
        _ => return None,
    };
    let time = Duration::from_millis(number.parse::<u64>().ok()?.checked_mul(millis)?);
    (!time.is_zero() && time <= MAX_DURATION).then_some(Time(time))
}
