//! A log in segment files: one writer appends groups of opaque payloads and syncs them; opening the
//! log reads them again.
//!
//! The module knows nothing of rows and shards. The store's own log and Raft's log are built on it.
//!
//! # Use
//! ```
//! use std::sync::Arc;
//! use store::{disk::{Disk, FaultDisk}, segment::{ScannedGroup, SegmentLogConfig, SegmentLogWriter}};
//!
//! let disk: Arc<dyn Disk> = Arc::new(FaultDisk::new(1));
//! let settings = SegmentLogConfig { segment_bytes: 1 << 20, payload_crc: true, ..SegmentLogConfig::new("raft") };
//! // Opening the log reads its groups, oldest first. The first closure validates payloads that have
//! // no checksum in the header; with `payload_crc` it has nothing to add.
//! let mut payloads = Vec::new();
//! let opened = SegmentLogWriter::open(Arc::clone(&disk), settings, &|_| true, &mut |scanned| {
//!     if let ScannedGroup::Group(_segment, group) = scanned {
//!         payloads.push(group.payload().to_vec());
//!     }
//! })?;
//! let mut log = opened.writer;
//! log.append(b"", &[b"a payload"], 1)?; // in memory now
//! log.write_and_sync()?;                // durable now; or, on another thread:
//! log.append(b"", &[b"another"], 1)?;
//! let mut batch = log.take_batch();
//! batch.write()?;
//! let synced = batch.sync()?;
//! log.note_synced(synced);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Invariants
//! - A group that was synced is recovered completely and in order. A group that was not synced is
//!   recovered completely or not at all, and in the latter case no group after it is.
//! - A failed write or sync is final: the log is poisoned, and every later call returns an error. A
//!   failure to create a new file (no space) is not final: nothing was written, so the append can
//!   be retried.
//! - Opening never appends to an existing file: the bytes after a torn tail could otherwise look
//!   like new groups. The header of the next segment records where the previous one ends.
//! - Each group records the last group that was known to be synced when it was created. So an
//!   invalid group that a later one records as synced is corrupt. An invalid group that no later
//!   one records as synced is a torn tail and is discarded.
//! - Files read as zeros before use, or are recycled. Group headers contain the segment's id,
//!   which also seeds their checksum, so the old groups of a recycled file never look like new
//!   ones.
//!
//! # Files
//! `<id>.log` are segments, `<n>.spare` are prepared files. Ids have 16 hex digits and are never
//! reused.

mod directory;
mod error;
mod file;
mod group;
mod manifest;
mod open;
mod scan;
mod sealed;
mod segment_reader;
mod writer;

pub use directory::SegmentDirectory;
pub use error::{GroupAppendError, LogOpenError, SegmentWriteError};
pub use file::{FILE_HEADER_BYTES, FORMAT_VERSION, Segment, SegmentHeader, SegmentId, SegmentKind};
pub use group::{GROUP_HEADER_BYTES, WriteGroup, WriteGroupHeader};
pub(crate) use open::parse_file_name;
pub use open::{CorruptRange, OpenedLog, SegmentExtent};
pub use scan::{ScannedGroup, read_group, scan_all};
pub use sealed::SealedSegmentWriter;
pub use segment_reader::{SegmentFileReader, SegmentFragment};
pub use writer::{SegmentLogWriter, SegmentWriteBatch, SyncReceipt, WriteGroupLocation};

/// The settings of a segment log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentLogConfig {
    pub directory: String,
    pub segment_bytes: u64,
    /// The size of a segment for which there is not enough disk space otherwise. With 0, every
    /// segment has its full size.
    pub small_segment_bytes: u64,
    /// The size of segments until one of them is half full. So long, there are no spare files, and so no reserve for a
    /// full disk. With 0, the log begins with its full size.
    pub first_segment_bytes: u64,
    /// The number of spare files to prepare for new segments.
    pub spare_count: usize,
    /// Whether group headers contain a checksum of the payload. Set it if the payloads have none of
    /// their own.
    pub payload_crc: bool,
    pub disposal: SegmentDisposal,
}

/// What happens to the file of a segment that is no longer needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SegmentDisposal {
    /// The file can become another segment without being erased: its old content is not sensitive.
    Reused,
    /// The file is deleted, and its content with it.
    Deleted,
}

impl SegmentLogConfig {
    /// Segments of 64 MiB, two spare files, and payloads that contain their own checksums.
    pub fn new(directory: impl Into<String>) -> Self {
        Self {
            directory: directory.into(),
            segment_bytes: 64 << 20,
            small_segment_bytes: 0,
            first_segment_bytes: 0,
            spare_count: 2,
            payload_crc: false,
            disposal: SegmentDisposal::Reused,
        }
    }
}
