//! Snapshots of a shard. A snapshot is a stream of chunks. Each chunk has a checksum, and the last
//! one contains a checksum of all others.
//!
//! A snapshot shows the shard at one position, while writes continue. Rows are complete records, so
//! the receiver does not merge them.

mod attachment;
mod chunk;
mod install;
mod scan;

pub(crate) use attachment::{EXTENSION as ATTACHMENT_EXTENSION, strip_header};
pub use chunk::{SnapshotChunk, SnapshotRows, SnapshotTrailer};
pub use install::{InstalledSnapshot, SnapshotInstallError, SnapshotInstaller};
pub use scan::SnapshotReader;
