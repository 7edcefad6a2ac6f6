//! The JSON Schema of a service file. `table!` derives the schema of each table from its fields and their comments, which
//! editors show. A key whose comment ends with "Required." is required.

use std::collections::{BTreeMap, BTreeSet};

use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator, json_schema};

use super::{
    CertificateEntry, Choice, CommandEntry, EnvEntry, HostsEntry, Named, Paths, Percent, SecretEntry,
    ServiceFile, Size,
};
use crate::id::{NodeName, SecretName, ServiceName, TaskName, VolumeName};
use crate::spec::Reload;
use crate::spec::backup::{BackupEntry, BackupSettingsEntry};
use crate::spec::driver::container::Ulimit;
use crate::spec::driver::container::file::{AttachmentEntry, NetworksEntry};
use crate::spec::driver::postgres::{TlsEntry, TlsKey};
use crate::spec::duration::PATTERN as DURATION;
use crate::spec::duration::{Time, TimeRange};
use crate::spec::selector::Requirement;
use crate::spec::shorthand::variables::VariableEntry;

/// The top-level key with which a file can name its schema for an editor. `musterctl` ignores it.
pub const SCHEMA_KEY: &str = "$schema";

/// Returns the schema of a service file, in draft 7, which the editors for TOML, YAML and JSON all support.
#[must_use]
pub fn document() -> Schema {
    let mut schema = SchemaSettings::draft07().into_generator().into_root_schema_for::<ServiceFile>();
    schema.insert("title".to_owned(), "Muster service file".into());
    if let Some(keys) = schema.get_mut("properties").and_then(|keys| keys.as_object_mut()) {
        let key =
            json_schema!({ "type": "string", "description": "The path or URL of this schema, for editors." });
        keys.insert(SCHEMA_KEY.to_owned(), key.to_value());
    }
    schema
}

/// A type of the values of a key. Unlike `JsonSchema`, it describes the file syntax: a key is omitted rather than null, and a
/// string may be written as a number.
pub(in crate::spec) trait KeyValue {
    /// Returns the schema of the value, and registers the tables in it.
    fn schema(generator: &mut SchemaGenerator) -> Schema;
}

/// A key: its name, its comment, and the schema of its value.
pub(in crate::spec) type KeySchema = (&'static str, &'static str, fn(&mut SchemaGenerator) -> Schema);

/// Returns the schema of a table.
pub(in crate::spec) fn of_table(
    generator: &mut SchemaGenerator,
    comment: &str,
    keys: &[KeySchema],
) -> Schema {
    let mut properties = json_schema!({});
    for (name, comment, schema) in keys {
        let mut schema = schema(generator);
        // Editors would offer `true` and `false` for every key that takes a string.
        if schema == String::schema(generator) {
            schema = json_schema!({ "type": ["string", "number"] });
        }
        schema.insert("description".to_owned(), comment.trim().into());
        properties.insert((*name).to_owned(), schema.to_value());
    }
    let mut table = json_schema!({
        "description": comment.trim(), "type": "object", "properties": properties, "additionalProperties": false,
    });
    let required = keys.iter().filter(|(_, comment, _)| comment.ends_with(" Required."));
    let required: Vec<&str> = required.map(|(name, ..)| *name).collect();
    if !required.is_empty() {
        table.insert("required".to_owned(), required.into());
    }
    table
}

impl<T: KeyValue> KeyValue for Option<T> {
    fn schema(generator: &mut SchemaGenerator) -> Schema {
        T::schema(generator)
    }
}

impl<T: KeyValue> KeyValue for Vec<T> {
    fn schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "array", "items": T::schema(generator) })
    }
}

impl<T: KeyValue> KeyValue for BTreeSet<T> {
    fn schema(generator: &mut SchemaGenerator) -> Schema {
        Vec::<T>::schema(generator)
    }
}

impl<K: KeyValue, T: KeyValue> KeyValue for BTreeMap<K, T> {
    fn schema(generator: &mut SchemaGenerator) -> Schema {
        let mut map = json_schema!({ "type": "object", "additionalProperties": T::schema(generator) });
        let names = K::schema(generator);
        if names != String::schema(generator) {
            map.insert("propertyNames".to_owned(), names.to_value());
        }
        map
    }
}

impl<T: Named> KeyValue for Choice<T> {
    fn schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "enum": T::NAMES })
    }
}

/// Implements [`KeyValue`] for types that are not tables.
macro_rules! key_values {
    ($generator:ident; $($($type:ty),+ => $schema:expr;)*) => {$($(
        impl KeyValue for $type {
            fn schema($generator: &mut SchemaGenerator) -> Schema {
                $schema
            }
        }
    )+)*};
}

key_values! {
    _generator;
    bool => json_schema!({ "type": "boolean" });
    u16 => json_schema!({ "type": "integer", "minimum": 0, "maximum": u16::MAX });
    u32 => json_schema!({ "type": "integer", "minimum": 0, "maximum": u32::MAX });
    u64 => json_schema!({ "type": "integer", "minimum": 0 });
    i32 => json_schema!({ "type": "integer", "minimum": i32::MIN, "maximum": i32::MAX });
    String => json_schema!({ "type": ["string", "number", "boolean"] });
    Requirement => json_schema!({ "type": "string" });
    NodeName, SecretName, ServiceName, TaskName, VolumeName =>
        json_schema!({ "type": "string", "pattern": "^[a-z0-9][a-z0-9._-]{0,62}$" });
    Time => json_schema!({ "type": "string", "minLength": 2, "pattern": format!("^{DURATION}$") });
    TimeRange => json_schema!({ "type": "string", "pattern": format!(r"^ *{DURATION} *\.\. *{DURATION} *$") });
    Size => json_schema!({ "type": ["string", "integer"], "minimum": 0, "pattern": "^[0-9]+[KMGT]?(iB)?$" });
    Percent => json_schema!({ "type": "string", "pattern": "^[0-9]+%$" });
    Ulimit => json_schema!({ "type": ["string", "integer"] });
}

key_values! {
    generator;
    CommandEntry => Vec::<String>::schema(generator);
    Paths, HostsEntry, Reload => either(&json_schema!({ "type": "string" }), &Vec::<String>::schema(generator));
    BackupEntry => either(&bool::schema(generator), &BackupSettingsEntry::schema(generator));
    TlsKey => either(&bool::schema(generator), &TlsEntry::schema(generator));
    EnvEntry => either(&String::schema(generator), &VariableEntry::schema(generator));
    CertificateEntry =>
        either(&json_schema!({ "type": "string", "enum": ["acme", "none"] }), &SecretEntry::schema(generator));
    NetworksEntry =>
        either(&Vec::<String>::schema(generator), &BTreeMap::<String, AttachmentEntry>::schema(generator));
}

fn either(one: &Schema, other: &Schema) -> Schema {
    json_schema!({ "anyOf": [one, other] })
}
