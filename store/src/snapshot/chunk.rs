//! The binary format of snapshot chunks.
//!
//! ```text
//! kind 1 | zeros 3 | payload length 4 | crc-32c 4 of all but itself | zeros 4 | payload
//! header:  magic 4 | version 2 | shard 2 | state
//! rows:    records
//! trailer: rows 8 | crc-32c 4 of the checksums of earlier chunks
//! ```

use crate::state::ShardState;
use bytes::Bytes;
use proto::{
    codec::{ByteReader, DecodeError},
    id::ShardId,
    record::RecordView,
};

const HEADER_BYTES: usize = 16;
const MAGIC: [u8; 4] = *b"ATSN";
const FORMAT_VERSION: u16 = 3;

/// A chunk whose checksum was verified.
#[derive(Debug)]
pub enum SnapshotChunk<'a> {
    /// The first chunk.
    Header {
        shard: ShardId,
        /// The shard's state at the position that the rows reflect.
        state: Box<ShardState>,
    },
    /// A chunk of rows.
    Rows(SnapshotRows<'a>),
    /// The last chunk.
    Trailer(SnapshotTrailer),
}

/// The trailer of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotTrailer {
    pub row_count: u64,
    /// The checksum of the checksums of all earlier chunks.
    pub checksum: u32,
}

#[derive(Debug, Clone, Copy)]
pub struct SnapshotRows<'a> {
    records: &'a [u8],
}

impl<'a> SnapshotChunk<'a> {
    /// Parses a chunk and verifies its checksum and structure. The records are verified when they
    /// are read.
    pub fn parse(chunk: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(chunk, "snapshot chunk");
        let kind = reader.u8()?;
        reader.take(3)?;
        let length = reader.u32()? as usize;
        let crc = reader.u32()?;
        reader.u32()?;
        let payload = reader.rest();
        if payload.len() != length {
            return Err(reader.malformed("its length differs from the one in its header"));
        }
        if compute_crc(chunk) != crc {
            return Err(reader.malformed("its checksum differs"));
        }
        match kind {
            1 => parse_header(payload),
            2 => Ok(Self::Rows(SnapshotRows { records: payload })),
            3 => parse_trailer(payload).map(Self::Trailer),
            _ => Err(reader.malformed("its kind is unknown")),
        }
    }
}

impl<'a> SnapshotRows<'a> {
    /// The verified records. The iterator ends after the first invalid one.
    pub fn iter(&self) -> impl Iterator<Item = Result<RecordView<'a>, DecodeError>> + use<'a> {
        split_records(self.records)
            .map(|record| record.and_then(|record| record.verify().map(|()| record)))
    }
}

fn split_records(mut records: &[u8]) -> impl Iterator<Item = Result<RecordView<'_>, DecodeError>> {
    std::iter::from_fn(move || {
        let record = (!records.is_empty()).then(|| RecordView::parse(records))?;
        records = record.map_or(&[], |record| &records[record.bytes().len()..]);
        Some(record)
    })
}

pub(super) fn count_records(records: &[u8]) -> u64 {
    split_records(records).count() as u64
}

/// The checksum that a chunk contains.
pub(super) fn stored_crc(chunk: &[u8]) -> u32 {
    u32::from_le_bytes([chunk[8], chunk[9], chunk[10], chunk[11]])
}

fn compute_crc(chunk: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&chunk[..8]), &chunk[12..])
}

pub(super) fn encode_header(shard: ShardId, state: &ShardState) -> Bytes {
    let mut out = vec![0; HEADER_BYTES];
    out.extend(MAGIC);
    out.extend(FORMAT_VERSION.to_le_bytes());
    out.extend(shard.0.to_le_bytes());
    state.encode(&mut out);
    finish_chunk(1, out)
}

pub(super) fn encode_rows(records: &[u8]) -> Bytes {
    let mut out = vec![0; HEADER_BYTES];
    out.extend_from_slice(records);
    finish_chunk(2, out)
}

