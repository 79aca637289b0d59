//! Runs random operations against a model, and injects power losses, errors and short writes into
//! every disk operation in turn.

use crate::common::*;
use proto::{
    entry::EntryView,
    id::{Position, ShardId},
    time::EventTime,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use store::{
    RowState, ShardHealth, Store, StoreConfig, StoreWriter,
    disk::{Disk, DiskFault, FaultDisk},
};

const SHARDS: u16 = 3;
const KEYS: u64 = 12;
const STEPS: usize = 90;

/// The splitmix64 generator.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        let number = proto::random::split_mix(&mut self.0);
        // Undoes the generator's last xorshift. With it, each seed would give another scenario.
        (number ^ (number >> 31) ^ (number >> 62)) >> 16
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit
    }
}

/// The model of a shard. It contains every entry that was appended, with its epoch.
#[derive(Debug, Clone, Default)]
struct ShardModel {
    /// The entries that were appended and not truncated, by position: epoch and rows.
    log: Vec<(u32, Vec<TestRow>)>,
    epoch: u32,
    committed: usize,
    synced: usize,
    /// The logs before truncations that are not synced yet. After a crash, a truncated tail may
    /// reappear.
    unsynced_truncations: Vec<Vec<(u32, Vec<TestRow>)>>,
}

impl ShardModel {
    /// The visible rows: neither deleted nor below the expiry watermark.
    fn rows_at(
        log: &[(u32, Vec<TestRow>)],
        position: usize,
        expiry_watermark: u64,
    ) -> BTreeMap<u64, i64> {
        let newest: BTreeMap<u64, &TestRow> =
            log[..position].iter().flat_map(|(_, puts)| puts).map(|row| (row.key, row)).collect();
        newest
            .into_values()
            .filter(|row| row.event_time >= expiry_watermark)
            .filter_map(|row| Some((row.key, row.value?)))
            .collect()
    }
}

impl ShardModel {
    /// The log that the store recovered: the model's current log, or an earlier one if a truncation
    /// was lost.
    fn find_recovered_log(&self, commit: usize, tail: &[bytes::Bytes]) -> Vec<(u32, Vec<TestRow>)> {
        let epoch_of = |bytes: &bytes::Bytes| EntryView::parse(bytes).unwrap().header().epoch.0;
        let epochs: Vec<u32> = tail.iter().map(epoch_of).collect();
        let last = commit + tail.len();
        let has_tail = |log: &&Vec<(u32, Vec<TestRow>)>| {
            last <= log.len() && log[commit..last].iter().map(|(epoch, _)| epoch).eq(&epochs)
        };
        let found = std::iter::once(&self.log).chain(&self.unsynced_truncations).find(has_tail);
        found.cloned().unwrap_or_else(|| panic!("no log has {commit}..{last} in epochs {epochs:?}"))
    }
}

#[derive(Debug, Clone, Default)]
struct Model {
    expiry_watermark: u64,
    synced_expiry_watermark: u64,
    shards: BTreeMap<u16, ShardModel>,
}

fn small_store_config() -> StoreConfig {
    StoreConfig { log_retention_bytes: 1 << 20, ..settings() }
}

fn try_open(disk: &FaultDisk) -> Option<(Arc<Store>, StoreWriter, store::RecoveredStore)> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let opened = Store::open(disk, small_store_config()).ok()?;
    opened.0.set_longest_lateness(ROW_SET, Some(Duration::ZERO));
    Some(opened)
}

/// Runs random operations until one fails. The same seed gives the same operations.
fn run_operations(
    store: &Arc<Store>,
    writer: &mut StoreWriter,
    random: &mut Random,
    model: &mut Model,
) -> Option<()> {
    for step in 0..STEPS {
        let shard = random.below(SHARDS.into()) as u16;
        let operation = random.below(24);
        run_operation(store, writer, random, model, shard, operation)?;
        if step % 5 == 4 {
            check_visible(store, model);
        }
    }
    Some(())
}

fn random_rows(random: &mut Random, event_time: u64) -> Vec<TestRow> {
    let row_count = 1 + random.below(3);
    let random_row = |_| {
        let key = random.below(KEYS);
        let value = random.below(1 << 30) as i64;
        let is_deleted = random.below(6) == 0;
        let padding = 2_000 + random.below(5_000) as usize;
        TestRow {
            row_set: ROW_SET,
            key,
            value: (!is_deleted).then_some(value),
            event_time,
            padding,
        }
    };
    (0..row_count).map(random_row).collect()
}

