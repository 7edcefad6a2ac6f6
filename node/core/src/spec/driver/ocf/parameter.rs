//! The values that a resource agent's parameter may have in a service file. The agent always receives a string.

use std::fmt;

use schemars::{Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, de};

use crate::spec::file::schema::KeyValue;

/// A parameter's value as text. `port = 6379` is equivalent to `port = "6379"`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Parameter(pub String);

impl<'de> Deserialize<'de> for Parameter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Value)
    }
}

impl KeyValue for Parameter {
    fn schema(generator: &mut SchemaGenerator) -> Schema {
        String::schema(generator)
    }
}

struct Value;

impl de::Visitor<'_> for Value {
    type Value = Parameter;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or an integer")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Parameter, E> {
        Ok(Parameter(text.to_owned()))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Parameter, E> {
        Ok(Parameter(number.to_string()))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Parameter, E> {
        Ok(Parameter(number.to_string()))
    }
}
