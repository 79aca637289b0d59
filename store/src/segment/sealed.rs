//! Writes a file of groups that is published either completely or not at all.

use super::{FILE_HEADER_BYTES, Segment, SegmentDirectory, SegmentHeader, SegmentId, group};
use crate::disk::{DiskFile, SYNC_STEP_BYTES};
use std::{fmt, io, sync::Arc};

/// The extension of unpublished files. When the store is opened, it deletes them.
pub(crate) const UNPUBLISHED_EXTENSION: &str = "new";

/// Writes a file under a temporary name until it is published.
pub struct SealedSegmentWriter {
    directory: Arc<SegmentDirectory>,
    header: SegmentHeader,
    file: Arc<dyn DiskFile>,
    end: u64,
    next_group: u64,
}

impl fmt::Debug for SealedSegmentWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealedWriter({})", self.header.id)
    }
}

impl SealedSegmentWriter {
    /// Creates a file. `created_after_group` is the last group of the log at this moment.
    pub fn create(directory: Arc<SegmentDirectory>, created_after_group: u64) -> io::Result<Self> {
        let id = directory.next_id();
        let header = SegmentHeader::for_base_segment(id, created_after_group, directory.owner());
        let file = directory.disk.create(&directory.path(id, UNPUBLISHED_EXTENSION), 0)?;
        file.write_at(0, &header.encode())?;
        Ok(Self { directory, header, file, end: FILE_HEADER_BYTES, next_group: 1 })
    }

    pub fn id(&self) -> SegmentId {
        self.header.id
    }

    /// The number of bytes written so far.
    pub fn size_bytes(&self) -> u64 {
        self.end
    }

    /// Writes a group. Returns the position of its payload in the file.
    pub fn append(&mut self, prefix: &[u8], payload: &[&[u8]], entries: u32) -> io::Result<u64> {
        let with_crc = self.directory.settings.payload_crc;
        let bytes =
            group::encode(self.header.id, self.next_group, 0, prefix, payload, entries, with_crc);
        self.file.write_at(self.end, &bytes)?;
        let payload_offset =
            self.end + (group::GROUP_HEADER_BYTES + proto::codec::align16(prefix.len())) as u64;
        let step = self.end / SYNC_STEP_BYTES as u64;
        self.end += bytes.len() as u64;
        self.next_group += 1;
        if self.end / SYNC_STEP_BYTES as u64 > step {
            self.file.sync()?;
        }
        Ok(payload_offset)
    }

    /// Makes the content durable and gives the file its final name. The name is durable after
    /// [`SegmentDirectory::sync`].
    pub fn publish(self, extension: &str) -> io::Result<Arc<Segment>> {
        self.file.sync()?;
        let id = self.header.id;
        let path = self.directory.path(id, extension);
        self.directory.disk.rename(&self.directory.path(id, UNPUBLISHED_EXTENSION), &path)?;
        Ok(Arc::new(Segment::with_file(self.header, path, self.end, self.file)))
    }

    /// Deletes the unpublished file.
    pub fn abandon(self) -> io::Result<()> {
        self.directory.disk.delete(&self.directory.path(self.header.id, UNPUBLISHED_EXTENSION))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        disk::{Disk as _, FaultDisk},
        segment::SegmentLogConfig,
    };

    #[test]
    fn file_is_synced_once_for_each_step_that_it_grows() {
        let disk = FaultDisk::new(1);
        disk.create_dir("log").unwrap();
        let settings = SegmentLogConfig::new("log");
        let directory = SegmentDirectory::new(Arc::new(disk.clone()), settings, 1, Vec::new());
        let mut writer = SealedSegmentWriter::create(Arc::new(directory), 0).unwrap();
        let changes_before = disk.change_count();
        for _ in 0..13 {
            writer.append(&[], &[&vec![7; SYNC_STEP_BYTES / 4]], 1).unwrap();
        }
        let writes = 13;
        let syncs = 3;
        assert_eq!(disk.change_count() - changes_before, writes + syncs);
    }
}
