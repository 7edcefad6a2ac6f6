//! The gRPC codec: prost's, except that an `ApplyRequest` with an unknown field is refused.
//!
//! Protobuf decoders skip unknown fields. In a service spec a skipped field is a setting that silently has no effect.

use std::any::TypeId;
use std::marker::PhantomData;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, EncodeBuf};
use tonic::metadata::MetadataValue;
use tonic_prost::{ProstCodec, ProstEncoder};

use crate::v1::ApplyRequest;

/// A field number and, if the field holds a message, the index of that message in [`APPLY_SCHEMA`].
type Field = (u32, Option<usize>);

/// The name and fields of `ApplyRequest` (first) and of every message that it contains. None of them is recursive.
const APPLY_SCHEMA: &[(&str, &[Field])] = include!(concat!(env!("OUT_DIR"), "/apply_schema.rs"));

/// Encodes `T` and decodes `U`.
#[derive(Debug)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> tonic::codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = Decoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::default())
    }

    fn decoder(&mut self) -> Self::Decoder {
        Decoder(PhantomData)
    }
}

/// The decoder of [`Codec`].
#[derive(Debug)]
pub struct Decoder<U>(PhantomData<U>);

impl<U: Message + Default + 'static> tonic::codec::Decoder for Decoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        decode(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}

/// Passes messages on as bytes, for callers that use [`encode`] and [`decode`] themselves.
pub(crate) struct BytesCodec;

impl tonic::codec::Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl tonic::codec::Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl tonic::codec::Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

pub(crate) fn encode<T: Message>(message: T) -> Bytes {
    message.encode_to_vec().into()
}

pub(crate) fn decode<U: Message + Default + 'static>(bytes: Bytes) -> Result<U, Status> {
    if TypeId::of::<U>() == TypeId::of::<ApplyRequest>() {
        refuse_unknown_fields(&bytes)?;
    }
    U::decode(bytes).map_err(undecodable)
}

fn undecodable(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

fn refuse_unknown_fields(apply_request: &[u8]) -> Result<(), Status> {
    match unknown_field(0, apply_request) {
        None => Ok(()),
        Some((message, number)) => Err(agent_too_old(format!(
            "the agent does not know field {number} of {message} and would ignore it; nothing was applied"
        ))),
    }
}

/// Returns the error for a service spec that needs a newer agent.
#[must_use]
pub fn agent_too_old(message: String) -> Status {
    let mut status = Status::failed_precondition(message);
    let hint = "upgrade the agents, or remove the newer keys from the service file";
    for (key, value) in [("muster-code", "MU1035"), ("muster-exit", "107"), ("muster-hint", hint)] {
        status.metadata_mut().insert(key, MetadataValue::from_static(value));
    }
    status
}

/// Returns the message name and number of the first unknown field. Malformed input is left for prost to report.
fn unknown_field(message: usize, mut bytes: &[u8]) -> Option<(&'static str, u32)> {
    let (name, fields) = APPLY_SCHEMA[message];
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        match fields.iter().find(|(known, _)| *known == number) {
            None => return Some((name, number)),
            Some((_, Some(nested))) if wire_type == WireType::LengthDelimited => {
                let length = prost::decode_length_delimiter(&mut bytes).ok()?;
                let (content, rest) = bytes.split_at_checked(length)?;
                if let Some(found) = unknown_field(*nested, content) {
                    return Some(found);
                }
                bytes = rest;
            }
            Some(_) => skip_field(wire_type, number, &mut bytes, DecodeContext::default()).ok()?,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    fn nest(number: u32, content: Vec<u8>) -> Vec<u8> {
        let mut bytes = Vec::new();
        prost::encoding::bytes::encode(number, &content, &mut bytes);
        bytes
    }

    #[test]
    fn an_unknown_field_is_found_at_any_depth() {
        let exec = v1::ExecSpec { env: [("A".to_owned(), String::new())].into(), ..Default::default() };
        let request = |exec: Vec<u8>| nest(2, nest(15, nest(2, exec)));
        let known = request(exec.encode_to_vec());
        assert_eq!(ApplyRequest::decode(&known[..]).unwrap().services[0].tasks.len(), 1);
        assert_eq!(unknown_field(0, &known), None);
        let newer = request([exec.encode_to_vec(), nest(999, vec![1])].concat());
        assert_eq!(unknown_field(0, &newer), Some(("ExecSpec", 999)));
        assert_eq!(unknown_field(0, &[known, nest(77, Vec::new())].concat()), Some(("ApplyRequest", 77)));
    }

    #[test]
    fn a_truncated_or_damaged_request_causes_no_panic() {
        let request = nest(2, nest(15, nest(2, nest(1, b"/bin/true".to_vec()))));
        for at in 0..request.len() {
            assert_eq!(unknown_field(0, &request[..at]), None);
            for byte in 0..=u8::MAX {
                let mut damaged = request.clone();
                damaged[at] = byte;
                unknown_field(0, &damaged);
            }
        }
    }
}
