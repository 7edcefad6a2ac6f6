//! Service file tables that reject an unknown key with its location and the closest known key. Each table's key list is derived
//! here from its fields, and is shared by files, messages and completion.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{self, Deserialize, DeserializeSeed, Deserializer};
use serde::{Serialize, Serializer};

use super::{HealthEntry, PlacementEntry, ResourcesEntry, ServiceEntry, TaskEntry};
use crate::spec::Driver;

/// Declares a table: a struct whose fields are its keys, its `KEYS`, its JSON Schema, and serde both ways. Default values are
/// not written. The comments are the descriptions in the schema, so write them for the authors of service files.
macro_rules! table {
    ($(#[doc = $doc:literal])* $name:ident, $noun:literal { $($(#[doc = $field_doc:literal])* $field:ident: $type:ty,)* }) => {
        $(#[doc = $doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
        pub struct $name {
            $($(#[doc = $field_doc])* #[serde(skip_serializing_if = "crate::spec::file::table::is_default")]
            pub $field: $type,)*
        }

        impl $name {
            /// The keys of this table.
            pub const KEYS: &'static [&'static str] = &[$(crate::spec::file::table::key(stringify!($field))),*];
        }

        impl schemars::JsonSchema for $name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                crate::spec::file::schema::of_table(generator, concat!($($doc),*), &[$((
                    crate::spec::file::table::key(stringify!($field)),
                    concat!($($field_doc),*),
                    <$type as crate::spec::file::schema::KeyValue>::schema,
                )),*])
            }
        }

        impl crate::spec::file::schema::KeyValue for $name {
            fn schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                generator.subschema_for::<Self>()
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Table;
                impl<'de> serde::de::Visitor<'de> for Table {
                    type Value = $name;

                    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        f.write_str(concat!("a table for a ", $noun))
                    }

                    fn visit_map<A: serde::de::MapAccess<'de>>(self, mut map: A) -> Result<$name, A::Error> {
                        let mut table = $name::default();
                        let mut seen: Vec<&str> = Vec::new();
                        let keys = $name::KEYS;
                        while let Some(key) = map.next_key_seed(crate::spec::file::table::Key { noun: $noun, keys })? {
                            if seen.contains(&key) {
                                return Err(serde::de::Error::duplicate_field(key));
                            }
                            seen.push(key);
                            $(if key == crate::spec::file::table::key(stringify!($field)) {
                                table.$field = map.next_value()?;
                                continue;
                            })*
                        }
                        Ok(table)
                    }
                }
                deserializer.deserialize_map(Table)
            }
        }
    };
}
pub(in crate::spec) use table;

/// A field's name without the prefix of a raw identifier.
pub(in crate::spec) const fn key(field: &'static str) -> &'static str {
    match field.as_bytes() {
        [b'r', b'#', ..] => field.split_at(2).1,
        _ => field,
    }
}

pub(in crate::spec) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Reads a key of a table, or refuses it.
#[derive(Clone, Copy)]
pub(in crate::spec) struct Key {
    pub noun: &'static str,
    pub keys: &'static [&'static str],
}

impl<'de> DeserializeSeed<'de> for Key {
    type Value = &'static str;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<&'static str, D::Error> {
        deserializer.deserialize_identifier(self)
    }
}

impl de::Visitor<'_> for Key {
    type Value = &'static str;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a key of a {}", self.noun)
    }

    fn visit_str<E: de::Error>(self, key: &str) -> Result<&'static str, E> {
        let known = self.keys.iter().find(|known| **known == key);
        known.copied().ok_or_else(|| E::custom(unknown("key", self.noun, key, self.keys)))
    }
}

/// A value that has a name in files.
pub trait Named: Copy + PartialEq + 'static {
    /// The key whose values these are.
    const KEY: &'static str;
    /// The names, in the order in which messages list them.
    const NAMES: &'static [&'static str];
    /// The values, in the same order.
    const VALUES: &'static [Self];
}

/// One of a few named values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice<T>(pub T);

impl<T: Named> Serialize for Choice<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let named = T::VALUES.iter().zip(T::NAMES).find(|(value, _)| **value == self.0);
        serializer.serialize_str(named.map_or("", |(_, name)| name))
    }
}

impl<'de, T: Named> Deserialize<'de> for Choice<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Name<T>(PhantomData<T>);
        impl<T: Named> de::Visitor<'_> for Name<T> {
            type Value = Choice<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "one of {}", T::NAMES.join(", "))
            }

            fn visit_str<E: de::Error>(self, name: &str) -> Result<Choice<T>, E> {
                let named = T::VALUES.iter().zip(T::NAMES).find(|(_, known)| **known == name);
                let value = named.map(|(value, _)| Choice(*value));
                value.ok_or_else(|| E::custom(unknown("value", T::KEY, name, T::NAMES)))
            }
        }
        deserializer.deserialize_str(Name(PhantomData))
    }
}

