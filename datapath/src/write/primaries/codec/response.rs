//! Encodes and decodes the outcome of a part.

use super::VERSION;
use crate::routing::message_header::{begin_message, finish_message, read_message};
use bytes::Bytes;
use proto::{
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    id::{Incarnation, Position, ResidencyId, Sequence},
    reason::{ErrorReason, RequestError},
    request::RowSummary,
};
use replication::{
    deduplication::WriteReceipt,
    write::{Copies, WriteOutcome},
};
use std::time::Duration;

const UNKNOWN: u8 = 0;
const WRITTEN: u8 = 1;
const REFUSED: u8 = 2;

const NO_RETRY_AFTER: u64 = u64::MAX;
/// The maximum size of each text in a refusal. Longer texts are truncated.
const MAX_TEXT_BYTES: usize = 1 << 10;

pub fn encode_response(response: &WriteOutcome) -> Bytes {
    let mut out = begin_message(VERSION, 256);
    match response {
        WriteOutcome::Unknown => out.push(UNKNOWN),
        WriteOutcome::Written { receipt, copies } => {
            out.push(WRITTEN);
            out.extend(copies.replicas.to_le_bytes());
            out.extend(receipt.position.0.to_le_bytes());
            out.extend(receipt.residency.0.to_le_bytes());
            out.extend(receipt.incarnation.0.to_le_bytes());
            out.extend(receipt.sequence.0.to_le_bytes());
            out.extend(receipt.hlc.0.to_le_bytes());
            receipt.outcome.encode(&mut out);
        }
        WriteOutcome::Refused { error, retry_after } => {
            out.push(REFUSED);
            out.extend((error.reason as u16).to_le_bytes());
            let micros =
                |after: Duration| u64::try_from(after.as_micros()).unwrap_or(NO_RETRY_AFTER);
            out.extend(retry_after.map_or(NO_RETRY_AFTER, micros).to_le_bytes());
            encode_text(&error.field, &mut out);
            encode_text(&error.message, &mut out);
        }
    }
    finish_message(out)
}

fn encode_text(text: &str, out: &mut Vec<u8>) {
    let length = text.floor_char_boundary(MAX_TEXT_BYTES);
    out.extend((length as u16).to_le_bytes());
    out.extend(&text.as_bytes()[..length]);
}

pub fn decode_response(bytes: &[u8]) -> Result<WriteOutcome, DecodeError> {
    let mut reader = read_message(bytes, VERSION, "response to a part of a write")?;
    let response = match reader.u8()? {
        UNKNOWN => WriteOutcome::Unknown,
        WRITTEN => decode_written(&mut reader)?,
        REFUSED => decode_refused(&mut reader)?,
        _ => return Err(reader.malformed("unknown kind; run the same release on all nodes")),
    };
    reader.finish()?;
    Ok(response)
}

fn decode_written(reader: &mut ByteReader<'_>) -> Result<WriteOutcome, DecodeError> {
    Ok(WriteOutcome::Written {
        copies: Copies::in_own_region(reader.u32()?),
        receipt: WriteReceipt {
            position: Position(reader.u64()?),
            residency: ResidencyId(reader.u16()?),
            incarnation: Incarnation(reader.u32()?),
            sequence: Sequence(reader.u64()?),
            hlc: Hlc(reader.u64()?),
            outcome: RowSummary::decode(reader)?,
            // Only the primary needs the fingerprint, and has compared it already.
            fingerprint: None,
        },
    })
}

fn decode_refused(reader: &mut ByteReader<'_>) -> Result<WriteOutcome, DecodeError> {
    let number = reader.u16()?;
    // The node may run a newer release with more reasons. The part is refused in any case.
    let reason = ErrorReason::from_number(number).unwrap_or(ErrorReason::InvalidRequest);
    let retry_micros = reader.u64()?;
    let field = decode_text(reader)?;
    let message = decode_text(reader)?;
    Ok(WriteOutcome::Refused {
        error: RequestError { reason, field, message },
        retry_after: (retry_micros != NO_RETRY_AFTER).then(|| Duration::from_micros(retry_micros)),
    })
}

fn decode_text(reader: &mut ByteReader<'_>) -> Result<String, DecodeError> {
    let length = reader.u16()?;
    let bytes = reader.take(usize::from(length))?;
    let text = std::str::from_utf8(bytes);
    text.map(str::to_owned).map_err(|_| reader.malformed("a text is not UTF-8"))
}
