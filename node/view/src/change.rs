//! Differences between two service specs, key by key.

use std::collections::BTreeMap;

use muster_core::spec::file::ServiceEntry;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

/// A key whose value differs between two service specs.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Change {
    /// Dotted path within the service; tasks and ports are identified by name, and files by their quoted path. The path of
    /// such a list itself stands for the order of its entries.
    pub key: String,
    /// The old value; null if the key was not set.
    pub before: Option<Value>,
    /// The new value; null if the key was removed.
    pub after: Option<Value>,
}

impl Change {
    /// Returns whether the key belongs to a file of a task.
    pub fn is_of_file(&self) -> bool {
        self.key.starts_with("task.") && self.key.contains(".files.\"")
    }
}

/// Returns the keys that differ between two service specs. The count of an autoscaled service is not part of its spec.
pub fn changes(before: &ServiceEntry, after: &ServiceEntry) -> Vec<Change> {
    let Keys { values: mut old, orders } = keys(before);
    let Keys { values: mut new, orders: new_orders } = keys(after);
    if after.scale.is_some() {
        old.remove("count");
        new.remove("count");
    }
    let mut all: Vec<Change> = Vec::new();
    for (key, after) in new {
        let before = old.remove(&key);
        if before.as_ref() != Some(&after) {
            all.push(Change { key, before, after: Some(after) });
        }
    }
    all.extend(old.into_iter().map(|(key, before)| Change { key, before: Some(before), after: None }));
    for (key, after) in new_orders {
        let Some(before) = orders.get(&key) else { continue };
        if !before.iter().filter(|it| after.contains(it)).eq(after.iter().filter(|it| before.contains(it))) {
            all.push(Change { key, before: Some(before.clone().into()), after: Some(after.into()) });
        }
    }
    all.sort_by(|a, b| a.key.cmp(&b.key));
    all
}

/// A service spec by dotted path.
#[derive(Default)]
struct Keys {
    values: BTreeMap<String, Value>,
    /// The names of the entries of each list, such as the tasks, whose order is part of the spec.
    orders: BTreeMap<String, Vec<Value>>,
}

fn keys(entry: &ServiceEntry) -> Keys {
    let mut found = Keys::default();
    // A spec that was read from a cluster can always be serialised.
    if let Ok(value) = serde_json::to_value(entry) {
        collect(String::new(), value, &mut found);
    }
    found
}

fn collect(path: String, value: Value, found: &mut Keys) {
    let below = |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
    match value {
        // An empty table is a value: its presence can enable a feature.
        Value::Object(table) if !table.is_empty() => {
            table.into_iter().for_each(|(key, value)| collect(below(&key), value, found));
        }
        Value::Array(items) if items.iter().any(|item| item.get("name").is_some()) => {
            for item in items {
                let name = item.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
                collect(below(&name), item, found);
                found.orders.entry(path.clone()).or_default().push(name.into());
            }
        }
        Value::Array(items) if path.ends_with(".files") && items.iter().all(Value::is_object) => {
            for mut item in items {
                let file = item.as_object_mut().and_then(|table| table.remove("path")).unwrap_or_default();
                collect(below(&file.to_string()), item, found);
                found.orders.entry(path.clone()).or_default().push(file);
            }
        }
        value => drop(found.values.insert(path, value)),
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

    #[test]
    fn the_count_of_an_autoscaled_service_is_no_change() {
        let scaled = |count: u32| entry(&format!("count = {count}\n[scale]\nmin = 1\n"));
        assert_eq!(changes(&scaled(2), &scaled(5)), []);
        assert!(changes(&scaled(5), &entry("count = 2")).iter().any(|change| change.key == "count"));
    }

    #[test]
    fn files_are_compared_by_path() {
        let file =
            |path: &str, content: &str| format!("[[task.files]]\npath = {path:?}\ncontent = {content:?}\n");
        let service = |files: [String; 2]| entry(&format!("[[task]]\nname = \"main\"\n{}", files.concat()));
        let before = service([file("a.conf", "1"), file("b.conf", "2")]);
        let found = changes(&before, &service([file("b.conf", "3"), file("a.conf", "1")]));
        let keys: Vec<&str> = found.iter().map(|change| change.key.as_str()).collect();
        assert_eq!(keys, ["task.main.files", "task.main.files.\"b.conf\".content"]);
        assert!(found[1].is_of_file());
    }

    #[test]
    fn a_new_order_of_tasks_is_a_change() {
        let service = |names: &[&str]| {
            entry(&names.iter().map(|name| format!("[[task]]\nname = {name:?}\n")).collect::<String>())
        };
        let expected = serde_json::json!([{ "key": "task", "before": ["a", "b"], "after": ["b", "a"] }]);
        assert_eq!(
            serde_json::to_value(changes(&service(&["a", "b"]), &service(&["b", "a"]))).unwrap(),
            expected
        );
        assert_eq!(changes(&service(&["a", "b"]), &service(&["a", "c", "b"])).len(), 1);
    }
}