/// The value of a key that is either a Boolean or a table with settings.
pub(in crate::spec) enum SwitchOrTable<T> {
    Switch(bool),
    Table(T),
}

/// Reads such a value. `expected` describes it in errors.
pub(in crate::spec) fn switch_or_table<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
    expected: &'static str,
) -> Result<SwitchOrTable<T>, D::Error> {
    struct Value<T>(&'static str, PhantomData<T>);
    impl<'de, T: Deserialize<'de>> de::Visitor<'de> for Value<T> {
        type Value = SwitchOrTable<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }

        fn visit_bool<E: de::Error>(self, is_enabled: bool) -> Result<Self::Value, E> {
            Ok(SwitchOrTable::Switch(is_enabled))
        }

        /// The parser passes a scalar as text if no type was requested.
        fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
            let value = text.to_ascii_lowercase().parse();
            value.map(SwitchOrTable::Switch).map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))
        }

        fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
            T::deserialize(de::value::MapAccessDeserializer::new(map)).map(SwitchOrTable::Table)
        }
    }
    deserializer.deserialize_any(Value(expected, PhantomData))
}

/// The keys of the file format that this version does not support.
const LATER: &[(&str, &[&str], &str)] = &[("health", &["grpc"], "check")];

/// Names that users expect a driver to have, and its real name.
const DRIVER_ALIASES: [(&str, &str); 3] =
    [("docker", "container"), ("podman", "container"), ("systemd", "unit")];

/// The tables whose keys are most often put into another one: the name in messages, the header and the keys.
const MAIN_TABLES: [(&str, &str, &[&str]); 5] = [
    ("service", "[[service]]", ServiceEntry::KEYS),
    ("task", "[[service.task]]", TaskEntry::KEYS),
    ("placement", "[service.placement]", PlacementEntry::KEYS),
    ("resources", "[service.resources]", ResourcesEntry::KEYS),
    ("health", "[service.task.health]", HealthEntry::KEYS),
];

/// The header of the one main table that has this key.
fn table_of(key: &str) -> Option<&'static str> {
    let mut tables = MAIN_TABLES.iter().filter(|(_, _, keys)| keys.contains(&key));
    let (_, header, _) = tables.next()?;
    let is_ambiguous = tables.next().is_some();
    if is_ambiguous { None } else { Some(*header) }
}

fn unknown(kind: &str, of: &str, found: &str, known: &[&str]) -> String {
    if let Some((_, driver)) = DRIVER_ALIASES.iter().find(|(alias, _)| of == "task" && *alias == found) {
        let drivers = Driver::NAMES.join(", ");
        return format!(
            "unknown driver '{found}': use [service.task.{driver}]; available drivers: {drivers}"
        );
    }
    if let Some((_, _, feature)) =
        LATER.iter().find(|(table, later, _)| *table == of && later.contains(&found))
    {
        let available = "tcp, http, exec, notify";
        return format!("the {feature} '{found}' is not supported in this version; available: {available}");
    }
    let list = known.join(", ");
    let is_main_key = kind == "key" && MAIN_TABLES.iter().any(|(name, ..)| *name == of);
    match nearest_known_key(found, known) {
        Some(near) => {
            format!("unknown {kind} '{found}' of {of}: did you mean '{near}'? expected one of: {list}")
        }
        None => match table_of(found) {
            Some(header) if is_main_key => {
                format!("unknown {kind} '{found}' of {of}: it is a key of {header}")
            }
            _ => format!("unknown {kind} '{found}' of {of}; expected one of: {list}"),
        },
    }
}

/// The known key that `unknown` most likely was meant to be, in whatever case: at most a third of its letters are wrong.
#[must_use]
pub fn nearest_known_key<'a>(unknown: &str, known: &[&'a str]) -> Option<&'a str> {
    let allowed = (unknown.chars().count() / 3).max(1);
    let unknown = unknown.to_lowercase();
    let near = known.iter().map(|key| (strsim::osa_distance(&unknown, key), *key)).min()?;
    (near.0 <= allowed).then_some(near.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_key_is_found() {
        let known = ["timeout", "interval", "failures", "tcp", "http"];
        assert_eq!(nearest_known_key("tiemout", &known), Some("timeout"));
        assert_eq!(nearest_known_key("intervall", &known), Some("interval"));
        assert_eq!(nearest_known_key("tpc", &known), Some("tcp"));
        assert_eq!(nearest_known_key("TIMEOUT", &known), Some("timeout"));
        assert_eq!(nearest_known_key("colour", &known), None);
        assert_eq!(nearest_known_key("x", &[]), None);
    }
}
