//! The binary format of hint files.

use super::{
    HintEntry, HintPart, HintShardSection, HintTruncation, SegmentSummary, ShardHint, rows,
};
use proto::{
    codec::{ByteReader, DecodeError},
    entry::{EntryBuilder, EntryHead},
    hlc::Hlc,
    id::{Position, ShardId},
    zero_packing,
};

pub(super) const HEADER_BYTES: usize = 88;
pub(super) const SECTION_BYTES: usize = 50;
pub(super) const TRUNCATION_BYTES: usize = 18;
pub(crate) const MAGIC: [u8; 4] = *b"ATHT";
const FORMAT_VERSION: u16 = 2;
const CRC_OFFSET: usize = 84;

/// Encodes a hint file shard by shard.
#[derive(Debug, Default)]
pub(crate) struct HintEncoder {
    /// Their offsets count from the start of `entries` and of `rows`.
    sections: Vec<HintShardSection>,
    entries: Vec<u8>,
    rows: Vec<u8>,
    largest_hlc: Hlc,
    row_bytes: u64,
}

#[derive(Debug)]
pub(crate) struct EncodedHint {
    pub(super) bytes: Vec<u8>,
}

/// The header of a hint file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct HintFileHeader {
    pub(super) summary: SegmentSummary,
    shard_count: usize,
    truncation_count: usize,
    pub(super) total_bytes: usize,
    pub(super) crc: u32,
}

impl HintFileHeader {
    pub(super) const fn listing_bytes(&self) -> usize {
        self.shard_count * SECTION_BYTES + self.truncation_count * TRUNCATION_BYTES
    }
}

fn to_u32(count: usize) -> u32 {
    u32::try_from(count).expect("hint files are smaller than their segments")
}

/// Appends a part to `out`, and describes it.
fn append_part(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) -> HintPart {
    let start = out.len();
    encode(out);
    let part = &out[start..];
    HintPart { offset: to_u32(start), length: to_u32(part.len()), crc: crc32c::crc32c(part) }
}

impl HintEncoder {
    /// Adds a shard after those with smaller ids.
    pub(crate) fn add_shard(&mut self, shard: ShardId, ShardHint { entries, rows }: &ShardHint) {
        let positions = || {
            let of_entries = entries.iter().map(|entry| entry.header.position);
            of_entries.chain(rows.iter().map(|row| row.position))
        };
        let Some((smallest_position, largest_position)) = positions().min().zip(positions().max())
        else {
            return;
        };
        self.largest_hlc =
            entries.iter().map(|entry| entry.header.hlc).fold(self.largest_hlc, Hlc::max);
        self.row_bytes += rows.iter().map(|row| row.location.length() as u64).sum::<u64>();
        self.sections.push(HintShardSection {
            shard,
            entry_count: to_u32(entries.len()),
            row_count: to_u32(rows.len()),
            smallest_position,
            largest_position,
            entries: append_part(&mut self.entries, |out| encode_entries(entries, out)),
            rows: append_part(&mut self.rows, |out| rows::encode(rows, out)),
        });
    }

    /// Completes the file. It adds the totals of the shards to those of `summary`.
    pub(crate) fn finish(
        self,
        summary: &SegmentSummary,
        truncations: &[HintTruncation],
    ) -> EncodedHint {
        let entries_offset = HEADER_BYTES
            + self.sections.len() * SECTION_BYTES
            + truncations.len() * TRUNCATION_BYTES;
        let rows_offset = entries_offset + self.entries.len();
        let total_bytes = rows_offset + self.rows.len();
        let mut out = Vec::with_capacity(total_bytes);
        out.extend(MAGIC);
        out.extend(FORMAT_VERSION.to_le_bytes());
        out.extend([0; 2]);
        let numbers = [
            summary.segment,
            summary.end,
            summary.first_group,
            summary.last_group,
            summary.created_after_group,
            summary.largest_hlc.max(self.largest_hlc).0,
            summary.row_bytes + self.row_bytes,
        ];
        out.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        let counts = [self.sections.len(), truncations.len(), 0, 0, total_bytes, 0];
        out.extend(counts.into_iter().flat_map(|count| to_u32(count).to_le_bytes()));
        for section in &self.sections {
            out.extend(section.shard.0.to_le_bytes());
            out.extend(section.entry_count.to_le_bytes());
            out.extend(section.row_count.to_le_bytes());
            out.extend(section.smallest_position.0.to_le_bytes());
            out.extend(section.largest_position.0.to_le_bytes());
            for (part, start) in [(section.entries, entries_offset), (section.rows, rows_offset)] {
                let words = [to_u32(start) + part.offset, part.length, part.crc];
                out.extend(words.into_iter().flat_map(u32::to_le_bytes));
            }
        }
        for truncation in truncations {
            out.extend(truncation.shard.0.to_le_bytes());
            out.extend(truncation.after.0.to_le_bytes());
            out.extend(truncation.offset.to_le_bytes());
        }
        seal_head(&mut out);
        out.extend(self.entries);
        out.extend(self.rows);
        EncodedHint { bytes: out }
    }
}

