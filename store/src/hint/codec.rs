//! The binary format of hint files.

use super::{HintContent, HintEntry, HintRow, HintShardSection, HintTruncation, SegmentSummary};
use crate::index_entry::{RecordLocation, SegmentSlot, ViewAndEventTime};
use proto::{
    codec::{ByteReader, DecodeError},
    hlc::Hlc,
    id::{Epoch, Incarnation, Position, RegionId, ResidencyId, Sequence, ShardId, ViewId},
    request::{RequestId, RequestPartNumber},
};

pub(super) const HEADER_BYTES: usize = 88;
pub(super) const SECTION_BYTES: usize = 48;
pub(super) const TRUNCATION_BYTES: usize = 24;
pub(crate) const ENTRY_BYTES: usize = 64;
pub(crate) const ROW_BYTES: usize = 32;
pub(crate) const MAGIC: [u8; 4] = *b"ATHT";
pub(super) const FORMAT_VERSION: u16 = 1;
const CRC_OFFSET: usize = 84;

#[derive(Debug)]
pub(crate) struct EncodedHint {
    pub(crate) bytes: Vec<u8>,
}

/// The header of a hint file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct HintFileHeader {
    pub(super) summary: SegmentSummary,
    pub(super) shard_count: usize,
    pub(super) view_count: usize,
    pub(super) truncation_count: usize,
    pub(super) total_bytes: usize,
    pub(super) crc: u32,
}

impl HintFileHeader {
    pub(super) fn listing_bytes(&self) -> usize {
        self.shard_count * SECTION_BYTES
            + self.view_count * 4
            + self.truncation_count * TRUNCATION_BYTES
    }
}

/// Encodes a hint file. `content` must be sorted and deduplicated. `views` contains the views by
/// the numbers that the rows use.
pub(crate) fn encode(
    summary: &SegmentSummary,
    content: &HintContent,
    views: &[ViewId],
) -> EncodedHint {
    let mut sections = sections_of(content);
    let listing = sections.len() * SECTION_BYTES
        + views.len() * 4
        + content.truncations.len() * TRUNCATION_BYTES;
    let mut out = vec![0; HEADER_BYTES + listing];
    let (mut entries, mut rows) = (content.entries.as_slice(), content.rows.as_slice());
    for section in &mut sections {
        let (section_entries, section_rows);
        (section_entries, entries) = entries.split_at(section.entry_count as usize);
        (section_rows, rows) = rows.split_at(section.row_count as usize);
        section.offset = out.len() as u64;
        section_entries.iter().for_each(|entry| encode_entry(entry, &mut out));
        let rows_start = out.len();
        section_rows.iter().for_each(|row| encode_row(row, &mut out));
        section.entries_crc = crc32c::crc32c(&out[section.offset as usize..rows_start]);
        section.rows_crc = crc32c::crc32c(&out[rows_start..]);
    }
    let mut head = Vec::with_capacity(HEADER_BYTES + listing);
    encode_head(
        summary,
        [sections.len(), views.len(), content.truncations.len(), out.len()],
        &mut head,
    );
    sections.iter().for_each(|section| encode_section(section, &mut head));
    views.iter().for_each(|view| head.extend(view.0.to_le_bytes()));
    content.truncations.iter().for_each(|truncation| encode_truncation(truncation, &mut head));
    let crc = head_crc(&head);
    head[CRC_OFFSET..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    out[..head.len()].copy_from_slice(&head);
    EncodedHint { bytes: out }
}

/// The checksum of header and listing, without the checksum field itself.
pub(super) fn head_crc(head: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&head[..CRC_OFFSET]), &head[HEADER_BYTES..])
}

