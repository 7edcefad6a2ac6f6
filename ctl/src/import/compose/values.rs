//! Values of compose files, which may be written in several ways.

use std::time::Duration;

use serde_yaml_ng::Value;

/// A table whose keys are taken out one by one; what is left was not understood.
#[derive(Default)]
pub struct Table(pub Vec<(String, Value)>);

impl Table {
    /// None if it is no table.
    pub fn of(value: &Value) -> Option<Self> {
        let entry = |(key, value): (&Value, &Value)| Some((text(key)?, value.clone()));
        value.as_mapping().map(|table| Self(table.iter().filter_map(entry).collect()))
    }

    /// The value of a key that says something.
    pub fn take(&mut self, key: &str) -> Option<Value> {
        let at = self.0.iter().position(|(known, _)| known == key)?;
        Some(self.0.remove(at).1).filter(|value| !value.is_null())
    }
}

/// A text, number or truth value as text.
pub fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(is) => Some(is.to_string()),
        Value::Null | Value::Sequence(_) | Value::Mapping(_) | Value::Tagged(_) => None,
    }
}

/// The texts of a list, or the only one.
pub fn items(value: &Value) -> Vec<String> {
    match value {
        Value::Sequence(items) => items.iter().filter_map(text).collect(),
        other => text(other).into_iter().collect(),
    }
}

/// Names with their values: a table, or a list of `NAME=VALUE`.
pub fn pairs(value: &Value) -> Vec<(String, Option<String>)> {
    if let Some(table) = Table::of(value) {
        return table.0.into_iter().map(|(name, value)| (name, text(&value))).collect();
    }
    let pair = |item: String| match item.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (item, None),
    };
    items(value).into_iter().map(pair).collect()
}

/// A time such as `1m30s`.
pub fn duration(value: &Value) -> Option<Duration> {
    let time = text(value)?;
    let time = if time.chars().all(|c| c.is_ascii_digit()) { format!("{time}s") } else { time };
    muster_unit_ocf::unit::values::time(&time).filter(super::is_legal)
}

/// Processors in thousandths.
pub fn millis(value: &Value) -> Option<u32> {
    let cpus = text(value)?;
    let (whole, part) = cpus.split_once('.').unwrap_or((&cpus, ""));
    let part = format!("{part:0<3}");
    whole.parse::<u32>().ok()?.checked_mul(1000)?.checked_add(part.get(..3)?.parse().ok()?)
}

/// A size such as `512M`, in whole mebibytes.
pub fn size(value: &Value) -> Option<u32> {
    let size = text(value)?.to_ascii_uppercase();
    let bytes = muster_unit_ocf::unit::values::size(size.trim_end_matches('B').trim_end_matches('I'))?;
    u32::try_from(bytes.div_ceil(1 << 20)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_compose_does() {
        let value = |text: &str| serde_yaml_ng::from_str::<Value>(text).unwrap();
        assert_eq!(
            ["0.5", "2", "'1.25'"].map(|text| millis(&value(text))),
            [Some(500), Some(2000), Some(1250)]
        );
        assert_eq!(
            ["512m", "1gb", "1048577"].map(|text| size(&value(text))),
            [Some(512), Some(1024), Some(2)]
        );
        assert_eq!(duration(&value("1m30s")), Some(Duration::from_secs(90)));
        assert_eq!(
            pairs(&value("[A=1, B]")),
            [("A".to_owned(), Some("1".to_owned())), ("B".to_owned(), None)]
        );
    }
}
