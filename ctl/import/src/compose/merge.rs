//! Merges normalized Compose files, or services, by the rules of the Compose specification.

use serde_yaml_ng::Value;

use super::values::text;

/// Merges `other` into `base`. `key` is the key under which both stand.
pub fn merge(base: &mut Value, other: Value, key: &str) {
    match (base, other) {
        (base, Value::Tagged(tagged)) => *base = tagged.value,
        (Value::Mapping(base), Value::Mapping(other)) => {
            for (name, value) in other {
                match base.get_mut(&name) {
                    _ if is_reset(&value) => drop(base.shift_remove(&name)),
                    // A variable without a value is taken from the environment. Any other empty key changes nothing.
                    Some(_) if value.is_null() && key != "environment" => {}
                    Some(known) => merge(known, value, name.as_str().unwrap_or_default()),
                    None => drop(base.insert(name, value)),
                }
            }
        }
        (Value::Sequence(base), Value::Sequence(other))
            if !matches!(key, "command" | "entrypoint" | "test") =>
        {
            for item in other {
                let id = identity(key, &item);
                match base.iter_mut().find(|known| identity(key, known) == id) {
                    Some(known) => *known = item,
                    None => base.push(item),
                }
            }
        }
        (base, other) => *base = other,
    }
}

fn is_reset(value: &Value) -> bool {
    matches!(value, Value::Tagged(tagged) if tagged.tag == "reset")
}

/// An entry of a list replaces an earlier one with the same identity.
fn identity(key: &str, item: &Value) -> Value {
    let part = |at: usize| text(item).and_then(|text| text.split(':').take(at + 1).last().map(Value::from));
    let found = match key {
        "volumes" | "secrets" | "configs" => item.get("target").or_else(|| item.get("source")).cloned(),
        "devices" => item.get("target").cloned().or_else(|| part(1)),
        "tmpfs" => part(0),
        _ => None,
    };
    found.unwrap_or_else(|| item.clone())
}

/// Removes the tags `!reset` and `!override` that had nothing to act on.
pub fn remove_tags(value: &mut Value) {
    match value {
        Value::Tagged(tagged) => {
            *value = std::mem::take(&mut tagged.value);
            remove_tags(value);
        }
        Value::Mapping(table) => {
            table.retain(|_, value| !is_reset(value));
            table.values_mut().for_each(remove_tags);
        }
        Value::Sequence(items) => items.iter_mut().for_each(remove_tags),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
