//! Hint files on disk. They are written under a temporary name and renamed; their sections are read
//! one by one.

use super::{
    HintEntry, HintRow, HintShardSection, HintTruncation, SegmentSummary,
    codec::{self, ENTRY_BYTES, EncodedHint, HEADER_BYTES, ROW_BYTES},
};
use crate::{
    disk::{Disk, DiskFile},
    index_entry::{SegmentSlot, ViewAndEventTime},
    segment::{SegmentDirectory, SegmentId},
    views::{ViewNumber, ViewTable},
};
use parking_lot::RwLock;
use proto::{
    codec::{ByteReader, DecodeError},
    id::{ShardId, ViewId},
};
use std::{io, sync::Arc};

/// The listing of a hint file, and the open file for reading the sections.
pub(crate) struct HintFile {
    pub(crate) summary: SegmentSummary,
    /// Sorted by shard.
    pub(crate) sections: Vec<HintShardSection>,
    pub(crate) truncations: Vec<HintTruncation>,
    views: Vec<ViewId>,
    file: Arc<dyn DiskFile>,
    bytes: u64,
}

/// The path of a segment's hint file.
pub(crate) fn hint_path(directory: &SegmentDirectory, segment: SegmentId) -> String {
    directory.path(segment, "hint")
}

impl EncodedHint {
    /// Writes the file. Its name is durable after the directory is synced.
    pub(crate) fn write(&self, directory: &SegmentDirectory, segment: SegmentId) -> io::Result<()> {
        let temporary_path = directory.path(segment, "hint-new");
        let disk = directory.disk();
        if let Err(error) = disk.delete(&temporary_path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
        let file = disk.create(&temporary_path, 0)?;
        file.write_at(0, &self.bytes)?;
        file.sync()?;
        disk.rename(&temporary_path, &hint_path(directory, segment))
    }
}

impl HintFile {
    /// Opens the hint file at `path`. `None` if it is corrupt: the caller then rebuilds it from the
    /// segment.
    pub(crate) fn open(disk: &dyn Disk, path: &str) -> io::Result<Option<Self>> {
        match Self::from_file(disk.open(path)?) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
            read => read.map(Some),
        }
    }

    /// Reads the listing of an open file. The error is `InvalidData` if it is corrupt.
    pub(crate) fn from_file(file: Arc<dyn DiskFile>) -> io::Result<Self> {
        let invalid = |fault| {
            let format = "hint file";
            invalid_data(DecodeError { format, fault })
        };
        let size = file.size_bytes()?;
        let mut bytes = vec![0; HEADER_BYTES];
        if size < HEADER_BYTES as u64 {
            return Err(invalid("it ends within its header"));
        }
        file.read_at(0, &mut bytes)?;
        let head = codec::decode_head(&bytes).map_err(invalid_data)?;
        let end = HEADER_BYTES + head.listing_bytes();
        if head.total_bytes as u64 != size || end as u64 > size {
            return Err(invalid("its length differs from the one in its header"));
        }
        bytes.resize(end, 0);
        file.read_at(HEADER_BYTES as u64, &mut bytes[HEADER_BYTES..])?;
        if codec::head_crc(&bytes) != head.crc {
            return Err(invalid("the checksum of its listing differs"));
        }
        let listing = codec::decode_listing(&head, &bytes[HEADER_BYTES..]).map_err(invalid_data)?;
        Ok(Self {
            summary: head.summary,
            sections: listing.sections,
            truncations: listing.truncations,
            views: listing.views,
            file,
            bytes: size,
        })
    }

    /// The section of `shard`, if the segment contains data of it.
    pub(crate) fn section(&self, shard: ShardId) -> Option<&HintShardSection> {
        let found = self.sections.binary_search_by_key(&shard, |section| section.shard);
        found.ok().map(|index| &self.sections[index])
    }

    /// The committed entries of a shard, sorted by position.
    pub(crate) fn entries(&self, section: &HintShardSection) -> io::Result<Vec<HintEntry>> {
        let bytes = self.read(
            section.offset,
            section.entry_count as usize * ENTRY_BYTES,
            section.entries_crc,
        )?;
        let mut reader = ByteReader::new(&bytes, "hint entries");
        let entries =
            (0..section.entry_count).map(|_| codec::decode_entry(section.shard, &mut reader));
        entries.collect::<Result<_, _>>().map_err(invalid_data)
    }

    /// The rows of a shard, sorted by hash. Their locations refer to `slot`, and their view numbers
    /// to `views`.
    pub(crate) fn rows(
        &self,
        section: &HintShardSection,
        slot: SegmentSlot,
        views: &RwLock<ViewTable>,
    ) -> io::Result<Vec<HintRow>> {
        let offset = rows_offset(section);
        let bytes = self.read(offset, section.row_count as usize * ROW_BYTES, section.rows_crc)?;
        // Every lookup needs this lock, so it is taken only after the disk was read.
        let views = &mut *views.write();
        let mut reader = ByteReader::new(&bytes, "hint rows");
        let rows = (0..section.row_count).map(|_| {
            let row = codec::decode_row(section.shard, &mut reader)?;
            let view = self.convert_view_number(row.view_and_event_time.view(), views)?;
            let view_and_event_time =
                ViewAndEventTime::new(row.view_and_event_time.event_time(), view);
            Ok(HintRow { location: row.location.with_slot(slot), view_and_event_time, ..row })
        });
        rows.collect::<Result<_, _>>().map_err(invalid_data)
    }

    /// Whether all sections match their checksums.
    pub(crate) fn is_valid(&self) -> io::Result<bool> {
        for section in &self.sections {
            let rows_offset = rows_offset(section);
            let entries = self.read(
                section.offset,
                section.entry_count as usize * ENTRY_BYTES,
                section.entries_crc,
            );
            let rows = entries.and_then(|_| {
                self.read(rows_offset, section.row_count as usize * ROW_BYTES, section.rows_crc)
            });
            match rows {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    fn convert_view_number(
        &self,
        view_number: ViewNumber,
        views: &mut ViewTable,
    ) -> Result<ViewNumber, DecodeError> {
        if view_number == ViewNumber::SHARED {
            return Ok(view_number);
        }
        let view = self.views.get(usize::from(view_number.0));
        let view = view.ok_or(DecodeError {
            format: "hint rows",
            fault: "a row refers to a view that is not listed",
        })?;
        Ok(views.assign_number(*view))
    }

    fn read(&self, offset: u64, length: usize, crc: u32) -> io::Result<Vec<u8>> {
        // Check before allocating: a corrupt listing may contain any length.
        let end = offset.checked_add(length as u64);
        if end.is_none_or(|end| end > self.bytes) {
            return Err(invalid_data(DecodeError {
                format: "hint file",
                fault: "one of its sections ends after the end of the file",
            }));
        }
        let mut bytes = vec![0; length];
        self.file.read_at(offset, &mut bytes)?;
        if crc32c::crc32c(&bytes) == crc {
            return Ok(bytes);
        }
        Err(invalid_data(DecodeError { format: "hint file", fault: "a checksum differs" }))
    }
}

/// The offset of a section's rows, which follow its entries.
pub(crate) fn rows_offset(section: &HintShardSection) -> u64 {
    let entries = section.entry_count as u64 * ENTRY_BYTES as u64;
    section.offset.saturating_add(entries)
}

fn invalid_data(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
