//! A serde deserializer for a tree. A string field receives the value as written, even if it is unquoted. A type mismatch is
//! reported with its line and key path.

mod access;
mod decode_error;

use std::fmt::Display;

use serde::de::{Deserialize, Deserializer, Expected, IntoDeserializer, Visitor};

use super::tree::{Node, Value};
use super::{ParseError, Syntax, quoted};
use access::{Items, Members};
use decode_error::{Cause, DecodeError};

/// Longer strings are not repeated in messages.
const MAX_REPEATED_BYTES: usize = 80;

pub(crate) fn read<'de, T: Deserialize<'de>>(root: &'de Node, syntax: Syntax) -> Result<T, ParseError> {
    T::deserialize(Reader(root)).map_err(|error| error.at(root.line).into_parse_error(syntax))
}

/// Reads one value.
#[derive(Clone, Copy)]
struct Reader<'de>(&'de Node);

impl Reader<'_> {
    fn error(self, problem: impl Into<String>) -> DecodeError {
        DecodeError::new(Cause::Message(problem.into())).at(self.0.line)
    }

    fn unexpected(self, expected: &dyn Expected) -> DecodeError {
        let found = match &self.0.value {
            Value::Nothing(_) => "nothing",
            Value::Plain(text) | Value::Unclear(text) => text,
            Value::Text(text) => &quoted(text),
            Value::List(_) => "a list",
            Value::Table(_) => "a table",
        };
        self.error(format!("is {found}, expected {expected}"))
    }

    /// Reads an integer of this type.
    fn number<T: TryFrom<i128>>(self, range: impl Display) -> Result<T, DecodeError> {
        let found = match &self.0.value {
            Value::Plain(text) | Value::Unclear(text) => {
                let number = parse_integer(text).and_then(|number| T::try_from(number).ok());
                return number.ok_or_else(|| self.error(format!("{text} is not an integer from {range}")));
            }
            Value::Text(text) if parse_integer(text).is_some() => {
                return Err(self.error(format!(
                    "{} is a string; write the number without quotes: {text}",
                    quoted(text)
                )));
            }
            // Treated as an absent key.
            Value::Nothing(_) => return T::try_from(0).map_err(|_| self.error("has no value")),
            Value::Text(text) => quoted(text),
            Value::List(_) => "a list".to_owned(),
            Value::Table(_) => "a table".to_owned(),
        };
        Err(self.error(format!("{found} is not an integer from {range}")))
    }
}

/// Parses an integer with an optional sign, a base prefix, and `_` between digits. A leading 0 is rejected, because programs
/// interpret it differently.
fn parse_integer(text: &str) -> Option<i128> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let digits = digits.replace('_', "");
    let bases = [("0x", 16), ("0o", 8), ("0b", 2)];
    let based = bases.iter().find_map(|(prefix, base)| Some((digits.strip_prefix(prefix)?, *base)));
    let (digits, base) = based.unwrap_or((&digits, 10));
    // The standard parser would accept a second sign.
    let is_number = digits.starts_with(|first: char| first.is_ascii_hexdigit());
    let has_leading_zero = base == 10 && digits.len() > 1 && digits.starts_with('0');
    let number = (is_number && !has_leading_zero).then(|| i128::from_str_radix(digits, base).ok())?;
    number.map(|number| sign * number)
}

/// A newtype with this name receives an unquoted integer as a number, and any other scalar as a string.
const INTEGER_OR_TEXT: &str = "IntegerOrText";

macro_rules! numbers {
    ($($method:ident $visit:ident $type:ty,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
            visitor.$visit(self.number::<$type>(format_args!("{} to {}", <$type>::MIN, <$type>::MAX))?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Reader<'de> {
    type Error = DecodeError;

    /// A type that accepts any value receives every scalar as a string.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match &self.0.value {
            Value::Nothing(_) => Err(self.error("has no value; write \"\" for an empty string")),
            Value::Plain(_) | Value::Text(_) | Value::Unclear(_) => self.deserialize_str(visitor),
            Value::List(items) => visitor.visit_seq(Items::of(items)),
            Value::Table(members) => visitor.visit_map(Members::of(members)),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match &self.0.value {
            Value::Plain(text) | Value::Text(text) => {
                let named = |error: DecodeError| error.naming(text, MAX_REPEATED_BYTES);
                visitor.visit_borrowed_str(text).map_err(named)
            }
            Value::Nothing(text) if !text.is_empty() => visitor.visit_borrowed_str(text),
            Value::Unclear(text) => {
                Err(self.error(format!("{text} is not a string unless it is quoted; write {}", quoted(text))))
            }
            Value::Nothing(_) | Value::List(_) | Value::Table(_) => Err(self.unexpected(&visitor)),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match &self.0.value {
            Value::Plain(text) if matches!(text.as_str(), "true" | "True" | "TRUE") => {
                visitor.visit_bool(true)
            }
            Value::Plain(text) if matches!(text.as_str(), "false" | "False" | "FALSE") => {
                visitor.visit_bool(false)
            }
            Value::Nothing(_) => visitor.visit_bool(false),
            _ => Err(self.error("is neither true nor false; write one of them, without quotes")),
        }
    }

    numbers! {
        deserialize_i8 visit_i8 i8,
        deserialize_i16 visit_i16 i16,
        deserialize_i32 visit_i32 i32,
        deserialize_i64 visit_i64 i64,
        deserialize_u8 visit_u8 u8,
        deserialize_u16 visit_u16 u16,
        deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64,
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if matches!(self.0.value, Value::Nothing(_)) {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        match &self.0.value {
            Value::Plain(text) | Value::Unclear(text)
                if name == INTEGER_OR_TEXT && parse_integer(text).is_some() =>
            {
                self.deserialize_i64(visitor)
            }
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match &self.0.value {
            Value::List(items) => visitor.visit_seq(Items::of(items)),
            Value::Nothing(_) => visitor.visit_seq(Items::of(&[])),
            Value::Table(_) => Err(DecodeError::new(Cause::OneTable).at(self.0.line)),
            Value::Plain(text) | Value::Unclear(text) => {
                Err(self.error(format!("is a single value, expected a list: write [{text}]")))
            }
            Value::Text(text) => {
                Err(self.error(format!("is a string, expected a list: write [{}]", quoted(text))))
            }
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let name = |item: &Node| Some(item.text()?.split_once('=')?.0.to_owned());
        match &self.0.value {
            Value::Table(members) => visitor.visit_map(Members::of(members)),
            Value::Nothing(_) => visitor.visit_map(Members::of(&[])),
            Value::List(items) => match items.iter().find_map(name) {
                Some(name) => Err(DecodeError::new(Cause::Pair(name)).at(self.0.line)),
                None => Err(self.unexpected(&visitor)),
            },
            Value::Plain(_) | Value::Unclear(_) | Value::Text(_) => Err(self.unexpected(&visitor)),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        self.deserialize_map(visitor)
    }

    /// One of several names.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        match self.0.text() {
            Some(name) => visitor.visit_enum(name.into_deserializer()),
            None => Err(self.unexpected(&visitor)),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! { f32 f64 bytes byte_buf unit unit_struct }
}

#[cfg(test)]
mod tests;
