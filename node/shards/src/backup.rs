//! Backups of a cluster in a folder or an object store: their files. `cli::backup` creates, verifies and restores them.
//!
//! ```text
//! manifest.json             written last: without it the backup is incomplete
//! registry-0000000042       the definitions at that revision, read after all rows
//! rows/00012-00000-0000     the first object with rows of shard 12 and residency 0
//! _progress/00012-00000.json   exists only until the backup is complete: a finished part, so that a second run can continue
//! ```
//!
//! A gateway returns the rows as its nodes store them, with versions and deletions. Nothing changes
//! once the manifest is written.

pub mod manifest;
pub mod objects;
pub mod restore;
