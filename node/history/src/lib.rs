//! The history: each region archives the writes that it accepted in a Delta table for each view.
//!
//! ```text
//! archiver      on each node: reads the log of the shards that it leads, writes Parquet files, and lets the
//!               regional Raft group accept them as a batch
//! lookups       on each gateway: writes its logged lookups as further batches
//! publisher     on the group's leader: commits the accepted batches to their tables, each once
//! maintenance   on the group's leader: erases keys, folds old changes, compacts, and deletes files
//!               After a restore of the cluster, it first copies the old tables
//! store_move    on the group's leader: moves the files when the region gets another object store
//! restore       on request: reads the rows that a view had at a time
//! window_build  on request: computes the totals of an aggregate view from its archived events
//! stream_reader on request: reads a stream's events, for builds, recoveries and the checks of loads
//! ```
//!
//! The decisions about the tables are plain functions without a clock or an object store. The drivers in
//! `publisher.rs` and `maintenance.rs` read a table, ask these functions, and carry out the answer.
//!
//! | question | decided in |
//! |---|---|
//! | Which batches does a table still lack, and was the table lost? | `publisher/plan.rs` |
//! | When are keys erased, and from which files? | `maintenance/erasure.rs` |
//! | Which files have outlived the `history` of their view? | `maintenance/retention.rs` |
//! | Which rows survive an erasure or a fold? | `maintenance/rows.rs` |
//! | Which fields of a stream's events does an erasure blank? | `stream_erasure.rs` |
//! | Which files are merged? | `maintenance/compaction.rs` |
//! | Which files may a region touch, and may it still commit their rewrite? | `maintenance/files.rs` |
//! | Which data files and manifests may be deleted from the store? | `maintenance/vacuum.rs` |
//!
//! Before a batch reaches the publisher, `log_hold.rs` decides how long the log is kept for it,
//! `archiver.rs` when it is due, and [`raft::placement::archive`] whether it is accepted.
//!
//! `docs/internals/history.md` says why no change is lost or repeated.

mod archiver;
mod backfill;
mod batch;
pub mod changes;
mod collect;
pub mod data_file;
pub mod delta;
mod disk_share;
mod erasure_list;
mod flush;
pub mod gap;
mod log_hold;
mod lookup_marks;
pub mod lookups;
mod lost_import;
pub mod maintenance;
pub mod publisher;
pub mod reading;
mod region_history;
mod region_record;
mod restore;
pub mod store_move;
pub mod stream_erasure;
pub mod stream_reader;
pub mod successors;
mod synced_rows;
pub mod table;
#[cfg(test)]
mod testing;
mod view_record;
mod window_build;

use anyhow::{Context as _, anyhow};
pub use backfill::BackfillError;
pub use changes::EventTableEncoder;
pub use data_file::read_rows;
use datapath::lookup::log::LookupLog;
use disk_share::DiskUsage;
pub use disk_share::NoSpaceError;
pub use erasure_list::ErasureFile;
pub use lookup_marks::MarkState;
pub use lost_import::record_lost_import;
pub use maintenance::{copy::copy_transaction_id, erasure::ErasureProgress};
use metadata::group::MetadataGroup;
use net::object_location::ObjectLocation;
use proto::{
    environment::{Clock, Entropy},
    id::{ClusterId, NodeId, ProcessRunId, RegionId, RowSetId},
    injected_bug::BugInjection,
};
pub use publisher::check_put_if_absent;
use raft::placement::{
    Placement, PlacementCommand, PlacementOutcome,
    archive::{ArchiveCommand, CopyState},
    command::PlacementError,
};
pub use region_history::RegionHistory;
pub use region_record::{RegionRecord, find_shared_folder, has_published};
use registry::{Catalog, earlier_history::HistoryFolder, region::ObjectStoreConfig};
pub use restore::{PastRows, RestoreError};
use runtime::BlockingExecutor;
use shards::{
    background_pace::BackgroundPace, local_reads::LocalShardReader,
    maintenance::store_maintenance::lower_thread_priority, shard::ShardStatusTable,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};
pub use stream_reader::{
    StreamReader,
    completeness::BuildBlockedError,
    load_effect::{PeriodCounts, ViewCounter},
    summaries::{EventCounts, PartSummary},
};
pub use synced_rows::SyncedRows;
use tokio::{
    sync::{oneshot, watch},
    time::{sleep, timeout},
};
pub use view_record::ViewRecord;
pub use window_build::{
    BuiltView, EarlierEvents,
    opening::{BuildShare, PatchRefusedError},
    stream::STREAM_BUILD_VERSION,
};

/// The names of the workers begin with this.
pub const WORKER_PREFIX: &str = "history-";
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// While flushes wait for a stuck table, they let the publisher try that table this often. Each attempt also adds a
/// commit to the other tables.
const STUCK_RETRY_MILLIS: u64 = 3_000;

/// How often the history works, and how much at once.
#[derive(Debug, Clone, Copy)]
pub struct HistoryConfig {
    /// How long a write waits for its batch.
    pub interval: Duration,
    /// The files of each such period are merged when it has ended.
    pub compact_every: Duration,
    /// How long erased values may stay in any file.
    pub erase_within: Duration,
    /// The bytes of the log that a batch has in memory. Merged files have up to twice as many.
    pub batch_bytes: usize,
}

