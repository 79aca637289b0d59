//! The packed form of a record, in which a store keeps it on disk. In memory and between nodes, a record keeps its
//! fixed offsets.
//!
//! ```text
//! crc-32c 4 | write time 8 | varints: flags × 8 + kind, body length × 2 + whether zeros are left out, view,
//! schema version, event time − write time (zigzag), position, origin, key length, extra versions, columns |
//! body: all after the header, without its padding
//! ```
//!
//! The checksum is that of the unpacked record, so it covers the packing too.

use super::{FLAG_DELETION, FLAG_MARK, HEADER_BYTES, MARK_BYTES, RecordView, VERSION_BYTES};
use crate::{
    codec::{ByteReader, DecodeError, align16, put_difference, put_varint},
    hlc::Hlc,
    limits::ROW_BYTES,
    zero_packing,
};

/// Appends the packed form of `record` to `out`.
pub fn pack(record: &RecordView<'_>, out: &mut Vec<u8>) {
    let bytes = record.bytes();
    let version = record.version();
    let padded_body = &bytes[HEADER_BYTES..];
    let padding = padded_body.iter().rev().take(15).take_while(|byte| **byte == 0).count();
    let body = &padded_body[..padded_body.len() - padding];
    let omits_zeros = zero_packing::is_worthwhile(body);
    out.extend_from_slice(&bytes[..4]);
    out.extend_from_slice(&version.write_time.0.to_le_bytes());
    put_varint(u64::from(bytes[15]) << 3 | record.kind() as u64, out);
    put_varint((body.len() as u64) << 1 | u64::from(omits_zeros), out);
    put_varint(record.row_set().0.into(), out);
    put_varint(record.schema_version().0.into(), out);
    put_difference(version.event_time.micros(), version.write_time.event_time().micros(), out);
    put_varint(record.position().0, out);
    put_varint(version.origin.0.into(), out);
    for count in [record.key().len(), record.extra_versions(), record.columns()] {
        put_varint(count as u64, out);
    }
    if omits_zeros {
        zero_packing::pack(&padded_body.as_chunks().0[..body.len().div_ceil(8)], out);
    } else {
        out.extend_from_slice(body);
    }
}

/// Reads a packed record, and appends the record to `out`. The caller parses and verifies it. After an error, `out`
/// may end with a part of it.
pub fn unpack(reader: &mut ByteReader<'_>, out: &mut Vec<u8>) -> Result<(), DecodeError> {
    let crc = reader.u32()?;
    let write_time = Hlc(reader.u64()?);
    let flags_and_kind = reader.varint_as::<u16>()?;
    let body_field = reader.varint_as::<u32>()?;
    let row_set = reader.varint_as::<u32>()?;
    let schema_version = reader.varint_as::<u16>()?;
    let event_micros = reader.difference(write_time.event_time().micros())?;
    let position = reader.varint()?;
    let origin = reader.varint_as::<u16>()?;
    let [key_length, extra_versions, columns] =
        [reader.varint_as::<u16>()?, reader.varint_as()?, reader.varint_as()?];

    let body_length = body_field as usize >> 1;
    let omits_zeros = body_field & 1 == 1;
    let length = align16(HEADER_BYTES + body_length);
    let out_of_range = reader.malformed("a field of its header is out of range");
    let flags = u8::try_from(flags_and_kind >> 3).map_err(|_| out_of_range)?;
    let versions = usize::from(extra_versions) + usize::from(flags & FLAG_DELETION != 0);
    let mark_bytes = usize::from(flags & FLAG_MARK != 0) * MARK_BYTES;
    let cells_start =
        HEADER_BYTES + usize::from(key_length) + versions * VERSION_BYTES + mark_bytes;
    let cells_start = u16::try_from(cells_start).map_err(|_| out_of_range)?;
    if length > ROW_BYTES || position >> 48 != 0 {
        return Err(out_of_range);
    }

    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&crc.to_le_bytes());
    header[4..8].copy_from_slice(&(length as u32).to_le_bytes());
    header[8..12].copy_from_slice(&row_set.to_le_bytes());
    header[12..14].copy_from_slice(&schema_version.to_le_bytes());
    header[14..16].copy_from_slice(&[flags_and_kind as u8 & 7, flags]);
    header[16..24].copy_from_slice(&event_micros.to_le_bytes());
    header[24..32].copy_from_slice(&write_time.0.to_le_bytes());
    header[32..40].copy_from_slice(&(position | u64::from(origin) << 48).to_le_bytes());
    let counts = [key_length, cells_start, extra_versions, columns].map(u16::to_le_bytes);
    header[40..].copy_from_slice(counts.as_flattened());
    let start = out.len();
    out.extend_from_slice(&header);
    if omits_zeros {
        zero_packing::unpack(reader, body_length.div_ceil(8), out)?;
    } else {
        out.extend_from_slice(reader.take(body_length)?);
    }
    out.resize(start + length, 0);
    Ok(())
}
