//! Measures the store alone, on a real disk: load, durable upserts, batch reads and restart.
//! `TMPDIR` selects the disk and must not be an in-memory file system.
//!
//! The reference values are from a small prototype of this store on a machine with two cores.

mod disk_limits;
mod maintenance;
mod reads;
mod rows;
mod upserts;

use crate::machine::own_process_cpu;
use crate::results::{ResultRow, average, ratio};
use anyhow::{Context as _, ensure};
use disk_limits::DiskLimits;
use maintenance::MaintenanceThread;
use reads::CachedReads;
use rows::{BenchmarkTable, SHARD_COUNT};
use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};
use store::{Store, StoreConfig, StoreWriter, disk::RealDisk};

/// The sizes of the row cache. The first cache contains all rows, and the second one a part of
/// them.
const ROW_CACHES: [(u64, &str); 2] = [(1 << 30, "1 GiB"), (128 << 20, "128 MiB")];
/// The index size per row for which the store was designed.
const REFERENCE_INDEX_BYTES: f64 = 41.0;
/// The time per row of a restart from hint files on one core.
const REFERENCE_RESTART_PER_ROW: Duration = Duration::from_nanos(310);

/// Runs all benchmarks on a store with this number of rows.
pub fn measure(rows: u64, window: Duration) -> anyhow::Result<Vec<ResultRow>> {
    let scratch_dir = tempfile::Builder::new().prefix("atoll-benches-").tempdir()?;
    let limits = DiskLimits::measure(scratch_dir.path())?;
    let mut result_rows = limits.result_rows();
    let table = BenchmarkTable::new(rows);

    let (store, mut writer) = open_store(scratch_dir.path(), 0)?;
    let maintenance = MaintenanceThread::start(Arc::clone(&store));
    result_rows.push(upserts::load(&table, &mut writer)?);
    result_rows.push(measure_index(&store, rows)?);
    result_rows.push(upserts::measure_single_thread(&table, &mut writer, window, &limits)?);
    let (result_row, mut writer) = upserts::measure_with_disk_thread(&table, writer, window)?;
    result_rows.push(result_row);
    writer.log_commits()?;
    writer.sync()?;
    maintenance.stop();

    let uncached = CachedReads::measure(&store, &table, window)?;
    result_rows.extend(uncached.result_rows());
    result_rows.push(reads::measure_uncached(&store, &table, scratch_dir.path())?);
    drop((store, writer));
    for (bytes, name) in ROW_CACHES {
        let (store, writer) = open_store(scratch_dir.path(), bytes)?;
        let cached = CachedReads::measure(&store, &table, window)?;
        result_rows.extend(cached.result_rows_compared_with(&uncached, name));
        drop((store, writer));
    }
    result_rows.push(measure_restart("restart, files cached", scratch_dir.path(), rows)?);
    disk_limits::drop_page_cache(scratch_dir.path())?;
    result_rows.push(measure_restart("restart, files not cached", scratch_dir.path(), rows)?);
    Ok(result_rows)
}

fn open_store(path: &Path, row_cache_bytes: u64) -> anyhow::Result<(Arc<Store>, StoreWriter)> {
    let disk = RealDisk::open(path).context("open the scratch directory")?;
    let settings = StoreConfig { row_cache_bytes, ..StoreConfig::default() };
    let (store, writer, _) = Store::open(Arc::new(disk), settings)?;
    Ok((store, writer))
}

fn measure_index(store: &Store, rows: u64) -> anyhow::Result<ResultRow> {
    let indexed_rows: usize =
        (0..SHARD_COUNT).map(|shard| store.row_count(rows::shard_id(shard))).sum();
    ensure!(indexed_rows as u64 == rows, "the index contains {indexed_rows} of {rows} rows");
    let bytes = store.index_bytes() as f64 / rows as f64;
    let result_row = ResultRow::new("index").rate(bytes, "bytes/row");
    Ok(result_row.compared_with("design 41 bytes", bytes / REFERENCE_INDEX_BYTES))
}

fn measure_restart(name: &str, path: &Path, rows: u64) -> anyhow::Result<ResultRow> {
    let started = Instant::now();
    let cpu = own_process_cpu();
    let (store, writer) = open_store(path, 0)?;
    let elapsed = started.elapsed();
    let cpu = own_process_cpu() - cpu;
    let indexed_rows: usize =
        (0..SHARD_COUNT).map(|shard| store.row_count(rows::shard_id(shard))).sum();
    ensure!(
        indexed_rows as u64 == rows,
        "after a restart the index contains {indexed_rows} of {rows} rows"
    );
    drop(writer);
    let result_row =
        ResultRow::new(format!("{name}: {rows} rows")).rate(elapsed.as_secs_f64() * 1e3, "ms");
    let reference = REFERENCE_RESTART_PER_ROW.mul_f64(rows as f64);
    Ok(result_row
        .cpu(average(cpu, rows))
        .compared_with("prototype 0.31 µs/row", ratio(elapsed, reference)))
}