/// The checksum of header and listing, without the checksum field itself.
pub(super) fn head_crc(head: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&head[..CRC_OFFSET]), &head[HEADER_BYTES..])
}

/// Sets the checksum of header and listing.
pub(super) fn seal_head(head: &mut [u8]) {
    let crc = head_crc(head);
    head[CRC_OFFSET..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
}

/// Reads the header. The caller verifies the checksum, since it covers the listing too.
pub(super) fn decode_head(bytes: &[u8]) -> Result<HintFileHeader, DecodeError> {
    let mut reader = ByteReader::new(bytes, "hint file");
    if reader.array()? != MAGIC || reader.u16()? != FORMAT_VERSION {
        return Err(reader.malformed("it is of another format or version"));
    }
    reader.u16()?;
    let summary = SegmentSummary {
        segment: reader.u64()?,
        end: reader.u64()?,
        first_group: reader.u64()?,
        last_group: reader.u64()?,
        created_after_group: reader.u64()?,
        largest_hlc: Hlc(reader.u64()?),
        row_bytes: reader.u64()?,
    };
    let shard_count = reader.u32()? as usize;
    let truncation_count = reader.u32()? as usize;
    reader.take(8)?;
    let total_bytes = reader.u32()? as usize;
    let crc = reader.u32()?;
    Ok(HintFileHeader { summary, shard_count, truncation_count, total_bytes, crc })
}

pub(super) fn decode_listing(
    head: &HintFileHeader,
    bytes: &[u8],
) -> Result<(Vec<HintShardSection>, Vec<HintTruncation>), DecodeError> {
    let mut reader = ByteReader::new(bytes, "hint listing");
    let sections =
        (0..head.shard_count).map(|_| decode_section(&mut reader)).collect::<Result<_, _>>()?;
    let mut truncation = || {
        let shard = ShardId(reader.u16()?);
        let after = Position(reader.u64()?);
        Ok(HintTruncation { shard, after, offset: reader.u64()? })
    };
    Ok((sections, (0..head.truncation_count).map(|_| truncation()).collect::<Result<_, _>>()?))
}

fn decode_section(reader: &mut ByteReader<'_>) -> Result<HintShardSection, DecodeError> {
    let part = |reader: &mut ByteReader<'_>| {
        Ok(HintPart { offset: reader.u32()?, length: reader.u32()?, crc: reader.u32()? })
    };
    Ok(HintShardSection {
        shard: ShardId(reader.u16()?),
        entry_count: reader.u32()?,
        row_count: reader.u32()?,
        smallest_position: Position(reader.u64()?),
        largest_position: Position(reader.u64()?),
        entries: part(reader)?,
        rows: part(reader)?,
    })
}

fn encode_entries(entries: &[HintEntry], out: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    for entry in entries {
        bytes.extend(entry.offset.to_le_bytes());
        bytes.extend(entry.length.to_le_bytes());
        bytes.extend_from_slice(&EntryBuilder::with_extras(entry.header, &entry.extras).finish());
    }
    let words = bytes.as_chunks().0;
    out.extend(to_u32(words.len()).to_le_bytes());
    zero_packing::pack(words, out);
}

pub(super) fn decode_entries(packed: &[u8]) -> Result<Vec<HintEntry>, DecodeError> {
    let mut reader = ByteReader::new(packed, "hint entries");
    let mut bytes = Vec::new();
    let word_count = reader.u32()? as usize;
    zero_packing::unpack(&mut reader, word_count, &mut bytes)?;
    let mut reader = ByteReader::new(&bytes, "hint entries");
    let mut entries = Vec::new();
    while !reader.rest().is_empty() {
        let offset = reader.u32()?;
        let length = reader.u32()?;
        let head = EntryHead::parse(reader.rest())?;
        reader.take(head.bytes().len())?;
        entries.push(HintEntry::new(&head, offset, length));
    }
    Ok(entries)
}
