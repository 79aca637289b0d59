//! Reads records from their segments: for lookups that miss the row cache, for scans and for compaction.

use crate::{index_entry::RecordLocation, segment_table::TrackedSegment};
use std::{io, ops::Range};

/// Records are read together if the gap between them is at most this large.
const MAX_GAP_BYTES: u64 = 4 << 10;
/// Records are read together up to this size.
const MAX_READ_BYTES: u64 = 256 << 10;

/// A record in a segment.
#[derive(Clone, Copy)]
pub(crate) struct RecordAddress<'a> {
    pub(crate) tracked: &'a TrackedSegment,
    pub(crate) location: RecordLocation,
}

/// Where the bytes of a record came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadSource {
    PageCache,
    Device,
}

impl RecordAddress<'_> {
    /// Reads the stored bytes, and waits for the device if necessary.
    pub(crate) fn read(self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.location.length()];
        self.tracked.segment.file()?.read_at(self.location.offset(), &mut bytes)?;
        Ok(bytes)
    }

    /// Reads the stored bytes. The error is `WouldBlock` if they are not in the page cache.
    pub(crate) fn read_cached(self, buffer: &mut Vec<u8>) -> io::Result<()> {
        buffer.resize(self.location.length(), 0);
        self.tracked.segment.file()?.read_cached(self.location.offset(), buffer)
    }
}

/// Passes the index and the stored bytes of each record to `visit`: first those in the page cache, then the others.
/// Records that follow each other closely are read together.
///
/// An attempt to read from the page cache starts the read from the device. So all reads are in flight before the
/// first one is awaited, and the device works on many at once.
pub(crate) fn read_records(
    records: &[RecordAddress<'_>],
    mut visit: impl FnMut(usize, io::Result<&[u8]>, ReadSource),
) {
    let mut buffer = Vec::new();
    let mut pending = Vec::new();
    let mut start = 0;
    while start < records.len() {
        let run = start..start + count_adjacent(&records[start..]);
        start = run.end;
        if !read_run(records, run.clone(), ReadSource::PageCache, &mut buffer, &mut visit) {
            pending.push(run);
        }
    }
    for run in pending {
        if read_run(records, run.clone(), ReadSource::Device, &mut buffer, &mut visit) {
            continue;
        }
        // One bad sector must not fail the records around it.
        for index in run {
            match records[index].read() {
                Ok(bytes) => visit(index, Ok(&bytes), ReadSource::Device),
                Err(error) => visit(index, Err(error), ReadSource::Device),
            }
        }
    }
}

/// The number of records at the start of the list that one read covers. At least one.
fn count_adjacent(records: &[RecordAddress<'_>]) -> usize {
    let start = records[0].location.offset();
    let is_apart = |pair: &[RecordAddress<'_>]| {
        let previous = pair[0].location;
        let next = pair[1].location;
        !std::ptr::eq(pair[0].tracked, pair[1].tracked)
            || !(previous.offset()..=previous.end() + MAX_GAP_BYTES).contains(&next.offset())
            || next.end() - start > MAX_READ_BYTES
    };
    records.windows(2).position(is_apart).map_or(records.len(), |last| last + 1)
}

/// Reads adjacent records at once, and visits them. Returns whether the read succeeded.
fn read_run(
    records: &[RecordAddress<'_>],
    run: Range<usize>,
    source: ReadSource,
    buffer: &mut Vec<u8>,
    visit: &mut impl FnMut(usize, io::Result<&[u8]>, ReadSource),
) -> bool {
    let first = records[run.start];
    let last = records[run.end - 1];
    let start = first.location.offset();
    let length = (last.location.end() - start) as usize;
    buffer.resize(buffer.len().max(length), 0);
    let read = first.tracked.segment.file().and_then(|file| match source {
        ReadSource::PageCache => file.read_cached(start, &mut buffer[..length]),
        ReadSource::Device => file.read_at(start, &mut buffer[..length]),
    });
    if read.is_ok() {
        for index in run {
            let location = records[index].location;
            let offset = (location.offset() - start) as usize;
            visit(index, Ok(&buffer[offset..offset + location.length()]), source);
        }
    }
    read.is_ok()
}