/// Writes the correct checksum into a file whose header and listing have this length, whatever they
/// contain. A test can then check that the reader detects invalid content.
#[cfg(test)]
pub(super) fn seal_head(file: &mut [u8], head_bytes: usize) {
    if let Some(head) = file.get_mut(..head_bytes) {
        let crc = head_crc(head);
        head[CRC_OFFSET..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    }
}

/// The sections of the shards in the content, with their counts. Their offsets are not set yet.
fn sections_of(content: &HintContent) -> Vec<HintShardSection> {
    let mut sections = std::collections::BTreeMap::<ShardId, HintShardSection>::new();
    let mut add = |shard, position: Position, entries, rows| {
        let section = sections.entry(shard).or_insert(HintShardSection {
            shard,
            entry_count: 0,
            row_count: 0,
            smallest_position: position,
            largest_position: position,
            offset: 0,
            entries_crc: 0,
            rows_crc: 0,
        });
        section.entry_count += entries;
        section.row_count += rows;
        section.smallest_position = section.smallest_position.min(position);
        section.largest_position = section.largest_position.max(position);
    };
    content.entries.iter().for_each(|entry| add(entry.shard, entry.position, 1, 0));
    content.rows.iter().for_each(|row| add(row.shard, row.position, 0, 1));
    sections.into_values().collect()
}

fn encode_head(summary: &SegmentSummary, counts: [usize; 4], out: &mut Vec<u8>) {
    let [shards, views, truncations, total] =
        counts.map(|count| u32::try_from(count).expect("hint files have a size limit"));
    out.extend(MAGIC);
    out.extend(FORMAT_VERSION.to_le_bytes());
    out.extend([0; 2]);
    let numbers = [
        summary.segment,
        summary.end,
        summary.first_group,
        summary.last_group,
        summary.created_after_group,
        summary.largest_hlc.0,
    ];
    numbers.iter().for_each(|number| out.extend(number.to_le_bytes()));
    [shards, views, truncations, 0].iter().for_each(|count| out.extend(count.to_le_bytes()));
    out.extend(summary.row_bytes.to_le_bytes());
    out.extend(total.to_le_bytes());
    out.extend([0; 4]);
}

/// Reads the header. The caller verifies the checksum, since it covers the listing too.
pub(super) fn decode_head(bytes: &[u8]) -> Result<HintFileHeader, DecodeError> {
    let mut reader = ByteReader::new(bytes, "hint file");
    if reader.array()? != MAGIC || reader.u16()? != FORMAT_VERSION {
        return Err(reader.malformed("it is of another format or version"));
    }
    reader.u16()?;
    let mut summary = SegmentSummary {
        segment: reader.u64()?,
        end: reader.u64()?,
        first_group: reader.u64()?,
        last_group: reader.u64()?,
        created_after_group: reader.u64()?,
        largest_hlc: Hlc(reader.u64()?),
        row_bytes: 0,
    };
    let [shard_count, view_count, truncation_count, _] =
        [reader.u32()?, reader.u32()?, reader.u32()?, reader.u32()?].map(|n| n as usize);
    summary.row_bytes = reader.u64()?;
    let total_bytes = reader.u32()? as usize;
    Ok(HintFileHeader {
        summary,
        shard_count,
        view_count,
        truncation_count,
        total_bytes,
        crc: reader.u32()?,
    })
}

pub(super) struct HintFileListing {
    pub(super) sections: Vec<HintShardSection>,
    pub(super) views: Vec<ViewId>,
    pub(super) truncations: Vec<HintTruncation>,
}

pub(super) fn decode_listing(
    head: &HintFileHeader,
    bytes: &[u8],
) -> Result<HintFileListing, DecodeError> {
    let mut reader = ByteReader::new(bytes, "hint listing");
    let sections =
        (0..head.shard_count).map(|_| decode_section(&mut reader)).collect::<Result<_, _>>()?;
    let views = (0..head.view_count).map(|_| reader.u32().map(ViewId)).collect::<Result<_, _>>()?;
    let truncations = (0..head.truncation_count)
        .map(|_| decode_truncation(&mut reader))
        .collect::<Result<_, _>>()?;
    Ok(HintFileListing { sections, views, truncations })
}

fn encode_section(section: &HintShardSection, out: &mut Vec<u8>) {
    out.extend(section.shard.0.to_le_bytes());
    out.extend([0; 6]);
    out.extend(section.entry_count.to_le_bytes());
    out.extend(section.row_count.to_le_bytes());
    out.extend(section.smallest_position.0.to_le_bytes());
    out.extend(section.largest_position.0.to_le_bytes());
    out.extend(section.offset.to_le_bytes());
    out.extend(section.entries_crc.to_le_bytes());
    out.extend(section.rows_crc.to_le_bytes());
}

fn decode_section(reader: &mut ByteReader<'_>) -> Result<HintShardSection, DecodeError> {
    let shard = ShardId(reader.u16()?);
    reader.take(6)?;
    Ok(HintShardSection {
        shard,
        entry_count: reader.u32()?,
        row_count: reader.u32()?,
        smallest_position: Position(reader.u64()?),
        largest_position: Position(reader.u64()?),
        offset: reader.u64()?,
        entries_crc: reader.u32()?,
        rows_crc: reader.u32()?,
    })
}

fn encode_truncation(truncation: &HintTruncation, out: &mut Vec<u8>) {
    out.extend(truncation.shard.0.to_le_bytes());
    out.extend([0; 6]);
    out.extend(truncation.after.0.to_le_bytes());
    out.extend(truncation.offset.to_le_bytes());
}

fn decode_truncation(reader: &mut ByteReader<'_>) -> Result<HintTruncation, DecodeError> {
    let shard = ShardId(reader.u16()?);
    reader.take(6)?;
    Ok(HintTruncation { shard, after: Position(reader.u64()?), offset: reader.u64()? })
}

fn encode_entry(entry: &HintEntry, out: &mut Vec<u8>) {
    out.extend(entry.position.0.to_le_bytes());
    out.extend(entry.offset.to_le_bytes());
    out.extend(entry.length.to_le_bytes());
    out.extend(entry.epoch.0.to_le_bytes());
    out.extend(entry.incarnation.0.to_le_bytes());
    out.extend(entry.origin.0.to_le_bytes());
    out.extend(entry.residency.0.to_le_bytes());
    out.extend(entry.part.0.to_le_bytes());
    out.extend([entry.kind, u8::from(entry.has_start_extras)]);
    out.extend(entry.sequence.0.to_le_bytes());
    out.extend(entry.hlc.0.to_le_bytes());
    out.extend(entry.request.as_bytes());
}

pub(super) fn decode_entry(
    shard: ShardId,
    reader: &mut ByteReader<'_>,
) -> Result<HintEntry, DecodeError> {
    let position = Position(reader.u64()?);
    let (offset, length) = (reader.u32()?, reader.u32()?);
    let (epoch, incarnation) = (Epoch(reader.u32()?), Incarnation(reader.u32()?));
    let (origin, residency) = (RegionId(reader.u16()?), ResidencyId(reader.u16()?));
    let (part, kind) = (RequestPartNumber(reader.u16()?), reader.u8()?);
    let has_start_extras = reader.u8()? > 0;
    let (sequence, hlc) = (Sequence(reader.u64()?), Hlc(reader.u64()?));
    let request = RequestId::from_stored(reader.array()?);
    Ok(HintEntry {
        shard,
        position,
        offset,
        length,
        epoch,
        incarnation,
        origin,
        residency,
        part,
        kind,
        has_start_extras,
        sequence,
        hlc,
        request,
    })
}

fn encode_row(row: &HintRow, out: &mut Vec<u8>) {
    out.extend(row.hash.to_le_bytes());
    out.extend(row.location.with_slot(SegmentSlot(0)).0.to_le_bytes());
    out.extend(row.view_and_event_time.0.to_le_bytes());
    out.extend(&row.position.0.to_le_bytes()[..6]);
    out.extend(row.key_check.to_le_bytes());
}

/// Decodes a row as it is stored: its segment slot is 0, and its view number refers to the file's
/// own table.
pub(super) fn decode_row(
    shard: ShardId,
    reader: &mut ByteReader<'_>,
) -> Result<HintRow, DecodeError> {
    let (hash, location, view_and_event_time) =
        (reader.u64()?, RecordLocation(reader.u64()?), ViewAndEventTime(reader.u64()?));
    let mut position = [0; 8];
    position[..6].copy_from_slice(reader.take(6)?);
    let position = Position(u64::from_le_bytes(position));
    Ok(HintRow { shard, hash, location, view_and_event_time, position, key_check: reader.u16()? })
}