/// The entry is added to the model first: if the append succeeds and a later operation fails, the
/// entry may exist after a crash.
fn append(
    writer: &mut StoreWriter,
    model: &mut ShardModel,
    rows: Vec<TestRow>,
    bytes: bytes::Bytes,
) -> Option<()> {
    model.log.push((model.epoch, rows));
    if writer.append(&[bytes]).is_err() {
        model.log.pop();
        return None;
    }
    Some(())
}

fn run_operation(
    store: &Arc<Store>,
    writer: &mut StoreWriter,
    random: &mut Random,
    model: &mut Model,
    shard: u16,
    operation: u64,
) -> Option<()> {
    let shard_model = model
        .shards
        .entry(shard)
        .or_insert_with(|| ShardModel { epoch: 1, ..ShardModel::default() });
    let position = Position(shard_model.log.len() as u64 + 1);
    match operation {
        0..=8 => {
            let rows = random_rows(random, position.0);
            let built = entry(ShardId(shard), shard_model.epoch, position, &rows);
            append(writer, shard_model, rows, built)?;
        }
        9..=13 => {
            writer.sync().ok()?;
            model.synced_expiry_watermark = model.expiry_watermark;
            for shard_model in model.shards.values_mut() {
                shard_model.synced = shard_model.log.len();
                shard_model.unsynced_truncations.clear();
            }
        }
        14..=16 => {
            for (shard, shard_model) in &mut model.shards {
                let through =
                    shard_model.committed.max(shard_model.synced.min(shard_model.log.len()));
                let position = Position(through as u64);
                writer.commit(ShardId(*shard), position).expect("synced entries can be committed");
                shard_model.committed = through;
            }
        }
        17 => {
            let new_length = shard_model.committed
                + random.below((shard_model.log.len() - shard_model.committed) as u64 + 1) as usize;
            if new_length < shard_model.log.len() {
                let old_log = shard_model.log.clone();
                writer.truncate(ShardId(shard), Position(new_length as u64)).ok()?;
                shard_model.unsynced_truncations.push(old_log);
                shard_model.log.truncate(new_length);
                shard_model.synced = shard_model.synced.min(new_length);
                shard_model.epoch += 1;
            }
        }
        18 => {
            let expiry_watermark = model.expiry_watermark + random.below(3);
            writer.raise_expiry_watermark(ROW_SET, EventTime::saturating(expiry_watermark)).ok()?;
            model.expiry_watermark = expiry_watermark;
        }
        19 => {
            let hlc = hlc_at(Position(shard_model.committed as u64));
            let watermarks = watermarks_entry(ShardId(shard), shard_model.epoch, position, hlc);
            append(writer, shard_model, Vec::new(), watermarks)?;
        }
        _ => {
            writer.log_commits().ok()?;
            while store.hint_step().ok()? {}
            store.compact_step(random.below(60_000)).ok()?;
            store.sweep_step(50).ok()?;
        }
    }
    Some(())
}

fn visible_rows(store: &Store, shard: u16) -> BTreeMap<u64, i64> {
    let keys: Vec<u64> = (0..KEYS).collect();
    let rows = read_all(store, ShardId(shard), ROW_SET, &keys);
    let mut visible = BTreeMap::new();
    for (key, (state, value)) in keys.into_iter().zip(rows) {
        match state {
            // A tombstone can be collected at any time. Both states mean that there is no row.
            RowState::Missing | RowState::Deleted => {}
            RowState::Found => assert!(visible.insert(key, value.unwrap()).is_none()),
            other => panic!("a row is {other:?} although the disk is healthy"),
        }
    }
    visible
}

fn check_visible(store: &Store, model: &Model) {
    for (shard, shard_model) in &model.shards {
        assert_eq!(
            visible_rows(store, *shard),
            ShardModel::rows_at(&shard_model.log, shard_model.committed, model.expiry_watermark),
            "shard {shard}"
        );
    }
}

