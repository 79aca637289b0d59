//! The codecs of the public and the packed schema. A message whose decoder panics is refused.
//!
//! The packed schema expects repeated fields of fixed width in packed form, which every protobuf
//! library sends. Protobuf also allows one field per element. The packed type cannot decode such a
//! message, so the codec decodes it as the public type and encodes it again, in packed form. This
//! is slow but rare.

mod bytes_codec;

pub use bytes_codec::BytesCodec;

use crate::{packed, v1};
use bytes::{Buf, Bytes, BytesMut};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};
use proto::panic_guard::catch_decoder_panic;
use std::marker::PhantomData;
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder},
};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// The limit for the memory of a decoded message: four times that of the largest encoded one. Only
/// millions of tiny elements need more.
const MAX_DECODED_BYTES: usize = 256 << 20;
/// Smaller messages are decoded without a check.
const UNCHECKED_BYTES: usize = 64 << 10;

/// The messages of the packed schema: the name of each, and the number and message of each field that
/// contains a message.
const NESTED_MESSAGES: &[(&str, &[(u32, usize)])] =
    include!(concat!(env!("OUT_DIR"), "/nested_messages.rs"));

/// A message of the packed schema, and the public message with the same wire format.
pub trait PackedMessage: Message + Default {
    /// The name in the schema.
    const NAME: &str;
    /// The public message.
    type Public: Message + Default;
}

macro_rules! packed_messages {
    ($($name:ident),*) => {$(
        impl PackedMessage for packed::$name {
            const NAME: &str = stringify!($name);
            type Public = v1::$name;
        }
    )*};
}

packed_messages!(
    LookupRequest,
    LookupResponse,
    WriteRequest,
    WriteResponse,
    WriteAck,
    DeleteRequest,
    EraseRequest,
    EraseResponse,
    ScanRequest,
    ScanPage
);
packed_messages!(KeyColumn, Column, Times, ViewRows);

/// Decodes a message as the packed type, even if its fields are not in packed form.
pub fn decode<T: PackedMessage>(bytes: Bytes) -> Result<T, DecodeError> {
    T::decode(bytes.clone()).or_else(|_| {
        let public = T::Public::decode(bytes)?;
        T::decode(Bytes::from(public.encode_to_vec()))
    })
}

/// Converts a public message to its packed type.
pub fn pack<T: PackedMessage>(message: &T::Public) -> T {
    decode(Bytes::from(message.encode_to_vec())).expect("both types have the same wire format")
}

/// Converts a packed message to its public type.
pub fn unpack<T: PackedMessage>(message: &T) -> T::Public {
    T::Public::decode(Bytes::from(message.encode_to_vec()))
        .expect("both types have the same wire format")
}

/// Decodes a message that a client sent, unless it would need too much memory.
pub fn decode_request<T: PackedMessage>(bytes: Bytes) -> Result<T, Status> {
    if bytes.len() > UNCHECKED_BYTES {
        let message = NESTED_MESSAGES.iter().position(|(name, _)| *name == T::NAME);
        let message = message.expect("every packed message is in the schema");
        if bytes.len() + estimate_decoded_bytes(&bytes, message) > MAX_DECODED_BYTES {
            return Err(Status::out_of_range(
                "the message has too many small elements to fit into memory; split it",
            ));
        }
    }
    guard(|| decode(bytes))?.map_err(|error| {
        Status::invalid_argument(format!("the message does not match the schema: {error}"))
    })
}

fn guard<T>(decode: impl FnOnce() -> T) -> Result<T, Status> {
    catch_decoder_panic(decode).map_err(|panic| Status::invalid_argument(panic.to_string()))
}

/// Estimates the memory of a decoded message, without its values. Two bytes can encode a message whose Rust type has
/// hundreds. `message` is the index in [`NESTED_MESSAGES`]. Invalid bytes end the estimate, because
/// decoding stops there too.
fn estimate_decoded_bytes(mut bytes: &[u8], message: usize) -> usize {
    let (_, nested_messages) = NESTED_MESSAGES[message];
    let mut total = size_of::<packed::Column>();
    while let Ok((field, wire_type)) = decode_key(&mut bytes) {
        if wire_type != WireType::LengthDelimited {
            if skip_field(wire_type, field, &mut bytes, DecodeContext::default()).is_err() {
                break;
            }
            continue;
        }
        let length = decode_varint(&mut bytes).ok();
        let split = length.and_then(|length| bytes.split_at_checked(usize::try_from(length).ok()?));
        let Some((content, rest)) = split else { break };
        bytes = rest;
        let nested = nested_messages.iter().find(|(number, _)| *number == field);
        total += match nested {
            Some((_, nested)) => estimate_decoded_bytes(content, *nested),
            None => size_of::<Bytes>(),
        };
    }
    total
}

/// Concatenates the pieces of a packed field. A single piece is not copied.
pub fn concat_pieces(pieces: &[Bytes]) -> Bytes {
    match pieces {
        [] => Bytes::new(),
        [one] => one.clone(),
        _ => {
            let mut joined = BytesMut::with_capacity(pieces.iter().map(Bytes::len).sum());
            pieces.iter().for_each(|piece| joined.extend_from_slice(piece));
            joined.freeze()
        }
    }
}

/// The codec of the generated clients and servers of the public schema.
#[derive(Debug, Clone, Default)]
pub struct PublicCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Codec for PublicCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = PublicDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        PublicDecoder(ProstDecoder::default())
    }
}

/// The decoder of [`PublicCodec`].
#[derive(Debug, Clone)]
pub struct PublicDecoder<U>(ProstDecoder<U>);

impl<U: Message + Default> Decoder for PublicDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        guard(|| self.0.decode(source))?
    }
}

/// The codec of the generated client and server of the packed schema.
#[derive(Debug, Clone)]
pub struct PackedCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for PackedCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for PackedCodec<T, U>
where
    T: Message + Send + 'static,
    U: PackedMessage + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = PackedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        PackedDecoder(PhantomData)
    }
}

/// The decoder of [`PackedCodec`].
#[derive(Debug, Clone)]
pub struct PackedDecoder<U>(PhantomData<U>);

impl<U: PackedMessage> Decoder for PackedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        decode_request(source.copy_to_bytes(source.remaining())).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate<T: PackedMessage>(message: &T) -> usize {
        let index = NESTED_MESSAGES.iter().position(|(name, _)| *name == T::NAME);
        estimate_decoded_bytes(&message.encode_to_vec(), index.unwrap())
    }

    #[test]
    fn memory_of_small_elements_is_estimated_before_decoding() {
        let empty_columns = |count| packed::ViewRows {
            features: vec![packed::Column::default(); count],
            ..Default::default()
        };
        let write = |count| packed::WriteRequest {
            writes: vec![empty_columns(count)],
            ..Default::default()
        };
        let column_bytes = size_of::<packed::Column>();
        assert_eq!(estimate(&write(0)), 2 * column_bytes);
        assert_eq!(estimate(&write(1_000)), 1_002 * column_bytes);
        let keys = packed::KeyColumn {
            ints: vec![Bytes::from(vec![7; 8_000])],
            strings: vec![Bytes::from_static(b"key"); 1_000],
            ..Default::default()
        };
        assert_eq!(estimate(&keys), column_bytes + 1_001 * size_of::<Bytes>());
    }
}
