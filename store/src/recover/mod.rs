//! Opens a store: reads the part of the log that has no hint files, and returns the state of each
//! shard that replication needs. The indexes are [loaded](load) from the hint files after that.
//!
//! After that, entries up to the logged commit point are visible, and later ones are uncommitted
//! again. Anything that a crash interrupted is either complete or absent.

mod discarded;
mod files;
mod format;
mod hinted;
mod identity;
mod load;
mod replay;
mod requests;

pub use load::LoadProgress;
pub(crate) use load::LoadQueue;

use crate::{
    cache::RowCache,
    config::StoreConfig,
    disk::Disk,
    error::StoreOpenError,
    segment::{CorruptRange, ScannedGroup, SegmentId, SegmentLogWriter, WriteGroup},
    state::{RecentRequest, ShardHealth, ShardState},
    store::{
        LogProgress, Store,
        counters::AtomicStoreCounters,
        maintenance::{MaintenanceError, MaintenanceState},
    },
    stored_form::StoredEntry,
    tail::TailCache,
    writer::StoreWriter,
};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use proto::id::{ShardId, StoreId};
use replay::LogGroup;
use std::{collections::BTreeMap, sync::Arc};

/// The result of opening a store.
#[derive(Debug, Default)]
pub struct RecoveredStore {
    /// The shards of the store.
    pub shards: BTreeMap<ShardId, RecoveredShard>,
    /// The log ended in a group that a power loss tore. The group was never durable here. With
    /// `replicated` durability, it may have been acknowledged nevertheless.
    pub has_torn_tail: bool,
    /// The byte ranges in which durable data was lost.
    pub corrupt_ranges: Vec<CorruptRange>,
    /// The id of an earlier store in this directory that lost its log. The new store has another
    /// id.
    pub lost_store_id: Option<StoreId>,
}

/// A shard that was recovered from disk.
#[derive(Debug, Clone, Default)]
pub struct RecoveredShard {
    /// Its state: the last entry, the commit point, the replication streams, and whether its rows
    /// can be used.
    pub state: ShardState,
    /// The entries after the commit point, oldest first. They are uncommitted again.
    pub tail: Vec<Bytes>,
    /// The committed requests of the last [`crate::StoreConfig::deduplication_window`] by the log's
    /// clock, sorted by position.
    pub requests: Vec<RecentRequest>,
    /// If there were too many, the time of the newest id that `requests` lacks, in milliseconds since 1970.
    pub requests_omitted_through: Option<u64>,
    /// Data that replication stored with the snapshot that the shard was installed from, if any,
    /// such as the outcomes of requests. The store does not interpret it.
    pub snapshot_attachment: Option<Bytes>,
}

impl RecoveredShard {
    /// Whether the shard needs a new copy from a replica.
    pub fn needs_snapshot(&self) -> bool {
        self.state.health != ShardHealth::Complete
    }
}

impl Store {
    /// Opens a store whose id does not matter, because no other node knows of it. See
    /// [`Self::open_with_id`].
    pub fn open(
        disk: Arc<dyn Disk>,
        settings: StoreConfig,
    ) -> Result<(Arc<Self>, StoreWriter, RecoveredStore), StoreOpenError> {
        Self::open_with_id(disk, settings, StoreId(1))
    }

    /// Whether segment files were missing when the store was opened. Any shard may have had rows in
    /// them, so all shards need a new copy. False once the store has recorded that.
    pub fn has_missing_segments(&self) -> bool {
        self.directory.has_missing_segments()
    }

    /// The [missing segments](Self::has_missing_segments) whose ids are known.
    pub fn missing_segments(&self) -> Vec<SegmentId> {
        self.directory.missing_segments()
    }

    /// Like [`Self::open_unloaded`], and loads all indexes.
    pub fn open_with_id(
        disk: Arc<dyn Disk>,
        settings: StoreConfig,
        new_id: StoreId,
    ) -> Result<(Arc<Self>, StoreWriter, RecoveredStore), StoreOpenError> {
        let (store, writer, mut recovered) = Self::open_unloaded(disk, settings, new_id)?;
        let to_open_error =
            |MaintenanceError { operation, error }| StoreOpenError::Disk { operation, error };
        while let Some(shard) = store.load_step().map_err(to_open_error)? {
            recovered.shards.entry(shard).or_default().state.health = store.health(shard);
        }
        Ok((store, writer, recovered))
    }

