//! Rewrites the short forms of a Compose file to the long ones, and relative paths to absolute ones, so that files can be merged.

use std::path::{Component, Path, PathBuf};

use serde_yaml_ng::{Mapping, Value};

use super::values::text;

/// Resolves the merge key `<<`, also in mappings that are merged themselves.
pub fn resolve_merge_keys(value: &mut Value) {
    match value {
        Value::Sequence(items) => items.iter_mut().for_each(resolve_merge_keys),
        Value::Tagged(tagged) => resolve_merge_keys(&mut tagged.value),
        Value::Mapping(table) => {
            table.values_mut().for_each(resolve_merge_keys);
            let sources = match table.shift_remove("<<") {
                Some(Value::Sequence(sources)) => sources,
                source => source.into_iter().collect(),
            };
            for (key, value) in sources.iter().filter_map(Value::as_mapping).flatten() {
                table.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// An absolute path without `.` and `..`.
pub fn absolute(path: &str, directory: &Path) -> PathBuf {
    let joined = match path.strip_prefix('~').filter(|rest| rest.is_empty() || rest.starts_with('/')) {
        Some(rest) => std::env::home_dir().unwrap_or_default().join(rest.trim_start_matches('/')),
        None => directory.join(path),
    };
    let mut clean = PathBuf::new();
    for part in joined.components() {
        if part == Component::ParentDir {
            clean.pop();
        } else {
            clean.push(part);
        }
    }
    clean
}

/// Normalizes a whole file whose relative paths start at `directory`.
pub fn file(file: &mut Value, directory: &Path) {
    for service in entries(file, "services") {
        for (key, value) in untagged(service).as_mapping_mut().into_iter().flatten() {
            setting(key.as_str().unwrap_or_default(), untagged(value), directory);
        }
    }
    for kind in ["secrets", "configs"] {
        entries(file, kind).for_each(|entry| make_absolute(entry, "file", directory));
    }
}

fn entries<'a>(file: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    file.get_mut(key).and_then(|all| untagged(all).as_mapping_mut()).into_iter().flat_map(Mapping::values_mut)
}

fn untagged(value: &mut Value) -> &mut Value {
    match value {
        Value::Tagged(tagged) => &mut tagged.value,
        value => value,
    }
}

fn make_absolute(table: &mut Value, key: &str, directory: &Path) {
    if let Some(Value::String(path)) = table.get_mut(key)
        && !path.contains("://")
    {
        *path = absolute(path, directory).display().to_string();
    }
}

/// Replaces a scalar by a mapping with one key.
fn expand(value: &mut Value, key: &str) {
    if let Some(short) = text(value) {
        *value = Value::Mapping([(key.into(), short.into())].into_iter().collect());
    }
}

fn setting(key: &str, value: &mut Value, directory: &Path) {
    if matches!(key, "env_file" | "tmpfs" | "dns" | "dns_search") && value.is_string() {
        *value = Value::Sequence(vec![value.clone()]);
    }
    if key == "build" {
        expand(value, "context");
        return make_absolute(value, "context", directory);
    }
    if key == "extends" {
        expand(value, "service");
        return make_absolute(value, "file", directory);
    }
    let Some(items) = value.as_sequence_mut() else { return };
    match key {
        "environment" | "labels" | "sysctls" | "annotations" => {
            let pair = |item: String| match item.split_once('=') {
                Some((name, value)) => (name.into(), value.into()),
                None => (item.into(), Value::Null),
            };
            *value = Value::Mapping(items.iter().filter_map(text).map(pair).collect());
        }
        "depends_on" | "networks" => {
            *value = Value::Mapping(items.iter().map(|name| (name.clone(), Value::Null)).collect());
        }
        "env_file" => items.iter_mut().for_each(|item| {
            expand(item, "path");
            make_absolute(item, "path", directory);
        }),
        "secrets" | "configs" => items.iter_mut().for_each(|item| expand(item, "source")),
        "volumes" => items.iter_mut().for_each(|item| {
            if let Some(short) = text(item) {
                *item = long_volume(&short);
            }
            if item.get("type").and_then(Value::as_str) == Some("bind") {
                make_absolute(item, "source", directory);
            }
        }),
        _ => {}
    }
}

/// The long form of `[SOURCE:]TARGET[:OPTIONS]`.
fn long_volume(short: &str) -> Value {
    let mut parts = short.splitn(3, ':');
    let first = parts.next().unwrap_or_default();
    let second = parts.next();
    let options = parts.next();
    let (source, target) = second.map_or((None, first), |target| (Some(first), target));
    let kind =
        if source.is_some_and(|source| source.starts_with(['/', '.', '~'])) { "bind" } else { "volume" };
    let mut long: Mapping =
        [("type".into(), kind.into()), ("target".into(), target.into())].into_iter().collect();
    long.extend(source.map(|source| ("source".into(), source.into())));
    let mut long = Value::Mapping(long);
    for option in options.unwrap_or_default().split(',') {
        match option {
            // The consistency options have no effect on Linux.
            "" | "rw" | "cached" | "delegated" | "consistent" => {}
            "ro" => long["read_only"] = true.into(),
            "z" | "Z" => long["bind"]["selinux"] = option.into(),
            "nocopy" => long["volume"]["nocopy"] = true.into(),
            propagation => long["bind"]["propagation"] = propagation.into(),
        }
    }
    long
}
