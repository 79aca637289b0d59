//! The errors of a segment log, one type per operation.

use std::io;

/// Why a log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum LogOpenError {
    /// The disk failed. The content of the log did not change.
    #[error("{operation} failed: {error}; check the disk and start again")]
    Disk {
        /// The operation that failed.
        operation: &'static str,
        error: io::Error,
    },
    /// A later version wrote the files.
    #[error(
        "{path} has format version {found}, this program reads up to {known}; start the newer version"
    )]
    NewerFormat {
        path: String,
        found: u16,
        /// The newest version that this program reads.
        known: u16,
    },
}

/// Why a group was not appended. The log did not change.
#[derive(Debug, thiserror::Error)]
pub enum GroupAppendError {
    /// An earlier write or sync failed.
    #[error("the log accepts no more writes because a write or sync failed; restart the process")]
    EarlierWriteFailed,
    /// No file could be created for a new segment.
    #[error("no new segment file could be created: {0}; free some disk space and retry")]
    NoFile(io::Error),
    /// The group is larger than a segment.
    #[error("a group of {bytes} bytes exceeds a segment of {segment_bytes}; split it")]
    TooLarge {
        /// The size of the group.
        bytes: u64,
        /// The size of a segment.
        segment_bytes: u64,
    },
}

/// A write or sync failed, now or earlier. This is final, because the content of the disk is no
/// longer known.
#[derive(Debug, thiserror::Error)]
pub enum SegmentWriteError {
    /// This write or sync failed.
    #[error("{operation} failed: {error}; the log accepts no more writes, restart the process")]
    Disk {
        /// The operation that failed.
        operation: &'static str,
        error: io::Error,
    },
    /// An earlier write or sync failed.
    #[error("the log accepts no more writes because a write or sync failed; restart the process")]
    EarlierWriteFailed,
}

impl LogOpenError {
    pub(crate) fn with_context(operation: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Disk { operation, error }
    }
}
