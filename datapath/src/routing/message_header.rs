//! The header of a message between nodes: a version, and a checksum of everything after the header.
//!
//! ```text
//! version 2 | crc 4
//! ```
//!
//! Numbers are little endian. Each message defines its own payload. Messages are never stored.

use crate::trace::TraceContext;
use bytes::Bytes;
use proto::codec::{ByteReader, DecodeError};

/// The length of the header.
pub const HEADER_BYTES: usize = 6;

/// Begins a message with a header and reserves `capacity` bytes for the payload. [`finish_message`]
/// fills in the checksum.
pub fn begin_message(version: u16, capacity: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES + capacity);
    out.extend(version.to_le_bytes());
    out.extend([0; 4]);
    out
}

/// Fills in the checksum of a complete message.
pub fn finish_message(mut out: Vec<u8>) -> Bytes {
    let crc = crc32c::crc32c(&out[HEADER_BYTES..]);
    out[2..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    out.into()
}

/// Overwrites some bytes of a message's payload and corrects the checksum, so that tests reach the
/// payload's decoder.
#[cfg(test)]
pub fn damage_payload(message: &[u8], changes: &[(proptest::sample::Index, u8)]) -> Bytes {
    let mut message = message.to_vec();
    for (at, byte) in changes {
        *at.get_mut(&mut message[HEADER_BYTES..]) = *byte;
    }
    finish_message(message)
}

/// Checks the header and returns a reader for the payload. Fails if the message has another
/// version.
pub fn read_message<'a>(
    bytes: &'a [u8],
    version: u16,
    format: &'static str,
) -> Result<ByteReader<'a>, DecodeError> {
    let mut reader = ByteReader::new(bytes, format);
    if reader.u16()? != version {
        return Err(reader.malformed("unknown version; run the same release on all nodes"));
    }
    if reader.u32()? != crc32c::crc32c(reader.rest()) {
        return Err(reader.malformed("its checksum does not match"));
    }
    Ok(reader)
}

/// Encodes the trace context of a call: 0 for none, or 1 followed by its bytes.
pub fn encode_trace(trace: Option<TraceContext>, out: &mut Vec<u8>) {
    out.push(u8::from(trace.is_some()));
    out.extend(trace.iter().flat_map(|trace| trace.bytes()));
}

/// Decodes a trace context that [`encode_trace`] encoded.
pub fn decode_trace(reader: &mut ByteReader<'_>) -> Result<Option<TraceContext>, DecodeError> {
    match reader.u8()? {
        0 => Ok(None),
        1 => Ok(Some(TraceContext::from_bytes(reader.array()?))),
        _ => Err(reader.malformed("its trace flag is neither 0 nor 1")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_of_another_version_or_with_damage_is_refused() {
        let mut out = begin_message(7, 3);
        out.extend(b"abc");
        let bytes = finish_message(out);
        let rest = |version| read_message(&bytes, version, "message").map(|reader| reader.rest());
        assert_eq!(rest(7), Ok(&b"abc"[..]));
        assert!(rest(8).unwrap_err().fault.contains("version"));
        for index in 2..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[index] ^= 1;
            let error = read_message(&damaged, 7, "message").unwrap_err().fault;
            assert!(error.contains("checksum"), "{error}");
        }
    }
}
