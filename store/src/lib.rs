//! The storage engine of one node: rows in memory and on SSD. The log is the database.
//!
//! A key-value library would write each row to a second log. RocksDB, fjall and redb were also
//! slower than a prototype of this design, and sled 0.34 does not fsync.
//!
//! The crate is synchronous over a [`disk::Disk`]: it starts no thread, reads no clock and draws no
//! random number. Append, write, sync, commit, truncate, hint, compact and sweep are steps that
//! `shards` or `sim` calls, so a test can stop the store after any of them. The store knows
//! shards, entries and records, and the *row set* to which each record belongs, such as one
//! generation of a view. It knows nothing of projects, definitions, primaries or time to live.
//!
//! Three parties use a store at the same time:
//! - Readers, on any thread, have an `Arc<`[`Store`]`>` and call [`Store::read_batch`],
//!   [`Store::read_log`] and [`Store::snapshot`].
//! - The only [`StoreWriter`] appends, syncs, commits and truncates. With
//!   [`StoreWriter::take_batch`] a second thread writes and syncs while the first continues to
//!   append.
//! - Background steps run on a thread that may block, one at a time: [`Store::load_step`],
//!   [`Store::hint_step`], [`Store::compact_step`], [`Store::sweep_step`], [`Store::prepare_spare_step`].
//!
//! # Steps of a write
//! 1. `writer/append.rs` checks the entries, forms write groups (≤ 1 MiB) and queues the entries as
//!    uncommitted.
//! 2. `segment/writer.rs` writes and syncs the groups.
//! 3. `writer/commit.rs` adds the rows of an entry to the index, once the driver reports that
//!    enough replicas have the entry.
//! 4. `store/maintenance/hints.rs` writes the hint file of a full segment once all its entries are
//!    committed or truncated.
//! 5. `store/maintenance/compact.rs` copies the live rows of mostly dead segments, and
//!    `store/maintenance/delete.rs` deletes these segments.
//!
//! # Steps of a read
//! 1. `read/mod.rs` sorts the keys by shard and looks them up under each shard's lock. It copies
//!    the rows that `cache.rs` has, as the read plan says.
//! 2. It reads the other records from the page cache, verifies them (checksum, then key) and copies
//!    them in the same way.
//! 3. A thread that may block reads the records that are not in the page cache either.
//!
//! # Invariants
//! - Data that was synced is complete after any crash. Data that was not synced is either complete
//!   or absent.
//! - The index shows committed entries only, and each of them completely. A restart applies entries
//!   up to the durable commit point; later entries are uncommitted again.
//! - A failed write or sync is final: the store refuses every later one.
//! - Bytes with a wrong checksum are never served, and a row that cannot be read never counts as
//!   absent. Corruption is distinguished from a torn tail ([`segment`]) and reported; the shard
//!   then waits for a copy from another replica.
//! - Rows that were purged, compacted or truncated do not reappear after a restart.
//!
//! # Modules, bottom-up
//! - `disk`: files, on a real disk or on one that injects faults. `segment`: a log in files, which
//!   Raft uses too.
//! - `group_prefix`, `stored_form`, `state`, `hint`: stored formats.
//! - `index_entry`, `index`, `hash_ranges`, `row_sets`, `shard`, `segment_table`: the state in memory.
//!   `cache`: rows in memory. `uncommitted`, `tail`: entries in memory.
//! - `store`: the state that all parties share, with its parts `corruption`, `counters`,
//!   `log_consumers` and `maintenance` (the background steps).
//! - `writer`, `read`, `scan`, `catchup`, `log_reader`, `snapshot`: operations. `recover`: opening a store.
//! - `inspect`: reads the files of a stopped store. `sizing`: estimates memory and disk space
//!   before a store exists.

pub mod disk;
pub mod segment;

mod group_prefix;
mod hint;
mod state;
mod stored_form;

mod cache;
mod hash_ranges;
mod index;
mod index_entry;
mod key_writes;
mod row_sets;
mod segment_table;
mod shard;
mod usage;

mod tail;
mod uncommitted;

mod config;
mod error;
mod store;

mod catchup;
mod log_reader;
mod read;
mod scan;
mod snapshot;
mod writer;

mod recover;

pub mod inspect;
pub mod sizing;

pub use cache::DerivedRowCache;
pub use catchup::LogReadOutcome;
pub use config::StoreConfig;
pub use error::{CommitError, EntryAppendError, StoreFullError, StoreOpenError, TruncateError};
pub use hash_ranges::{HASH_RANGES, HashRangeSet, HashRangeWrites, hash_range_of};
pub use key_writes::{KeyChanges, ShardVersion};
pub use log_reader::{LogReadError, LogReader};
pub use read::{
    ColdRows, ReadRequest, RowLocation, RowPresence, RowSelector, RowSink, RowState, StagedRow,
    StagingBuffer, UncachedRows,
};
pub use recover::{LoadProgress, RecoveredShard, RecoveredStore};
pub use scan::{RowSetScan, ScanError};
pub use snapshot::{
    InstalledSnapshot, SnapshotChunk, SnapshotInstallError, SnapshotInstaller, SnapshotReader,
    SnapshotRows, SnapshotTrailer,
};
pub use state::{RecentRequest, ShardHealth, ShardState, StoredWatermark};
pub use store::{
    Store,
    corruption::{CorruptRow, RepairCounts},
    counters::StoreCounters,
    log_consumers::LogConsumerId,
    maintenance::{
        CompactionOutcome, IndexSpace, MaintenanceError, RepairCandidate, RepairError, SweepOutcome,
    },
};
pub use usage::{RowSetContents, StorageUsage};
pub use writer::{AppendReceipt, StoreWriteBatch, StoreWriter};
