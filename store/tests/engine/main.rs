//! Tests of a store through its public interface, mostly on a disk in memory that can fail.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod common;

mod compaction_crashes;
mod concurrent;
mod corruption;
mod crashes;
mod disk_errors;
mod golden;
mod identity;
mod incarnations;
mod inspect;
mod loading;
mod maintenance;
mod segment_log;
mod snapshots;
mod write_and_read;
