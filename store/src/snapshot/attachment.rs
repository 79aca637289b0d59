//! The attachment of a snapshot: data that the store keeps for replication without interpreting it,
//! such as the stored outcomes of requests whose entries are in the logs of other stores.
//!
//! The attachment has a file of its own. It can be large, and otherwise it would be written again
//! at the head of each segment. The file consists of magic 4 | version 2 | zeros 2 | content. The
//! shard's state contains the file's id and checksum, so the attachment becomes valid together with
//! the snapshot.

use crate::{segment::SegmentDirectory, segment::SegmentId, state::SnapshotAttachment};
use bytes::Bytes;
use std::io;

/// The extension of attachment files.
pub(crate) const EXTENSION: &str = "attachment";

const HEADER: [u8; 8] = *b"ATCR\x01\0\0\0";

/// The content of an attachment file. `None` if the header is not valid.
pub(crate) fn strip_header(bytes: &[u8]) -> Option<&[u8]> {
    bytes.strip_prefix(&HEADER)
}

impl SnapshotAttachment {
    /// Writes `content` to a new file, which is durable on return.
    pub(crate) fn write(directory: &SegmentDirectory, content: &[u8]) -> io::Result<Self> {
        let id = directory.next_id();
        let file = directory.disk().create(&directory.path(id, EXTENSION), 0)?;
        let bytes = [&HEADER, content].concat();
        file.write_at(0, &bytes)?;
        file.sync()?;
        directory.sync()?;
        Ok(Self { file: id.0, crc: crc32c::crc32c(&bytes) })
    }

    /// Reads the content. `None` if the file is lost or corrupt.
    pub(crate) fn read(self, directory: &SegmentDirectory) -> io::Result<Option<Bytes>> {
        let path = directory.path(SegmentId(self.file), EXTENSION);
        let file = match directory.disk().open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let length = usize::try_from(file.size_bytes()?).map_err(io::Error::other)?;
        let mut bytes = vec![0; length];
        file.read_at(0, &mut bytes)?;
        let is_valid = crc32c::crc32c(&bytes) == self.crc && strip_header(&bytes).is_some();
        Ok(is_valid.then(|| Bytes::from(bytes).slice(HEADER.len()..)))
    }

    /// Deletes the file, after its shard was reset.
    pub(crate) fn delete(self, directory: &SegmentDirectory) -> io::Result<()> {
        let path = directory.path(SegmentId(self.file), EXTENSION);
        match directory.disk().delete(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}
