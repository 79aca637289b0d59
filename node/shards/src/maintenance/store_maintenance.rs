//! Runs the store's maintenance: loads indexes after a start, prepares segments, writes hint files, compacts at a rate that
//! follows the writes, and sweeps rows that are no longer needed.

use crate::{background_pace::BackgroundPace, shard::ShardStatusTable};
use runtime::{
    BlockingExecutor,
    workers::{Workers, as_part_of_worker, record_error, report_if_hanging},
};
use std::{sync::Arc, time::Duration};
use store::{LoadProgress, MaintenanceError, Store};
use tokio::time::{Instant, sleep};

/// The limit on bytes that one step of compaction copies, so that steps stay short.
const COMPACT_STEP_BYTES: u64 = 4 << 20;
/// The bytes that a step may always copy while a segment is overdue for compaction. With the pause
/// between steps, this is 5 MiB/s.
const OVERDUE_STEP_BYTES: u64 = 1 << 20;
/// The number of rows that one sweep step checks.
const SWEEP_STEP_ROWS: u64 = 4_096;

/// The number of failures after which the same error is logged again: about once a minute, as a
/// failed step counts as no work and is followed by a pause.
const FAILURES_PER_LOG_ENTRY: u32 = 300;

/// The pause before the store is checked again for maintenance work if there was none.
const MAINTENANCE_PAUSE: Duration = Duration::from_millis(200);
/// The same if nothing was written since the last check.
const IDLE_MAINTENANCE_PAUSE: Duration = Duration::from_secs(1);
/// The niceness of the thread that maintains the store.
const MAINTENANCE_NICENESS: i32 = 10;

/// Runs the store's maintenance, one step at a time.
pub fn start(
    store: Arc<Store>,
    table: ShardStatusTable,
    executor: BlockingExecutor,
    workers: &Workers,
) {
    let mut maintenance = MaintenanceLoop::new(store, table);
    match executor {
        BlockingExecutor::Inline => workers.spawn_consumer("compaction", run_inline(maintenance)),
        BlockingExecutor::Threads => {
            let (running, stopped) = std::sync::mpsc::channel::<()>();
            // The thread sends after each step, and drops the sender when it ends.
            let (step_sender, mut steps) = tokio::sync::watch::channel(());
            let run = move || {
                let is_running = |pause| {
                    step_sender.send_replace(());
                    stopped.recv_timeout(pause) == Err(std::sync::mpsc::RecvTimeoutError::Timeout)
                };
                // A shard is unavailable until its index is loaded. On a busy machine, preparing
                // segments in between at a low priority would prolong that by many seconds.
                while maintenance.load_step() {
                    if !is_running(Duration::ZERO) {
                        return;
                    }
                }
                lower_thread_priority();
                while is_running(maintenance.step()) {}
            };
            let stopping = workers.wait_for_stop();
            workers.spawn_consumer("compaction", async move {
                let thread = std::thread::Builder::new().name("maintenance".into());
                thread
                    .spawn(as_part_of_worker(run))
                    .expect("the operating system can start a thread");

                let ended = async { while report_if_hanging(steps.changed()).await.is_ok() {} };
                futures::future::select(stopping, std::pin::pin!(ended)).await;
                drop(running);
            });
        }
    }
}

async fn run_inline(mut maintenance: MaintenanceLoop) {
    loop {
        let pause = maintenance.step();
        tokio::task::yield_now().await;
        sleep(pause).await;
    }
}

/// Lets lookups and writes come first when the machine is busy.
pub fn lower_thread_priority() {
    // On Linux this changes the calling thread only.
    if let Err(error) = rustix::process::setpriority_process(None, MAINTENANCE_NICENESS) {
        tracing::debug!(%error, "the priority of the maintenance thread could not be lowered");
    }
}

/// The steps of the store's maintenance, and the pauses between them.
struct MaintenanceLoop {
    store: Arc<Store>,
    table: ShardStatusTable,
    maintenance: StoreMaintenance,
    /// The bytes that were appended to the log until the last step.
    checked_bytes: u64,
}

impl MaintenanceLoop {
    fn new(store: Arc<Store>, table: ShardStatusTable) -> Self {
        Self { store, table, maintenance: StoreMaintenance::default(), checked_bytes: 0 }
    }

    /// Loads the index of one shard, and returns whether that happened. Ordinary steps retry a failure.
    fn load_step(&mut self) -> bool {
        let has_loaded = self.maintenance.load_index(&self.store);
        // The loaded shards take writes, whose hints would otherwise pile up in memory.
        self.maintenance.write_hint_file(&self.store);
        has_loaded
    }

