//! Inspects a single file of a stopped store: which elements it contains, and which of them are
//! corrupt.
//!
//! Nothing is written, locked or repaired. The same decoders as at the start of a store read the
//! file. There are two differences: reading continues after corrupt data, and the type of a file is
//! determined by its first bytes, whatever its name is.

mod hint;

use crate::{
    disk::DiskFile,
    group_prefix::{BaseGroupPrefix, LogGroupPrefix},
    index_entry::ALIGNMENT,
    segment::{
        FILE_HEADER_BYTES, LogOpenError, SegmentFileReader, SegmentFragment, SegmentHeader,
        SegmentKind, WriteGroup, WriteGroupHeader,
    },
    snapshot::{ATTACHMENT_EXTENSION, strip_header},
    state::{ShardState, StateRecord, decode_truncate},
    stored_form::{StoredEntry, unpack_record, unpack_unverified},
};
use proto::{
    codec::{DecodeError, decode_skipping_corruption},
    entry::{EntryHead, EntryHeader, EntryKind},
    hlc::Hlc,
    id::{Position, RowSetId, ShardId},
    record::RecordView,
    time::EventTime,
};
use std::{fmt, io, sync::Arc};

/// An element of a file.
#[derive(Debug)]
pub struct FileElement<'a> {
    /// The offset of the element in the file.
    pub offset: u64,
    /// The size of the element.
    pub bytes: u64,
    /// The content of the element; as far as it can be read if it is corrupt.
    pub element_kind: FileElementKind<'a>,
    /// The reason why the element is invalid.
    pub error: Option<String>,
}

/// The kinds of elements in the files of a store.
#[derive(Debug)]
pub enum FileElementKind<'a> {
    /// The header of a segment.
    Segment(SegmentHeader),
    /// A group of the log, with the commit points that it contains.
    Group(WriteGroupHeader, Vec<(ShardId, Position)>),
    /// An entry of the log, and its content if it concerns only this store. Its rows follow.
    Entry(EntryHead<'a>, Option<LocalEntry>),
    /// A group of a base segment. It contains rows of one shard.
    BaseGroup(WriteGroupHeader, Option<ShardId>),
    /// A row of an entry or of a base segment.
    Row(Option<ShardId>, RecordView<'a>),
    /// The header of a hint file.
    Hint(HintReport),
    /// The section of a shard in a hint file.
    HintShard(HintShardReport),
    /// An entry that a hint file lists.
    HintEntry(HintEntryReport),
    /// A row that a hint file lists.
    HintRow(HintRowReport),
    /// The attachment of a snapshot, which replication interprets, and its checksum. The shard's
    /// state must contain the same checksum.
    SnapshotAttachment(&'a [u8], u32),
    /// A file of zeros that is prepared for a new segment.
    Spare,
    /// The content of the file `FORMAT` or `ID`.
    TextFile(String),
    /// Bytes whose content is unknown.
    Unknown,
}

/// The content of an entry that concerns only this store.
#[derive(Debug)]
pub enum LocalEntry {
    /// The state of a shard.
    State(Box<ShardState>),
    /// The expiry watermarks of row sets.
    ExpiryWatermarks(Vec<(RowSetId, EventTime)>),
    /// The entries of the shard after this position are void.
    Truncate(Position),
}

/// The header of a hint file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HintReport {
    pub segment: u64,
    /// The end of the segment's last group.
    pub end: u64,
    /// The first and the last group of the segment.
    pub groups: (u64, u64),
    /// The largest HLC timestamp in the segment.
    pub largest_hlc: Hlc,
    /// The number of shards with data in the segment.
    pub shard_count: usize,
    /// The number of truncations in the segment.
    pub truncation_count: usize,
}

/// The section of a shard in a hint file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HintShardReport {
    pub shard: ShardId,
    /// The number of its committed entries.
    pub entry_count: u32,
    /// The number of its rows.
    pub row_count: u32,
    /// The first and the last position of its entries and rows.
    pub positions: (Position, Position),
}

/// A committed entry, as listed in a hint file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HintEntryReport {
    /// The entry's header, with the fields that hint files store.
    pub header: EntryHeader,
    /// The offset of the entry in the segment.
    pub offset: u32,
    /// The size of the entry.
    pub length: u32,
}

/// A row, as listed in a hint file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HintRowReport {
    pub shard: ShardId,
    pub row_set: RowSetId,
    /// The row's hash in the index.
    pub hash: u64,
    /// The position of the entry that wrote the row.
    pub position: Position,
    pub event_time: EventTime,
    /// Whether the row is a tombstone.
    pub is_deleted: bool,
    /// The offset of the record in the segment.
    pub offset: u64,
    /// The size of the record.
    pub length: u64,
}

/// The files `FORMAT` and `ID` begin with these bytes.
const TEXT_FILE_PREFIX: &[u8] = b"atoll st";