pub(super) fn encode_trailer(trailer: &SnapshotTrailer) -> Bytes {
    let mut out = vec![0; HEADER_BYTES];
    out.extend(trailer.row_count.to_le_bytes());
    out.extend(trailer.checksum.to_le_bytes());
    finish_chunk(3, out)
}

fn finish_chunk(kind: u8, mut chunk: Vec<u8>) -> Bytes {
    let length = u32::try_from(chunk.len() - HEADER_BYTES).expect("chunks have a size limit");
    chunk[0] = kind;
    chunk[4..8].copy_from_slice(&length.to_le_bytes());
    let crc = compute_crc(&chunk);
    chunk[8..12].copy_from_slice(&crc.to_le_bytes());
    chunk.into()
}

fn parse_header<'a>(payload: &[u8]) -> Result<SnapshotChunk<'a>, DecodeError> {
    let mut reader = ByteReader::new(payload, "snapshot header");
    let magic: [u8; 4] = reader.array()?;
    let version = reader.u16()?;
    if magic != MAGIC || version != FORMAT_VERSION {
        return Err(reader.malformed(
            "it is of another format or version; read it with the version of Atoll that wrote it",
        ));
    }
    let shard = ShardId(reader.u16()?);
    let state = Box::new(ShardState::decode(&mut reader)?);
    reader.finish()?;
    Ok(SnapshotChunk::Header { shard, state })
}

fn parse_trailer(payload: &[u8]) -> Result<SnapshotTrailer, DecodeError> {
    let mut reader = ByteReader::new(payload, "snapshot trailer");
    let trailer = SnapshotTrailer { row_count: reader.u64()?, checksum: reader.u32()? };
    reader.finish()?;
    Ok(trailer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{proptest, sample::Index};

    #[test]
    fn any_flipped_bit_in_a_chunk_is_detected() {
        let state = ShardState::default();
        let last = SnapshotTrailer { row_count: 1, checksum: 4 };
        for chunk in
            [encode_header(ShardId(1), &state), encode_rows(&[0; 48]), encode_trailer(&last)]
        {
            SnapshotChunk::parse(&chunk).unwrap();
            for bit in 0..chunk.len() * 8 {
                let mut flipped = chunk.to_vec();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(SnapshotChunk::parse(&flipped).is_err(), "bit {bit}");
            }
            assert!(SnapshotChunk::parse(&chunk[..chunk.len() - 1]).is_err());
        }
    }

    #[test]
    fn snapshot_of_another_version_is_refused() {
        for version in [FORMAT_VERSION - 1, FORMAT_VERSION + 1] {
            let mut chunk = encode_header(ShardId(1), &ShardState::default()).to_vec();
            chunk[HEADER_BYTES + MAGIC.len()..][..2].copy_from_slice(&version.to_le_bytes());
            let error = SnapshotChunk::parse(&finish_chunk(chunk[0], chunk)).unwrap_err();
            assert!(error.to_string().contains("the version of Atoll that wrote it"), "{error}");
        }
    }

    #[test]
    fn invalid_chunk_with_a_correct_checksum_never_panics() {
        let state = encode_header(ShardId(1), &ShardState::default());
        let last = SnapshotTrailer { row_count: 1, checksum: 4 };
        let chunks = [state, encode_rows(&[0; 48]), encode_trailer(&last)];
        for (kind, chunk) in (1..).zip(chunks) {
            proptest!(|(at: Index, byte: u8, end: Index)| {
                let mut damaged = chunk.to_vec();
                *at.get_mut(&mut damaged[HEADER_BYTES..]) = byte;
                // Half of the chunks keep their length.
                damaged.truncate(HEADER_BYTES + end.index(2 * damaged.len()));
                let chunk_with_valid_crc = finish_chunk(kind, damaged);
                if let Ok(SnapshotChunk::Rows(rows)) = SnapshotChunk::parse(&chunk_with_valid_crc) {
                    assert!(rows.iter().count() <= 1);
                }
            });
        }
    }
}