    /// Runs one step, and returns the pause before the next one.
    fn step(&mut self) -> Duration {
        let appended_bytes = self.table.appended_bytes();
        let had_work =
            self.maintenance.step(&self.store, appended_bytes, self.table.background_pace());
        let is_idle = appended_bytes == self.checked_bytes;
        self.checked_bytes = appended_bytes;
        let pause = match (had_work, is_idle) {
            (true, _) => Duration::ZERO,
            (false, false) => MAINTENANCE_PAUSE,
            (false, true) => IDLE_MAINTENANCE_PAUSE,
        };
        let until_turn = self.maintenance.next_turn.map(|turn| turn - Instant::now());
        until_turn.map_or(pause, |until_turn| until_turn.min(pause))
    }
}

/// The state of the maintenance between two steps.
#[derive(Debug, Default)]
struct StoreMaintenance {
    /// The total of appended bytes at the previous step.
    appended_bytes: u64,
    /// Bytes that compaction may copy now.
    compaction_budget: u64,
    /// Set while compaction pauses for lookups.
    next_turn: Option<Instant>,
    load_failures: FailureCount,
    prepare_failures: FailureCount,
    hint_failures: FailureCount,
    compact_failures: FailureCount,
    sweep_failures: FailureCount,
}

impl StoreMaintenance {
    /// Runs one step. `appended_bytes` is the total so far. Returns whether there was work.
    fn step(&mut self, store: &Store, appended_bytes: u64, pace: &BackgroundPace) -> bool {
        self.load_index(store)
            | self.prepare_segment(store)
            | self.write_hint_file(store)
            | self.compact_in_turn(store, appended_bytes, pace)
            | self.sweep(store)
    }

    fn load_index(&mut self, store: &Store) -> bool {
        if crate::failpoint::is_reached("stop-loading") {
            return false;
        }
        let loaded = self.load_failures.handle_result("load an index", store.load_step());
        let Some(shard) = loaded.flatten() else {
            return false;
        };
        if store.unrepairable_shards().contains(&shard) {
            tracing::error!(%shard, "rows of the shard are corrupt on this disk; it waits for a snapshot from another replica");
        }
        let LoadProgress { loaded_shards, total_shards } = store.load_progress();
        // Once for each tenth of the shards.
        if loaded_shards * 10 / total_shards > loaded_shards.saturating_sub(1) * 10 / total_shards {
            let index_bytes = store.index_bytes();
            tracing::info!(
                loaded_shards,
                total_shards,
                index_bytes,
                "loaded the indexes of shards"
            );
        }
        true
    }

    /// Creates the file of the next segment, so that the writer need not do it.
    fn prepare_segment(&mut self, store: &Store) -> bool {
        let prepared = store.prepare_spare_step();
        let prepared = self.prepare_failures.handle_result("prepare a segment", prepared);
        prepared.unwrap_or(false)
    }

    fn write_hint_file(&mut self, store: &Store) -> bool {
        let written = self.hint_failures.handle_result("write a hint file", store.hint_step());
        written.unwrap_or(false)
    }

    fn compact_in_turn(
        &mut self,
        store: &Store,
        appended_bytes: u64,
        pace: &BackgroundPace,
    ) -> bool {
        let started = Instant::now();
        if self.next_turn.is_some_and(|turn| started < turn) && !store.is_compaction_urgent() {
            return false;
        }
        let had_work = self.compact(store, appended_bytes);
        self.next_turn = had_work.then(|| pace.next_turn(started));
        had_work
    }

    fn compact(&mut self, store: &Store, appended_bytes: u64) -> bool {
        let new_bytes = appended_bytes.saturating_sub(self.appended_bytes);
        self.compaction_budget += store.compaction_budget(new_bytes);
        self.appended_bytes = appended_bytes;
        if self.compaction_budget < OVERDUE_STEP_BYTES && store.has_overdue_segments() {
            self.compaction_budget = OVERDUE_STEP_BYTES;
        }
        let budget = self.compaction_budget.min(COMPACT_STEP_BYTES);
        let compacted = store.compact_step(budget);
        let Some(compacted) = self.compact_failures.handle_result("compact", compacted) else {
            return false;
        };
        self.compaction_budget = self.compaction_budget.saturating_sub(compacted.copied_bytes);
        compacted.copied_bytes > 0 || compacted.freed_bytes > 0
    }

    fn sweep(&mut self, store: &Store) -> bool {
        let swept = self.sweep_failures.handle_result("sweep", store.sweep_step(SWEEP_STEP_ROWS));
        let removed = swept.map_or(0, |swept| swept.removed);
        if removed > 0 {
            tracing::debug!(removed, "removed rows that can no longer be read");
        }
        removed > 0
    }
}

/// The number of consecutive failures of a step.
#[derive(Debug, Clone, Copy, Default)]
struct FailureCount(u32);

