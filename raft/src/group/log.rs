//! A group's log and vote: in memory for readers, durable on the store's segments. `file` writes,
//! replays and truncates the files, and `storage` implements openraft's log interface.
//!
//! A record of a log file is a version byte and JSON. Metadata changes rarely, so size does not
//! matter, and people can read the records.

mod end_marker;
mod file;
mod storage;

pub use file::{DurableSnapshotIndex, LogFileError, MissingSegments};
pub(super) use storage::LogStopHandle;
pub use storage::{LogReader, RaftLog};

use super::types::{LogId, RaftEntry, Vote};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;

/// A change of the log. The records are in the order of the changes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogRecord {
    /// The member voted.
    Vote(Vote),
    /// An entry was appended after the last one.
    Entry(RaftEntry),
    /// Entries from this index on were discarded, because another leader's entries replace them.
    Truncate(u64),
    /// A snapshot covers the entries up to this one.
    Purge(LogId),
    /// Entries up to this one are committed.
    Committed(LogId),
    /// The complete state without entries. It is written before older segments are deleted.
    State(LogState),
}

/// The state of the log without its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LogState {
    /// The latest vote.
    pub vote: Option<Vote>,
    /// The last entry known to be committed.
    pub committed: Option<LogId>,
    /// The last entry that was purged because a snapshot covers it.
    pub purged: Option<LogId>,
}

/// Why bytes are not a valid record.
#[derive(Debug, thiserror::Error)]
pub enum LogRecordError {
    /// A later release wrote the record.
    #[error(
        "a record has version {0}, and this release supports {VERSION}; start the newer version"
    )]
    Newer(u8),
    /// The record cannot be decoded.
    #[error("a record cannot be decoded: {0}")]
    Malformed(String),
}

impl LogRecord {
    /// Encodes the record.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        serde_json::to_writer(&mut bytes, self)
            .expect("records are plain data, which JSON can hold");
        bytes
    }

    /// Decodes a record.
    pub fn decode(bytes: &[u8]) -> Result<Self, LogRecordError> {
        match bytes.split_first() {
            Some((&VERSION, json)) => serde_json::from_slice(json)
                .map_err(|error| LogRecordError::Malformed(error.to_string())),
            Some((version, _)) => Err(LogRecordError::Newer(*version)),
            None => Err(LogRecordError::Malformed("it is empty".into())),
        }
    }
}
