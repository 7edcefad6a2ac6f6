//! Differences between two service specs, key by key.

use std::collections::BTreeMap;

use muster_core::spec::file::ServiceEntry;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

/// A key whose value differs between two service specs.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Change {
    /// Dotted path within the service; tasks are identified by name.
    pub key: String,
    /// The old value; null if the key was not set.
    pub before: Option<Value>,
    /// The new value; null if the key was removed.
    pub after: Option<Value>,
}

/// Returns the keys that differ between two service specs.
pub fn changes(before: &ServiceEntry, after: &ServiceEntry) -> Vec<Change> {
    let (mut old, new) = (keys(before), keys(after));
    let mut all: Vec<Change> = Vec::new();
    for (key, after) in new {
        let before = old.remove(&key);
        if before.as_ref() != Some(&after) {
            all.push(Change { key, before, after: Some(after) });
        }
    }
    all.extend(old.into_iter().map(|(key, before)| Change { key, before: Some(before), after: None }));
    all.sort_by(|a, b| a.key.cmp(&b.key));
    all
}

fn keys(entry: &ServiceEntry) -> BTreeMap<String, Value> {
    let mut found = BTreeMap::new();
    // What is read from a cluster can always be written.
    if let Ok(value) = serde_json::to_value(entry) {
        collect(String::new(), value, &mut found);
    }
    found
}

fn collect(path: String, value: Value, found: &mut BTreeMap<String, Value>) {
    let below = |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
    match value {
        Value::Object(table) => {
            table.into_iter().for_each(|(key, value)| collect(below(&key), value, found));
        }
        Value::Array(items) if items.iter().any(|item| item.get("name").is_some()) => {
            for item in items {
                let name = item.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
                collect(below(&name), item, found);
            }
        }
        value => drop(found.insert(path, value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(text: &str) -> ServiceEntry {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn keys_that_differ_are_named() {
        let task = "[[task]]\nname = \"main\"\n[task.exec]\ncommand = ";
        let before = entry(&format!("name = \"a\"\npriority = 5\n{task}[\"/bin/a\", \"x y\"]\n"));
        let after = entry(&format!("name = \"a\"\ncount = 2\n{task}[\"/bin/b\"]\n"));
        let found = changes(&before, &after);
        let expected = serde_json::json!([
            { "key": "count", "before": null, "after": 2 },
            { "key": "priority", "before": 5, "after": null },
            { "key": "task.main.exec.command", "before": ["/bin/a", "x y"], "after": ["/bin/b"] },
        ]);
        assert_eq!(serde_json::to_value(found).unwrap(), expected);
        assert_eq!(changes(&after, &after), []);
    }
}