impl FailureCount {
    /// Logs the result of a step. A failed step is retried, but only an operator can fix the cause.
    /// So the first failure is logged at once, later ones occasionally, and the next success too.
    fn handle_result<T>(&mut self, action: &str, result: Result<T, MaintenanceError>) -> Option<T> {
        match result {
            Ok(value) => {
                if self.0 > 0 {
                    tracing::info!("store maintenance can {action} again");
                }
                self.0 = 0;
                Some(value)
            }
            Err(error) => {
                if self.0.is_multiple_of(FAILURES_PER_LOG_ENTRY) {
                    tracing::error!(%error, "store maintenance could not {action}; retrying");
                }
                record_error(&error);
                self.0 = self.0.saturating_add(1);
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        entry::{EntryBuilder, EntryHeader, EntryKind},
        hlc::Hlc,
        id::{Epoch, FeatureId, Incarnation, Position, RegionId, ResidencyId, Sequence, ShardId},
        key::EntityKey,
        record::{self, RecordKind},
        request::{RequestId, RequestPartNumber},
        row::{Cell, CellValue, Row},
        time::EventTime,
        version::CellVersion,
    };
    use registry::testing::catalog_with;
    use store::{StoreConfig, disk::FaultDisk};

    const SHARD: ShardId = ShardId(0);
    const KEY_COUNT: i64 = 300;
    /// A segment is not compacted while its requests may still be repeated.
    const MILLIS_BETWEEN_ENTRIES: u64 = 60_000;
    const DEFINITIONS: &str = "project: shop
entities: [{ name: item, keys: [{ name: id, type: int64 }] }]
views: [{ name: pictures, entity: item, features: [{ name: picture, type: bytes }] }]";

    /// Fills several segments with rows, and then overwrites so many rows out of every ten.
    fn store_with_dead_rows(overwritten_in_ten: i64) -> Arc<Store> {
        let config = StoreConfig { segment_bytes: 2 << 20, ..StoreConfig::default() };
        let (store, mut writer, _) = Store::open(Arc::new(FaultDisk::new(1)), config).unwrap();
        let catalog = catalog_with(&["eu"], DEFINITIONS);
        let schema = &catalog.project("shop").unwrap().view("pictures").unwrap().features.schema;
        let overwritten = (0..KEY_COUNT).filter(|id| id % 10 < overwritten_in_ten);
        for (number, id) in (1..).zip((0..KEY_COUNT).chain(overwritten)) {
            let mut key = EntityKey::new();
            key.push_number(id).unwrap();
            let version = CellVersion {
                event_time: EventTime::saturating(number),
                write_time: Hlc(number),
                origin: RegionId(1),
            };
            let content = CellValue::Value(vec![7; 60_000].into());
            let mut row = Row::default();
            row.set(FeatureId(0), Cell::Latest { version, content });
            let mut encoded =
                record::encode(&row, RecordKind::Image, key.as_bytes(), schema).unwrap();
            record::seal(&mut encoded.bytes, Position(number));
            let mut entry = EntryBuilder::new(header_of_entry(number));
            entry.push(&encoded.bytes);
            writer.append(&[entry.finish()]).unwrap();
            writer.sync().unwrap();
            writer.commit(SHARD, Position(number)).unwrap();
            writer.log_commits().unwrap();
            store.set_wall_time(number * MILLIS_BETWEEN_ENTRIES);
        }
        writer.sync().unwrap();
        while store.hint_step().unwrap() {}
        store
    }

    fn header_of_entry(number: u64) -> EntryHeader {
        EntryHeader {
            shard: SHARD,
            origin: RegionId(1),
            kind: EntryKind::Remote,
            epoch: Epoch(1),
            previous_epoch: Epoch(u32::from(number > 1)),
            position: Position(number),
            incarnation: Incarnation(1),
            residency: ResidencyId(0),
            part: RequestPartNumber(0),
            sequence: Sequence(number),
            hlc: Hlc::from_millis(number * MILLIS_BETWEEN_ENTRIES),
            request: RequestId::NONE,
            transport_position: number,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn compaction_waits_for_its_turn_unless_dead_rows_pile_up() {
        let pace = BackgroundPace::default();
        let pause = Duration::from_secs(1);
        for (overwritten_in_ten, is_urgent) in [(3, false), (9, true)] {
            let store = store_with_dead_rows(overwritten_in_ten);
            let next_turn = Some(Instant::now() + pause);
            let mut maintenance = StoreMaintenance { next_turn, ..StoreMaintenance::default() };
            let appended_bytes = store.used_bytes();
            let mut compact = || maintenance.compact_in_turn(&store, appended_bytes, &pace);
            assert_eq!(compact(), is_urgent);
            sleep(pause).await;
            assert!(compact(), "the turn has come");
        }
    }
}
