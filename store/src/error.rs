//! The errors of the store, one type per operation. Each message says what to do next.

use crate::segment;
use proto::{
    codec::DecodeError,
    id::{Position, ShardId, StoreId},
    reason::{ErrorReason, RequestError},
};
use std::io;

/// Why a store did not open.
#[derive(Debug, thiserror::Error)]
pub enum StoreOpenError {
    #[error(transparent)]
    Log(#[from] segment::LogOpenError),
    #[error("{operation} failed: {error}; check the disk and start again")]
    Disk {
        /// The operation that failed.
        operation: &'static str,
        error: io::Error,
    },
    /// A later version wrote the directory.
    #[error(
        "the store in {directory} has format {found}, this program reads up to {known}; start the newer version"
    )]
    NewerFormat {
        directory: String,
        found: u32,
        /// The newest format that this program reads.
        known: u32,
    },
    /// A development version wrote the directory.
    #[error(
        "the store in {directory} has a format from before the first release; export its rows with the version that wrote it, and load them into a new cluster"
    )]
    UnreleasedFormat { directory: String },
    /// The format file is not valid.
    #[error(
        "{path} does not contain a store format; restore the file from a copy or start with an empty directory"
    )]
    UnknownFormat { path: String },
    /// The directory contains segments of two stores.
    #[error(
        "{directory} contains files of store {one} and of store {other}; move the files of one of them to another directory"
    )]
    TwoStores {
        directory: String,
        /// The first store id.
        one: StoreId,
        /// The second store id.
        other: StoreId,
    },
    /// The first entries of the log could not be appended.
    #[error(transparent)]
    Append(#[from] segment::GroupAppendError),
    /// The first entries of the log could not be written.
    #[error(transparent)]
    Write(#[from] segment::SegmentWriteError),
    /// A setting has an invalid value.
    #[error("{0}")]
    InvalidSetting(&'static str),
}

/// Why entries were not appended.
#[derive(Debug, thiserror::Error)]
pub enum EntryAppendError {
    /// The log refused a group. The first `appended` entries were appended.
    #[error("{error}, after {appended} entries")]
    Log {
        error: segment::GroupAppendError,
        /// The number of entries that were appended before the error.
        appended: usize,
    },
    /// The bytes are not a valid entry. Nothing was appended.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// An entry does not follow the shard's last one. Nothing was appended.
    #[error(
        "shard {shard} ends at position {last}, so an entry at {position} cannot be appended; truncate the shard's log or catch up first"
    )]
    OutOfOrder { shard: ShardId, last: Position, position: Position },
}

/// Why entries were not committed.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// The entries are not appended, or not written yet.
    #[error(
        "shard {shard} is written up to position {written}, so {position} cannot be committed; write first"
    )]
    NotWritten {
        shard: ShardId,
        written: Position,
        /// The position that was to be committed.
        position: Position,
    },
}

/// Why a shard's log was not truncated.
#[derive(Debug, thiserror::Error)]
pub enum TruncateError {
    /// Committed entries are never removed. The replicas have diverged, so the process must stop.
    #[error(
        "shard {shard} is committed up to {commit}, truncating after {after} would remove committed entries; stop this process"
    )]
    BelowCommit {
        shard: ShardId,
        commit: Position,
        /// The position after which the log was to be truncated.
        after: Position,
    },
    #[error(transparent)]
    Log(#[from] segment::GroupAppendError),
}

/// The store refuses new data because memory or disk space runs out. Reads, replication of
/// acknowledged writes and compaction continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StoreFullError {
    /// New keys would use too much of the index memory.
    #[error(
        "the index takes {used} of {limit} bytes; remove and purge views, add nodes, or raise node.memory or store.index_memory"
    )]
    IndexMemory { used: u64, limit: u64 },
    /// The disk is nearly full.
    #[error("the store's disk has {free} of {total} bytes left; add space or nodes")]
    Disk { free: u64, total: u64 },
}

impl From<StoreFullError> for RequestError {
    fn from(full: StoreFullError) -> Self {
        Self::new(ErrorReason::NearlyFull, full.to_string())
    }
}

impl StoreOpenError {
    pub(crate) fn with_context(operation: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Disk { operation, error }
    }
}