/// Checks that the recovered state is one that the crash could have left.
fn check_recovered(
    store: &Arc<Store>,
    writer: &mut StoreWriter,
    recovered_store: &store::RecoveredStore,
    model: &mut Model,
) {
    assert!(
        recovered_store.corrupt_ranges.is_empty(),
        "a crash is not reported as corruption: {:?}",
        recovered_store.corrupt_ranges
    );
    let expiry_watermark = store.expiry_watermark(ROW_SET).micros();
    assert!(
        (model.synced_expiry_watermark..=model.expiry_watermark).contains(&expiry_watermark),
        "expiry watermark {expiry_watermark} of {}",
        model.expiry_watermark
    );
    model.expiry_watermark = expiry_watermark;
    model.synced_expiry_watermark = expiry_watermark;
    for (shard, shard_model) in &mut model.shards {
        let id = ShardId(*shard);
        let found = recovered_store.shards.get(&id).cloned().unwrap_or_default();
        assert_eq!(found.state.health, ShardHealth::Complete, "shard {shard}");
        let commit = found.state.commit.position.0 as usize;
        let last = found.state.last.position.0 as usize;
        assert!(
            commit <= shard_model.committed,
            "position {commit} was not committed, only {}",
            shard_model.committed
        );
        assert_eq!(last, commit + found.tail.len());
        let log = shard_model.find_recovered_log(commit, &found.tail);
        assert!(
            last >= shard_model.synced,
            "shard {shard}: {last} of {} synced",
            shard_model.synced
        );
        assert_eq!(
            visible_rows(store, *shard),
            ShardModel::rows_at(&log, commit, model.expiry_watermark),
            "shard {shard} at {commit}"
        );
        // Committing the same entries again shows the same rows as before the crash.
        let recommitted = shard_model.committed.min(last);
        writer.commit(id, Position(recommitted as u64)).expect("the tail can be committed");
        assert_eq!(
            visible_rows(store, *shard),
            ShardModel::rows_at(&log, recommitted, model.expiry_watermark),
            "shard {shard} at {recommitted}"
        );
        *shard_model = ShardModel {
            log: log[..last].to_vec(),
            epoch: shard_model.epoch + 1,
            committed: recommitted,
            synced: last,
            unsynced_truncations: Vec::new(),
        };
    }
}

fn run_to_fault(seed: u64, prepare: impl FnOnce(&FaultDisk)) -> (FaultDisk, Model) {
    let disk = FaultDisk::new(seed);
    prepare(&disk);
    let mut model = Model::default();
    let mut random = Random(seed);
    if let Some((store, mut writer, _)) = try_open(&disk) {
        run_operations(&store, &mut writer, &mut random, &mut model);
    }
    (disk, model)
}

/// Recovers the store, checks it, continues with more operations, and checks it again after a
/// second crash.
fn check_after(disk: &FaultDisk, mut model: Model, seed: u64) {
    disk.crash();
    let (store, mut writer, recovered_store) = try_open(disk).expect("a store opens after a crash");
    check_recovered(&store, &mut writer, &recovered_store, &mut model);
    let mut random = Random(seed ^ 0x5555);
    run_operations(&store, &mut writer, &mut random, &mut model)
        .expect("no more faults are injected");
    drop((store, writer));
    disk.crash();
    let (store, mut writer, recovered_store) =
        try_open(disk).expect("the store opens after the second crash");
    check_recovered(&store, &mut writer, &recovered_store, &mut model);
}

/// Counts the operations that change the disk: writes, syncs, and changes of file names.
fn count_disk_changes(seed: u64) -> u64 {
    run_to_fault(seed, |_| {}).0.change_count()
}

#[test]
fn store_without_faults_matches_the_model_and_compacts() {
    let mut has_compacted = false;
    for seed in 0..20 {
        let (disk, model) = run_to_fault(seed, |_| {});
        has_compacted |= disk.files().iter().any(|(name, _)| name.ends_with(".base"));
        check_after(&disk, model, seed);
    }
    assert!(has_compacted, "at least one run compacts");
}

#[test]
fn power_loss_at_any_operation_keeps_synced_data() {
    for seed in 100..102 {
        for operation in 0..count_disk_changes(seed) {
            let (disk, model) = run_to_fault(seed, |disk| {
                disk.fail_change(operation, DiskFault::PowerLoss);
            });
            check_after(&disk, model, seed + operation);
        }
    }
}

#[test]
fn disk_error_at_any_operation_keeps_synced_data() {
    for (seed, fault) in
        (200..).zip([DiskFault::IoError, DiskFault::NoSpace, DiskFault::ShortWrite])
    {
        for operation in 0..count_disk_changes(seed) {
            let (disk, model) = run_to_fault(seed, |disk| disk.fail_change(operation, fault));
            check_after(&disk, model, seed + operation);
        }
    }
}

#[test]
fn power_loss_during_recovery_loses_nothing() {
    let seed = 300;
    for operation in (0..count_disk_changes(seed)).step_by(5) {
        for later in 0..6 {
            let (disk, model) = run_to_fault(seed, |disk| {
                disk.fail_change(operation, DiskFault::PowerLoss);
            });
            disk.crash();
            disk.fail_change(disk.change_count() + later, DiskFault::PowerLoss);
            let _ = try_open(&disk);
            check_after(&disk, model, seed + operation + later);
        }
    }
}
