//! Values of Compose files, which may be written in several ways.

use std::time::Duration;

use muster_core::spec::validate::MAX_DURATION;
use serde_yaml_ng::Value;

/// A mapping whose keys are taken out as they are converted. The remaining keys are reported, so none is dropped silently.
#[derive(Clone, Default)]
pub struct Table(pub Vec<(String, Value)>);

impl Table {
    /// Returns `None` if the value is not a mapping.
    pub fn of(value: &Value) -> Option<Self> {
        let entry = |(key, value): (&Value, &Value)| Some((text(key)?, value.clone()));
        value.as_mapping().map(|table| Self(table.iter().filter_map(entry).collect()))
    }

    /// Removes a key, and returns its value unless that is null.
    pub fn take(&mut self, key: &str) -> Option<Value> {
        let at = self.0.iter().position(|(known, _)| known == key)?;
        Some(self.0.remove(at).1).filter(|value| !value.is_null())
    }

    /// Removes a key only if its value can be converted.
    pub fn convert<T>(&mut self, key: &str, convert: impl FnOnce(&Value) -> Option<T>) -> Option<T> {
        let converted = convert(&self.0.iter().find(|(known, _)| known == key)?.1)?;
        self.take(key);
        Some(converted)
    }

    /// Removes a key whose value is a mapping.
    pub fn table(&mut self, key: &str) -> Self {
        self.convert(key, Self::of).unwrap_or_default()
    }

    /// Removes a key whose value is a list.
    pub fn list(&mut self, key: &str) -> Vec<Value> {
        self.convert(key, |value| value.as_sequence().cloned()).unwrap_or_default()
    }

    /// Puts back the remaining keys of a nested mapping, as `PREFIX.KEY`.
    pub fn put_back(&mut self, prefix: &str, nested: Self) {
        self.0.extend(nested.0.into_iter().map(|(key, value)| (format!("{prefix}.{key}"), value)));
    }

    /// The remaining keys, except empty ones and extensions (`x-`).
    pub fn rest(self) -> impl Iterator<Item = (String, Value)> {
        self.0.into_iter().filter(|(key, value)| {
            let is_empty = value.is_null()
                || value.as_mapping().is_some_and(|table| table.is_empty())
                || value.as_sequence().is_some_and(Vec::is_empty);
            !is_empty && !key.split('.').any(|part| part.starts_with("x-"))
        })
    }
}

/// A string, number or Boolean as text.
pub fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) if number.is_f64() => number.as_f64().map(|number| number.to_string()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(is) => Some(is.to_string()),
        Value::Null | Value::Sequence(_) | Value::Mapping(_) | Value::Tagged(_) => None,
    }
}

/// A value on one line.
pub fn shown(value: &Value) -> String {
    text(value).unwrap_or_else(|| serde_json::to_string(value).unwrap_or_default())
}

/// A Boolean, which is a string after interpolation.
pub fn flag(value: &Value) -> Option<bool> {
    match text(value)?.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

/// A whole number.
pub fn number(value: &Value) -> Option<u32> {
    text(value)?.parse().ok()
}

/// The texts of a list, or a single text.
pub fn items(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::Sequence(items) => items.iter().map(text).collect(),
        other => text(other).map(|text| vec![text]),
    }
}

/// Multiplies a decimal number, such as `1.5` or `.5`, by a unit.
fn scaled(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    u64::try_from(digits.checked_mul(unit.into())? / divisor).ok()
}

fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()))
}

/// A duration such as `1m30s`, if a service file can hold it.
pub fn duration(value: &Value) -> Option<Duration> {
    let text = text(value)?;
    let mut rest = text.as_str();
    let mut micros = 0_u64;
    while !rest.is_empty() {
        let (number, behind) = split_number(rest);
        let (unit, next) = behind.split_at(behind.find(|c: char| c.is_ascii_digit()).unwrap_or(behind.len()));
        let unit = match unit {
            "us" | "µs" => 1,
            "ms" => 1_000,
            "s" | "" => 1_000_000,
            "m" => 60_000_000,
            "h" => 3_600_000_000,
            "d" => 86_400_000_000,
            _ => return None,
        };
        micros = micros.checked_add(scaled(number, unit)?)?;
        rest = next;
    }
    Some(Duration::from_millis(micros.div_ceil(1000))).filter(|time| *time <= MAX_DURATION)
}

/// CPUs in thousandths.
pub fn millis(value: &Value) -> Option<u32> {
    u32::try_from(scaled(&text(value)?, 1000)?).ok()
}

/// A size such as `1.5g`, in bytes.
pub fn size(value: &Value) -> Option<u64> {
    let text = text(value)?.to_ascii_lowercase();
    let (number, unit) = split_number(&text);
    let unit = unit.trim_start().trim_end_matches('b').trim_end_matches('i');
    scaled(number, 1 << (10 * ["", "k", "m", "g", "t"].iter().position(|known| *known == unit)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_compose_reads_them() {
        let value = |text: &str| serde_yaml_ng::from_str::<Value>(text).unwrap();
        let cpus = ["0.5", "2", "'1.25'", "'.5'", "half"].map(|text| millis(&value(text)));
        assert_eq!(cpus, [Some(500), Some(2000), Some(1250), Some(500), None]);
        let sizes = ["512m", "1.5gb", "1048577", "1 KiB", "1x", "-1"].map(|text| size(&value(text)));
        assert_eq!(sizes, [Some(512 << 20), Some(1536 << 20), Some(1_048_577), Some(1024), None, None]);
        let times =
            ["1m30s", "1.5s", "s", "9999h"].map(|text| duration(&value(text)).map(|time| time.as_millis()));
        assert_eq!(times, [Some(90_000), Some(1500), None, None]);
    }
}
