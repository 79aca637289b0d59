//! Reads a single segment file, to inspect it rather than to continue its log. Nothing is written.
//! The caller passes the end of the segment's groups, because only the header of the next segment
//! contains it.

use super::{
    LogOpenError, ScannedGroup, Segment, SegmentHeader, SegmentKind, WriteGroup,
    scan::{self, SegmentEnd},
};
use crate::disk::DiskFile;
use std::{collections::BTreeMap, io, sync::Arc};

/// A segment file that is read on its own.
#[derive(Debug)]
pub struct SegmentFileReader {
    /// The header; `None` if it is corrupt.
    pub header: Option<SegmentHeader>,
    segment: Arc<Segment>,
}

/// A part of a segment file.
#[derive(Debug)]
pub enum SegmentFragment {
    /// A valid group.
    Group(WriteGroup),
    /// A group with a valid header and an invalid payload.
    Corrupt(WriteGroup),
    /// A byte range (start, end) in which groups were lost.
    Lost(u64, u64),
}

impl SegmentFileReader {
    /// Opens a file. `None` if it contains neither a valid header nor a valid group. Without a
    /// header, the segment's id is taken from its groups.
    pub fn open(path: &str, file: Arc<dyn DiskFile>) -> Result<Option<Self>, LogOpenError> {
        if let Some(segment) = Segment::from_file(path.to_owned(), Arc::clone(&file))? {
            let header = Some(segment.header);
            let segment = Arc::new(segment);
            return Ok(Some(Self { header, segment }));
        }
        let first = scan::first_header(file.as_ref());
        let first = first.map_err(LogOpenError::with_context("reading a segment"))?;
        let Some((first, size_bytes)) = first else {
            return Ok(None);
        };
        let header = SegmentHeader {
            kind: SegmentKind::Log,
            first_group: first.number,
            ..SegmentHeader::for_base_segment(first.segment, 0, 0)
        };
        let segment = Segment::with_file(header, path.to_owned(), size_bytes, file);
        Ok(Some(Self { header: None, segment: Arc::new(segment) }))
    }

    /// The fragments of the file, in order. `end` is the end of its groups, if known: everything
    /// before it is a group or lost. Otherwise only data that looks like a group counts as lost.
    pub fn read_fragments(&self, end: Option<u64>) -> io::Result<Vec<SegmentFragment>> {
        let size = self.segment.size_bytes();
        let (end, end_beyond_file) = match self.segment.header.kind {
            SegmentKind::Sealed => (SegmentEnd::At(size), None),
            SegmentKind::Log => (
                end.map_or(SegmentEnd::Unknown, |end| SegmentEnd::At(end.min(size))),
                end.filter(|end| *end > size),
            ),
        };
        let mut fragments = BTreeMap::new();
        let mut add_fragment = |scanned: ScannedGroup<'_>| {
            let (at, fragment) = match scanned {
                ScannedGroup::Group(_, group) => (group.offset, SegmentFragment::Group(group)),
                ScannedGroup::Damaged(_, group) => (group.offset, SegmentFragment::Corrupt(group)),
            };
            fragments.insert(at, fragment);
        };
        let scanned_segment = scan::scan(&self.segment, end, &|_| true, &mut add_fragment)?;
        // An invalid group's range is listed here too. The group is kept, since it tells more.
        for (from, to) in scanned_segment.corrupt {
            fragments.entry(from).or_insert(SegmentFragment::Lost(from, to));
        }
        if let Some(end) = end_beyond_file {
            fragments.entry(size).or_insert(SegmentFragment::Lost(size, end));
        }
        Ok(fragments.into_values().collect())
    }
}

impl SegmentFragment {
    /// The position at which the next fragment can begin.
    pub fn end(&self) -> u64 {
        match self {
            Self::Group(group) | Self::Corrupt(group) => group.end(),
            Self::Lost(_, to) => *to,
        }
    }
}