    /// Opens the store in `settings.directory` of `disk`, and creates it if it does not exist. The
    /// store's files contain its id; a store without a log gets `new_id`, which must not be 0.
    ///
    /// The rows of a shard can be read once [`Self::load_step`] has loaded it.
    pub fn open_unloaded(
        disk: Arc<dyn Disk>,
        settings: StoreConfig,
        new_id: StoreId,
    ) -> Result<(Arc<Self>, StoreWriter, RecoveredStore), StoreOpenError> {
        if settings.segment_bytes < 64 << 10
            || settings.segment_bytes >= crate::index_entry::MAX_FILE_BYTES
        {
            return Err(StoreOpenError::InvalidSetting(
                "store.segment_bytes must be from 64 KiB to below 256 MiB",
            ));
        }
        disk.create_dir(&settings.directory)
            .map_err(StoreOpenError::with_context("creating the store's directory"))?;
        format::check_format(disk.as_ref(), &settings.directory)?;
        let store_id = identity::read_id(disk.as_ref(), &settings.directory)?;
        let hints = files::open_hints(disk.as_ref(), &settings.directory)?;
        let mut groups: Vec<LogGroup> = Vec::new();
        let opened = SegmentLogWriter::open_with_extents(
            disk,
            settings.segment_log_config(),
            &|segment| hints.extent_of(segment),
            &has_valid_entries,
            &mut |scanned| {
                groups.push(match scanned {
                    ScannedGroup::Group(segment, group) => {
                        LogGroup { segment: segment.id, group, is_valid: true }
                    }
                    ScannedGroup::Damaged(segment, group) => {
                        LogGroup { segment: segment.id, group, is_valid: false }
                    }
                });
            },
        )?;
        let owners: Vec<u64> =
            opened.segments.iter().map(|(segment, _)| segment.header.owner).collect();
        let identity = identity::resolve_identity(&settings.directory, store_id, &owners, new_id)?;
        identity::persist_identity(opened.writer.directory(), identity.id, store_id)?;
        let store = Arc::new(new_store(settings, &opened.writer));
        // Base segments contain the rows that compaction, repairs and snapshots copied.
        let mut base_scan = files::open_base_segments(&store, &hints, &identity)?;
        if !identity.is_new && store.has_missing_segments() {
            base_scan.losses.push(files::CorruptionLoss { shard: None, through_group: u64::MAX });
        }
        let log_segments = files::add_log_segments(&store, &opened.segments, &hints);
        let mut replayed = replay::replay(&store, &log_segments, &groups, &opened.corrupt_ranges);
        drop(groups);
        replayed.quarantine_damaged_shards(&base_scan);
        replayed.replay_hint_files(&store)?;
        let attachments = replayed.read_snapshot_attachments(&store)?;
        replayed.add_shards(&store);
        files::delete_orphans(&store)?;

        let (write_states, mut recovered_shards) = replayed.into_recovered(&store);
        for (shard, content) in attachments {
            recovered_shards.entry(shard).or_default().snapshot_attachment = Some(content);
        }
        requests::collect_requests(&store, &mut recovered_shards)?;
        store.refresh_disk_space();
        let mut writer = StoreWriter::new(Arc::clone(&store), opened.writer, write_states);
        if identity.is_new || !base_scan.discarded.is_empty() {
            // Start a segment even if it would stay empty. From now on, a missing log means that
            // the log was lost. The new segment also records the states of the shards that lost
            // rows with the discarded files.
            writer.start_durable_segment()?;
            discarded::discard_segments(&store.directory, &base_scan.discarded)?;
        }
        let corrupt_ranges =
            opened.corrupt_ranges.into_iter().chain(base_scan.corrupt_ranges).collect();
        Ok((
            store,
            writer,
            RecoveredStore {
                shards: recovered_shards,
                has_torn_tail: opened.has_torn_tail,
                corrupt_ranges,
                lost_store_id: identity.lost_store_id,
            },
        ))
    }
}

fn new_store(settings: StoreConfig, log: &SegmentLogWriter) -> Store {
    Store {
        write_activity: Default::default(),
        tail: Mutex::new(TailCache::new(settings.tail_bytes)),
        cache: RowCache::new(settings.row_cache_bytes),
        settings,
        directory: Arc::clone(log.directory()),
        shards: RwLock::default(),
        segments: crate::segment_table::SegmentTable::default(),
        row_sets: RwLock::default(),
        corrupt_rows: Mutex::default(),
        log_consumers: Mutex::default(),
        maintenance: Mutex::new(MaintenanceState::default()),
        load_queue: Mutex::default(),
        discarded_indexes: Mutex::default(),
        reset: Mutex::default(),
        progress: LogProgress::default(),
        counters: AtomicStoreCounters::default(),
    }
}

/// Whether all entries of a log group are valid.
fn has_valid_entries(group: &WriteGroup) -> bool {
    let mut remaining = group.payload();
    let mut entries = 0;
    while !remaining.is_empty() {
        let Some(entry) = StoredEntry::parse(remaining).ok().filter(|entry| entry.unpack().is_ok())
        else {
            return false;
        };
        remaining = &remaining[entry.len()..];
        entries += 1;
    }
    entries == group.header.entry_count
}
