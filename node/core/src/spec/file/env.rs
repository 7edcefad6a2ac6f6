//! The value of an environment variable in a service file: a literal string, the name of a secret, or a derived value.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, Deserialize, Deserializer};
use serde::{Serialize, Serializer};

use super::table::table;
use crate::id::SecretName;
use crate::spec::shorthand::variables::VariableEntry;

table!(
    /// A reference to a secret.
    SecretEntry, "variable in env" {
        /// The name of a secret of the cluster. Required.
        secret: Option<SecretName>,
    }
);

/// One value of `env`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EnvEntry {
    /// It stands in the file.
    Text(String),
    /// It stands nowhere.
    Secret(SecretEntry),
    /// Muster generates or composes it.
    Derived(VariableEntry),
}

impl Serialize for EnvEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => serializer.serialize_str(text),
            Self::Secret(secret) => secret.serialize(serializer),
            Self::Derived(variable) => variable.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for EnvEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Value;
        impl<'de> de::Visitor<'de> for Value {
            type Value = EnvEntry;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string, or { secret = \"NAME\" }")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<EnvEntry, E> {
                Ok(EnvEntry::Text(text.to_owned()))
            }

            fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<EnvEntry, A::Error> {
                Ok(match VariableEntry::deserialize(MapAccessDeserializer::new(map))? {
                    VariableEntry { secret, generate: false, format: None, url: None } => {
                        EnvEntry::Secret(SecretEntry { secret })
                    }
                    derived @ VariableEntry { .. } => EnvEntry::Derived(derived),
                })
            }
        }
        deserializer.deserialize_any(Value)
    }
}
