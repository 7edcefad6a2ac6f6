//! Variants of the seeds in which one number has an extreme value. Random changes rarely produce these, because they break the
//! lengths of the enclosing messages.

use std::collections::BTreeSet;

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

use super::{BLANK, MEMBERSHIP};
use crate::input::{Input, Output};

/// The limits of protobuf's integer types. As `sint32` and `sint64`, the largest values are the most negative ones.
const EXTREMES: [u64; 6] = [0, i32::MAX as u64, u32::MAX as u64, i64::MAX as u64, 1 << 63, u64::MAX];

enum Value<'a> {
    Number(u64),
    /// A string or an embedded message.
    Bytes(&'a [u8]),
    Fixed(WireType, &'a [u8]),
}

fn fields(mut bytes: &[u8]) -> Option<Vec<(u32, Value<'_>)>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (tag, kind) = decode_key(&mut bytes).ok()?;
        let value = match kind {
            WireType::Varint => Value::Number(decode_varint(&mut bytes).ok()?),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                Value::Bytes(bytes.split_off(..length)?)
            }
            WireType::SixtyFourBit => Value::Fixed(kind, bytes.split_off(..8)?),
            WireType::ThirtyTwoBit => Value::Fixed(kind, bytes.split_off(..4)?),
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        all.push((tag, value));
    }
    Some(all)
}

/// Encodes a message in which the field at `position` has another value.
fn replaced(fields: &[(u32, Value<'_>)], position: usize, new: &Value<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    for (at, (tag, old)) in fields.iter().enumerate() {
        match if at == position { new } else { old } {
            Value::Number(number) => {
                encode_key(*tag, WireType::Varint, &mut out);
                encode_varint(*number, &mut out);
            }
            Value::Bytes(bytes) => prost::encoding::bytes::encode(*tag, &bytes.to_vec(), &mut out),
            Value::Fixed(kind, bytes) => {
                encode_key(*tag, *kind, &mut out);
                out.extend_from_slice(bytes);
            }
        }
    }
    out
}

/// The variants of a message, for each number whose path of field numbers has not been `seen`.
fn variants(message: &[u8], path: &[u32], seen: &mut BTreeSet<Vec<u32>>) -> Vec<Vec<u8>> {
    let (fields, mut all) = (fields(message).unwrap_or_default(), Vec::new());
    for (position, (tag, value)) in fields.iter().enumerate() {
        let path = [path, &[*tag]].concat();
        match value {
            Value::Number(_) if seen.insert(path.clone()) => {
                all.extend(EXTREMES.map(|number| replaced(&fields, position, &Value::Number(number))));
            }
            Value::Bytes(inner) => {
                all.extend(
                    variants(inner, &path, seen)
                        .iter()
                        .map(|it| replaced(&fields, position, &Value::Bytes(it))),
                );
            }
            Value::Number(_) | Value::Fixed(..) => {}
        }
    }
    all
}

/// Inputs of the target `apply` that give each numeric field of its seeds each extreme value once.
#[must_use]
pub fn extreme_entries() -> Vec<Vec<u8>> {
    let (mut seen, mut inputs) = (BTreeSet::new(), Vec::new());
    for (_, seed) in super::seeds() {
        let mut input = Input::new(&seed);
        input.byte();
        while !input.is_empty() {
            match input.byte() {
                MEMBERSHIP => {
                    input.byte();
                }
                BLANK => {}
                _ => {
                    let before = &seed[..seed.len() - input.rest().len()];
                    let (entry, after) = (input.part(), input.rest());
                    let with = |entry: Vec<u8>| [&Output(before.to_vec()).part(&entry).0, after].concat();
                    inputs.extend(variants(entry, &[], &mut seen).into_iter().map(with));
                }
            }
        }
    }
    inputs
}
