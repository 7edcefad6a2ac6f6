//! serde access to list elements and table members. Adds the location to errors inside them.

use serde::de::value::BorrowedStrDeserializer;
use serde::de::{self, DeserializeSeed};

use super::Reader;
use super::decode_error::{DecodeError, Step};
use crate::tree::Node;

pub(super) struct Items<'de> {
    items: std::iter::Enumerate<std::slice::Iter<'de, Node>>,
}

impl<'de> Items<'de> {
    pub(super) fn of(items: &'de [Node]) -> Self {
        Self { items: items.iter().enumerate() }
    }
}

impl<'de> de::SeqAccess<'de> for Items<'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DecodeError> {
        let Some((at, item)) = self.items.next() else { return Ok(None) };
        let placed = |error: DecodeError| error.at(item.line).below(Step::Item(item.name_in_list(at)));
        seed.deserialize(Reader(item)).map(Some).map_err(placed)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.items.len())
    }
}

pub(super) struct Members<'de> {
    members: std::slice::Iter<'de, (String, Node)>,
    value: Option<&'de (String, Node)>,
}

impl<'de> Members<'de> {
    pub(super) fn of(members: &'de [(String, Node)]) -> Self {
        Self { members: members.iter(), value: None }
    }
}

impl<'de> de::MapAccess<'de> for Members<'de> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, DecodeError> {
        self.value = self.members.next();
        let Some((key, node)) = self.value else { return Ok(None) };
        let key = BorrowedStrDeserializer::<DecodeError>::new(key);
        seed.deserialize(key).map(Some).map_err(|error| error.at(node.line))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, DecodeError> {
        let Some((key, node)) = self.value.take() else {
            return Err(de::Error::custom("a value was requested before its key"));
        };
        seed.deserialize(Reader(node)).map_err(|error| error.at(node.line).below(Step::Key(key.clone())))
    }
}
