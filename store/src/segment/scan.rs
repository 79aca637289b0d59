//! Reads the groups of a segment, and distinguishes a torn tail from corruption.

use super::{
    FILE_HEADER_BYTES, GROUP_HEADER_BYTES, Segment, WriteGroup,
    group::{MAGIC, WriteGroupHeader},
};
use crate::disk::DiskFile;
use bytes::Bytes;
use std::{io, sync::Arc};

/// A group that a scan found. Scans report groups in the order of the file.
#[derive(Debug)]
pub enum ScannedGroup<'a> {
    /// A valid group.
    Group(&'a Arc<Segment>, WriteGroup),
    /// A group in the middle of the log whose header is valid and whose payload is not.
    Damaged(&'a Arc<Segment>, WriteGroup),
}

/// The result of scanning one segment.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SegmentScan {
    /// The offset at which its last group ends.
    pub(super) end: u64,
    /// The last valid group.
    pub(super) last_group: Option<u64>,
    /// The byte ranges in which groups were lost.
    pub(super) corrupt: Vec<(u64, u64)>,
    /// There are bytes after the end, from a group that a power loss tore.
    pub(super) has_torn_tail: bool,
}

/// Reads the group at `offset`. `None` if no group begins there.
pub fn read_group(segment: &Segment, offset: u64) -> io::Result<Option<WriteGroup>> {
    let file = segment.file()?;
    if offset + GROUP_HEADER_BYTES as u64 > segment.size_bytes() {
        return Ok(None);
    }
    let mut bytes = vec![0; GROUP_HEADER_BYTES];
    file.read_at(offset, &mut bytes)?;
    let Some(header) = WriteGroupHeader::decode_unchecked(&bytes) else {
        return Ok(None);
    };
    let length = header.group_bytes();
    if header.segment != segment.id || offset + length as u64 > segment.size_bytes() {
        return Ok(None);
    }
    bytes.resize(length, 0);
    file.read_at(offset + GROUP_HEADER_BYTES as u64, &mut bytes[GROUP_HEADER_BYTES..])?;
    let header = WriteGroupHeader::decode(&bytes, segment.id);
    Ok(header.map(|header| WriteGroup { header, offset, bytes: Bytes::from(bytes) }))
}

/// Reads all groups of a file that was completely written and synced, so that none of them can be
/// torn.
pub fn scan_all(
    segment: &Arc<Segment>,
    is_valid: &dyn Fn(&WriteGroup) -> bool,
    visit: &mut dyn FnMut(ScannedGroup<'_>),
) -> io::Result<Vec<(u64, u64)>> {
    let end = segment.size_bytes();
    Ok(scan(segment, SegmentEnd::At(end), is_valid, visit)?.corrupt)
}

/// What is known about the end of a segment's groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SegmentEnd {
    /// The groups end at this position, as the header of the next segment says. Invalid data before
    /// it is corrupt.
    At(u64),
    /// This is the last segment: invalid data may be a torn tail.
    Last,
    /// Another segment follows, but its header is lost: invalid data that looks like a group counts
    /// as corrupt.
    Unknown,
}