impl HistoryConfig {
    /// An erasure waits for its batch, a quarter of `erase_within` for other erasures, and at most
    /// another quarter for the readers of the old files.
    fn batch_interval(&self) -> Duration {
        self.interval.min(self.erase_within / 8)
    }

    /// How long a file stays after its table has dropped it, and how long a new one may wait for its commit.
    fn grace_period(&self) -> Duration {
        self.compact_every.min(self.erase_within / 4)
    }
}

/// Totals since the process began to use the store.
#[derive(Debug, Default)]
pub struct HistoryCounters {
    /// Rows in accepted batches.
    pub rows: AtomicU64,
    /// Shards whose log could not be archived, so that they needed a baseline.
    pub gaps: AtomicU64,
}

/// A node's part in the history of its region, as long as that is in one object store.
pub struct History {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub process_run: ProcessRunId,
    pub region: RegionId,
    /// The folder of this cluster's history, or why the store's settings cannot be used.
    pub root: Result<ObjectLocation, String>,
    /// See [`registry::region::Region::store_epoch`].
    pub store_epoch: u32,
    /// The store of a region whose settings name none, such as the data directory of `atoll serve --single`.
    pub default_store: Option<ObjectLocation>,
    /// Whether the folder is in the data directory, where it competes with the rows for space.
    pub shares_disk: bool,
    pub config: HistoryConfig,
    /// The setting `history.soft_delete`.
    pub configured_soft_delete: Option<Duration>,
    pub regional: MetadataGroup<Placement>,
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    pub shards: LocalShardReader,
    pub shard_statuses: ShardStatusTable,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub blocking: BlockingExecutor,
    /// When this process began to use the store, in milliseconds since 1970.
    pub started_at_millis: u64,
    pub lookup_log: Arc<LookupLog>,
    /// Held while lookups are on their way from that buffer to the regional group.
    pub lookup_archiving: tokio::sync::Mutex<()>,
    /// Held while the marks of logged lookups are changed.
    pub lookup_mark: tokio::sync::Mutex<MarkState>,
    pub erasure_cache: stream_erasure::ErasureCache,
    /// The lists of the entities that have got `part_of`, and are known to have lost their erased rows.
    pub finished_parts: watch::Sender<BTreeSet<RowSetId>>,
    /// The result of the last maintenance on this node that reached all tables.
    pub erasure_progress: watch::Sender<Option<ErasureProgress>>,
    /// Why the last maintenance on this node has failed, if it has.
    pub maintenance_problem: watch::Sender<Option<String>>,
    pub counters: HistoryCounters,
    pub encode_event_table: EventTableEncoder,
    pub injected_bug: BugInjection,
}

impl History {
    fn background_pace(&self) -> &Arc<BackgroundPace> {
        self.shard_statuses.background_pace()
    }

    /// Lets the region archive now, and waits until the tables with these paths are complete through a time. No paths
    /// stand for all tables. Returns false if that took longer than `max_wait`.
    pub async fn flush(
        &self,
        through_millis: u64,
        paths: &[String],
        max_wait: Duration,
    ) -> anyhow::Result<bool> {
        let through_millis = through_millis.min(self.now_millis() + 1);
        let flush = async {
            let mut requested_millis = through_millis;
            loop {
                let mut placements = self.regional.watch();
                let is_published = |placement: &Arc<Placement>| {
                    placement.archive.published_through_millis >= requested_millis
                };
                if !is_published(&self.regional.latest()) {
                    self.propose(ArchiveCommand::Flush { through_millis: requested_millis })
                        .await??;
                    placements.wait_for(is_published).await?;
                }
                if self.regional.latest().archive.complete_through_millis(paths) >= through_millis {
                    return Ok(true);
                }
                // All flushes choose the same moment, so they share one batch.
                let now_millis = self.now_millis();
                let retry_millis = (now_millis + 1).next_multiple_of(STUCK_RETRY_MILLIS);
                sleep(Duration::from_millis(retry_millis - now_millis)).await;
                requested_millis = retry_millis.min(self.now_millis());
            }
        };
        timeout(max_wait, flush).await.unwrap_or(Ok(false))
    }

    /// Whether the region has ever stored changes. It has not if its store has never worked.
    pub fn has_files(&self) -> bool {
        let archive = &self.regional.latest().archive;
        archive.published_through_millis > 0
            || !archive.tables.is_empty()
            || archive.waiting.values().any(|batch| batch.manifest.is_some())
    }

    /// Whether the cluster was restored, and this region has not copied all of its earlier history yet.
    pub fn lacks_earlier_history(&self) -> bool {
        self.shards.catalog().registry().earlier_history.is_some()
            && self.regional.latest().archive.copy != Some(CopyState::Complete)
    }