/// Receives the elements of a file in order.
type ElementVisitor<'v> = &'v mut dyn FnMut(FileElement<'_>);

/// Inspects a file of a store's directory. `end` is the end of the log in this segment, if the
/// header of the next segment contains it.
pub fn inspect(
    path: &str,
    file: &Arc<dyn DiskFile>,
    end: Option<u64>,
    visit: ElementVisitor<'_>,
) -> io::Result<()> {
    let mut first_bytes = [0; 8];
    if file.size_bytes()? >= first_bytes.len() as u64 {
        file.read_at(0, &mut first_bytes)?;
    }
    if hint::is_hint_file(path, &first_bytes) {
        hint::inspect(file, visit)
    } else if is_attachment(path, &first_bytes) {
        inspect_attachment(file, visit)
    } else if first_bytes.starts_with(TEXT_FILE_PREFIX) {
        inspect_text_file(file, visit)
    } else {
        inspect_segment(path, file, end, visit)
    }
}

fn inspect_text_file(file: &Arc<dyn DiskFile>, visit: ElementVisitor<'_>) -> io::Result<()> {
    let size = file.size_bytes()?;
    // These files contain one short line.
    let mut text = vec![0; size.min(80) as usize];
    file.read_at(0, &mut text)?;
    let text = String::from_utf8_lossy(&text).trim_end().to_owned();
    visit(FileElement::valid(0, size, FileElementKind::TextFile(text)));
    Ok(())
}

fn inspect_segment(
    path: &str,
    file: &Arc<dyn DiskFile>,
    end: Option<u64>,
    visit: ElementVisitor<'_>,
) -> io::Result<()> {
    let Some(reader) = open_segment(path, file, visit)? else {
        return Ok(());
    };
    let fragments = reader.read_fragments(end)?;
    for fragment in &fragments {
        match fragment {
            SegmentFragment::Group(group) | SegmentFragment::Corrupt(group)
                if is_base_group(&reader, group) =>
            {
                inspect_base_group(group, visit);
            }
            SegmentFragment::Group(group) | SegmentFragment::Corrupt(group) => {
                inspect_log_group(group, visit);
            }
            SegmentFragment::Lost(from, to) => visit(FileElement::invalid(
                *from,
                to - from,
                "there is no complete group in this range",
            )),
        }
    }
    let end_of_groups = fragments.last().map_or(FILE_HEADER_BYTES, SegmentFragment::end);
    // The files of a store are new when they become segments, so the store writes nothing after the
    // last group. If the next segment records that the log ends before these bytes, they may come
    // from a write that a crash interrupted.
    if end.is_none()
        && let Some(last) = last_nonzero_byte(file.as_ref(), end_of_groups)?
    {
        let reason = "there are bytes after the last complete group: they are damaged, or a crash interrupted the write";
        visit(FileElement::invalid(end_of_groups, last + 1 - end_of_groups, reason));
    }
    Ok(())
}

/// Opens a segment and reports its header. `None` if there is nothing else to read.
fn open_segment(
    path: &str,
    file: &Arc<dyn DiskFile>,
    visit: ElementVisitor<'_>,
) -> io::Result<Option<SegmentFileReader>> {
    let size = file.size_bytes()?;
    let reader = match SegmentFileReader::open(path, Arc::clone(file)) {
        Ok(reader) => reader,
        Err(LogOpenError::Disk { error, .. }) => return Err(error),
        Err(newer @ LogOpenError::NewerFormat { .. }) => {
            visit(FileElement::invalid(0, size, newer));
            return Ok(None);
        }
    };
    visit(match reader.as_ref().map(|reader| reader.header) {
        Some(Some(header)) => {
            FileElement::valid(0, FILE_HEADER_BYTES, FileElementKind::Segment(header))
        }
        Some(None) => FileElement::invalid(0, FILE_HEADER_BYTES, "the segment's header is damaged"),
        None if last_nonzero_byte(file.as_ref(), 0)?.is_none() => {
            FileElement::valid(0, size, FileElementKind::Spare)
        }
        None => {
            FileElement::invalid(0, size, "this is not a file of a store, or all of it is damaged")
        }
    });
    Ok(reader)
}

/// Whether a group belongs to a base segment. If the segment's header is lost, the group's prefix
/// decides by its length.
fn is_base_group(reader: &SegmentFileReader, group: &WriteGroup) -> bool {
    match reader.header {
        Some(header) => header.kind == SegmentKind::Sealed,
        None => BaseGroupPrefix::decode(group.prefix()).is_ok(),
    }
}

fn inspect_log_group(group: &WriteGroup, visit: ElementVisitor<'_>) {
    let prefix = LogGroupPrefix::decode(group.prefix());
    let (commits, error) = split_result(prefix.map(|prefix| prefix.commits));
    visit(FileElement {
        offset: group.offset,
        bytes: group.header.group_bytes() as u64,
        element_kind: FileElementKind::Group(group.header, commits.unwrap_or_default()),
        error,
    });
    let decode = |bytes| StoredEntry::parse(bytes).map(|entry| (entry, entry.len()));
    for (range, entry) in decode_skipping_corruption(group.payload(), ALIGNMENT, decode) {
        let offset = group.payload_offset() + range.start as u64;
        let bytes = range.len() as u64;
        let entry = match entry {
            Ok(entry) => entry,
            Err(error) => {
                visit(FileElement::invalid(offset, bytes, error));
                continue;
            }
        };
        let (local_entry, error) =
            split_result(decode_local_entry(&entry.head, group.header.number).transpose());
        let element_kind = FileElementKind::Entry(entry.head, local_entry.flatten());
        visit(FileElement { offset, bytes, element_kind, error });
        let records_offset = offset + bytes - entry.records().len() as u64;
        inspect_records(entry.records(), records_offset, Some(entry.head.header().shard), visit);
    }
}

fn inspect_base_group(group: &WriteGroup, visit: ElementVisitor<'_>) {
    let prefix = BaseGroupPrefix::decode(group.prefix());
    let (shard, error) = split_result(prefix.map(|prefix| prefix.shard));
    visit(FileElement {
        offset: group.offset,
        bytes: group.header.group_bytes() as u64,
        element_kind: FileElementKind::BaseGroup(group.header, shard),
        error,
    });
    inspect_records(group.payload(), group.payload_offset(), shard, visit);
}

/// Reports the stored records that begin at `start` of the file.
fn inspect_records(records: &[u8], start: u64, shard: Option<ShardId>, visit: ElementVisitor<'_>) {
    let decode = |bytes| unpack_record(bytes, &mut Vec::new()).map(|(_, length)| ((), length));
    for (range, result) in decode_skipping_corruption(records, ALIGNMENT, decode) {
        let offset = start + range.start as u64;
        let bytes = range.len() as u64;
        let mut unpacked = Vec::new();
        let element_kind = match unpack_unverified(&records[range], &mut unpacked) {
            Ok((record, _)) => FileElementKind::Row(shard, record),
            Err(_) => FileElementKind::Unknown,
        };
        visit(FileElement { offset, bytes, element_kind, error: split_result(result).1 });
    }
}

/// Splits a result into the value and the error text.
fn split_result<T>(result: Result<T, DecodeError>) -> (Option<T>, Option<String>) {
    match result {
        Ok(read) => (Some(read), None),
        Err(error) => (None, Some(error.to_string())),
    }
}

fn decode_local_entry(
    row_set: &EntryHead<'_>,
    group: u64,
) -> Option<Result<LocalEntry, DecodeError>> {
    let header = row_set.header();
    match header.kind {
        EntryKind::Truncate => Some(decode_truncate(row_set.extras()).map(LocalEntry::Truncate)),
        EntryKind::State => {
            let record = StateRecord::decode(header.shard, row_set.extras(), group);
            Some(record.map(|record| match record {
                StateRecord::Shard(_, state) => LocalEntry::State(Box::new(state)),
                StateRecord::ExpiryWatermarks(watermarks) => {
                    LocalEntry::ExpiryWatermarks(watermarks)
                }
            }))
        }
        _ => None,
    }
}

/// The offset of the last non-zero byte at or after `from`.
fn last_nonzero_byte(file: &dyn DiskFile, from: u64) -> io::Result<Option<u64>> {
    const STEP: u64 = 1 << 20;
    let size = file.size_bytes()?;
    let mut last = None;
    let mut bytes = Vec::new();
    for chunk_start in (from..size).step_by(STEP as usize) {
        bytes.resize(STEP.min(size - chunk_start) as usize, 0);
        file.read_at(chunk_start, &mut bytes)?;
        let last_in_chunk = bytes.iter().rposition(|byte| *byte != 0);
        last = last_in_chunk.map(|set| chunk_start + set as u64).or(last);
    }
    Ok(last)
}

impl<'a> FileElement<'a> {
    fn valid(offset: u64, bytes: u64, element_kind: FileElementKind<'a>) -> Self {
        Self { offset, bytes, element_kind, error: None }
    }

    fn invalid(offset: u64, bytes: u64, reason: impl fmt::Display) -> Self {
        Self {
            offset,
            bytes,
            element_kind: FileElementKind::Unknown,
            error: Some(reason.to_string()),
        }
    }
}

fn is_attachment(path: &str, first_bytes: &[u8]) -> bool {
    strip_header(first_bytes).is_some() || path.ends_with(&format!(".{ATTACHMENT_EXTENSION}"))
}

fn inspect_attachment(file: &Arc<dyn DiskFile>, visit: ElementVisitor<'_>) -> io::Result<()> {
    let size = file.size_bytes()?;
    let mut bytes = vec![0; usize::try_from(size).map_err(io::Error::other)?];
    file.read_at(0, &mut bytes)?;
    visit(match strip_header(&bytes) {
        Some(content) => FileElement::valid(
            0,
            size,
            FileElementKind::SnapshotAttachment(content, crc32c::crc32c(&bytes)),
        ),
        None => {
            FileElement::invalid(0, size, "the file has no valid header of a snapshot attachment")
        }
    });
    Ok(())
}