/// Reads the groups of `segment`, oldest first.
pub(super) fn scan(
    segment: &Arc<Segment>,
    end: SegmentEnd,
    is_valid: &dyn Fn(&WriteGroup) -> bool,
    visit: &mut dyn FnMut(ScannedGroup<'_>),
) -> io::Result<SegmentScan> {
    let mut segment_scan = SegmentScan { end: FILE_HEADER_BYTES, ..SegmentScan::default() };
    let mut next_group = segment.header.first_group;
    let limit = if let SegmentEnd::At(limit) = end { limit } else { segment.size_bytes() };
    while segment_scan.end < limit {
        let group = read_group(segment, segment_scan.end)?
            .filter(|group| group.header.number >= next_group);
        match group {
            Some(group) if group.has_valid_payload() && is_valid(&group) => {
                next_group = group.header.number + 1;
                segment_scan.last_group = Some(group.header.number);
                segment_scan.end = group.end();
                visit(ScannedGroup::Group(segment, group));
            }
            invalid => {
                let later = later_headers(segment, segment_scan.end, limit)?;
                let has_traces = invalid.is_some()
                    || !later.is_empty()
                    || begins_group(segment, segment_scan.end)?;
                let is_corrupt = match end {
                    SegmentEnd::At(_) => true,
                    SegmentEnd::Last => {
                        later.iter().any(|later| later.synced_through >= next_group)
                    }
                    SegmentEnd::Unknown => has_traces,
                };
                if !is_corrupt {
                    segment_scan.has_torn_tail = has_traces;
                    break;
                }
                skip_corruption(segment, invalid, later.first(), limit, &mut segment_scan, visit);
                next_group = next_group.max(segment_scan.last_group.map_or(0, |last| last + 1));
            }
        }
    }
    Ok(segment_scan)
}

/// Continues after a corrupt group: directly after it if its header is valid, otherwise at the next
/// valid header.
fn skip_corruption(
    segment: &Arc<Segment>,
    invalid: Option<WriteGroup>,
    later: Option<&LaterHeader>,
    limit: u64,
    found: &mut SegmentScan,
    visit: &mut dyn FnMut(ScannedGroup<'_>),
) {
    let resume_at = match (invalid, later) {
        (Some(group), _) => {
            let end = group.end();
            found.last_group = Some(group.header.number);
            visit(ScannedGroup::Damaged(segment, group));
            end
        }
        (None, Some(later)) => later.offset,
        (None, None) => limit,
    };
    found.corrupt.push((found.end, resume_at));
    found.end = resume_at;
}

/// The limit for reading a file that may not be a segment. Segments are smaller.
const MAX_SEGMENT_BYTES: u64 = 256 << 20;

/// The first valid group header of a file whose own header is lost, and the file's size.
pub(super) fn first_header(file: &dyn DiskFile) -> io::Result<Option<(WriteGroupHeader, u64)>> {
    let size = file.size_bytes()?;
    let searched = usize::try_from(size.min(MAX_SEGMENT_BYTES)).map_err(io::Error::other)?;
    let mut bytes = vec![0; searched];
    file.read_at(0, &mut bytes)?;
    let header = (0..bytes.len()).step_by(16).find_map(|at| {
        let claimed = WriteGroupHeader::decode_unchecked(&bytes[at..])?;
        WriteGroupHeader::decode(&bytes[at..], claimed.segment)
    });
    Ok(header.map(|header| (header, size)))
}

pub(super) struct LaterHeader {
    pub(super) offset: u64,
    pub(super) number: u64,
    pub(super) synced_through: u64,
}

/// All valid group headers of the segment after `from`, at any offset.
pub(super) fn later_headers(
    segment: &Segment,
    from: u64,
    limit: u64,
) -> io::Result<Vec<LaterHeader>> {
    let start = from + 16;
    if start >= limit {
        return Ok(Vec::new());
    }
    let mut bytes = vec![0; usize::try_from(limit - start).expect("a segment fits into memory")];
    segment.file()?.read_at(start, &mut bytes)?;
    let mut later = Vec::new();
    for at in (0..bytes.len()).step_by(16) {
        if !bytes[at..].starts_with(&MAGIC) {
            continue;
        }
        if let Some(header) = WriteGroupHeader::decode(&bytes[at..], segment.id) {
            let number = header.number;
            let synced_through = header.synced_through;
            later.push(LaterHeader { offset: start + at as u64, number, synced_through });
        }
    }
    Ok(later)
}

/// Whether the bytes at `offset` were written as a group of this segment. Otherwise they are zeros,
/// or the old content of a recycled file.
fn begins_group(segment: &Segment, offset: u64) -> io::Result<bool> {
    if offset + GROUP_HEADER_BYTES as u64 > segment.size_bytes() {
        return Ok(false);
    }
    let mut bytes = [0; GROUP_HEADER_BYTES];
    segment.file()?.read_at(offset, &mut bytes)?;
    Ok(WriteGroupHeader::decode_unchecked(&bytes)
        .is_some_and(|header| header.segment == segment.id))
}