    /// Fails if the history is in the data directory, and would take too much of the disk with so many further bytes.
    pub fn check_space(&self, further_bytes: u64) -> Result<(), NoSpaceError> {
        if !self.shares_disk {
            return Ok(());
        }
        let archive = &self.regional.latest().archive;
        let store = self.shards.store();
        let (free_bytes, total_bytes) = store.free_and_total_bytes();
        let usage = DiskUsage {
            history_bytes: archive.table_bytes.values().sum::<u64>() + further_bytes,
            free_bytes: free_bytes.saturating_sub(further_bytes),
            reserve_bytes: store.reserve_bytes(total_bytes),
        };
        usage.check(archive.is_paused())
    }

    /// Fails while the publisher has files for this table that the table does not list.
    pub fn check_not_stuck(&self, path: &str) -> anyhow::Result<()> {
        match self.regional.latest().archive.stuck_tables.get(path) {
            Some(table) => Err(anyhow!("{}", table.reason)),
            None => Ok(()),
        }
    }

    /// How far the tables are behind. The time before this process started does not count, because
    /// the region may have been stopped.
    pub fn lag(&self) -> Duration {
        let published = self.regional.latest().archive.complete_through_millis(&[]);
        self.age_of(published.max(self.started_at_millis))
    }

    /// Whether the tables have missed more than two batches.
    pub fn is_behind(&self) -> bool {
        self.lag() > (3 * self.config.interval).max(Duration::from_mins(1))
    }

    pub fn erasure_progress(&self) -> Option<ErasureProgress> {
        self.erasure_progress.borrow().clone()
    }

    /// No file has keys that were erased before this time. Until a maintenance has shown that, it is the start of
    /// this process.
    pub fn erased_through_millis(&self) -> u64 {
        let progress = self.erasure_progress.borrow();
        progress.as_ref().map_or(self.started_at_millis, |progress| progress.erased_through_millis)
    }

    pub fn root(&self) -> anyhow::Result<&ObjectLocation> {
        self.root.as_ref().map_err(|reason| anyhow!("{reason}"))
    }

    fn now_millis(&self) -> u64 {
        self.clock.now().wall_millis()
    }

    pub fn age_of(&self, millis: u64) -> Duration {
        Duration::from_millis(self.now_millis().saturating_sub(millis))
    }

    /// Returns a placement that has the command, or the group's refusal.
    async fn propose(
        &self,
        command: ArchiveCommand,
    ) -> anyhow::Result<Result<Arc<Placement>, PlacementError>> {
        let command = PlacementCommand::Archive(match self.store_epoch {
            0 => command,
            epoch => ArchiveCommand::InStore { epoch, command: Box::new(command) },
        });
        let applied = self.regional.propose(&command, PROPOSE_TIMEOUT).await;
        let (revision, refusal) =
            match applied.context("the regional group did not answer")?.outcome {
                PlacementOutcome::Done { revision, .. } => (revision, None),
                PlacementOutcome::Refused { revision, refusal, .. } => (revision, Some(refusal)),
            };
        let mut placements = self.regional.watch();
        let received = timeout(
            PROPOSE_TIMEOUT,
            placements.wait_for(|placement| placement.revision >= revision),
        );
        let placement = Arc::clone(&*received.await.context("the new placement did not arrive")??);
        Ok(refusal.map_or(Ok(placement), Err))
    }
}

/// Opens the history of a region. Sends no request yet.
pub fn open_folder(folder: &HistoryFolder) -> anyhow::Result<ObjectLocation> {
    Ok(ObjectLocation::open_at(&folder.url, folder.endpoint.as_deref(), folder.scope.as_deref())?)
}

/// Opens the folder of a cluster's history in `store`, or else in `default_store`. Sends no request yet.
pub fn open_root(
    store: Option<&ObjectStoreConfig>,
    default_store: Option<&ObjectLocation>,
    cluster: ClusterId,
) -> anyhow::Result<ObjectLocation> {
    let store = match store {
        Some(store) => {
            ObjectLocation::open_at(&store.url, store.endpoint.as_deref(), store.scope.as_deref())?
        }
        None => default_store.context("the region has no object store")?.clone(),
    };
    Ok(store.join(&HistoryFolder::path_of(cluster)))
}

/// Whether a region has ever published to the history in this folder.
pub async fn exists(root: &ObjectLocation) -> anyhow::Result<bool> {
    Ok(!root.join(batch::MANIFESTS).list().await?.is_empty())
}

/// Each remaining region archives the cells of these, and maintains their files in its own store.
fn list_removed_regions(catalog: &Catalog) -> BTreeSet<RegionId> {
    let regions = catalog.registry().regions.values();
    regions.filter(|region| !region.state.holds_data()).map(|region| region.id).collect()
}

/// Runs long work that lookups and writes must not wait for. The threads of the blocking pool could not
/// get their priority back, so each piece of work has its own.
pub async fn run_in_background<T: Send + 'static>(
    executor: BlockingExecutor,
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    if executor == BlockingExecutor::Inline {
        return work();
    }
    let (sender, result) = oneshot::channel();
    let run = move || {
        lower_thread_priority();
        drop(sender.send(work()));
    };
    std::thread::Builder::new().name("history".into()).spawn(run).context("start a thread")?;
    result.await?
}
