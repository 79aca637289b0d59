//! Measures batch reads of 51 keys: from the page cache, from the disk, and from
//! the store's row cache.

use super::{
    disk_limits::drop_page_cache,
    rows::{self, BenchmarkTable, SHARD_COUNT},
};
use crate::machine::thread_cpu;
use crate::results::{Latencies, ResultRow, average, ratio};
use anyhow::ensure;
use cli::demo::lookups::FastRandom;
use proto::key::EntityKey;
use std::{
    path::Path,
    time::{Duration, Instant},
};
use store::{ReadRequest, StagingBuffer, Store};

const KEYS_PER_BATCH: usize = 51;
const UNCACHED_BATCH_COUNT: u64 = 100;
/// The latencies of the prototype for a batch of cached rows.
const REFERENCE_ZIPF: Duration = Duration::from_micros(41);
const REFERENCE_UNIFORM: Duration = Duration::from_micros(49);
/// The latency of 51 sequential reads from the disk.
const REFERENCE_UNCACHED: Duration = Duration::from_micros(1_900);

/// The cost of batches of reads.
struct ReadMeasurement {
    latencies: Latencies,
    cpu_per_batch: Duration,
}

/// The measurements of batches whose rows are all in memory.
pub struct CachedReads {
    zipf: ReadMeasurement,
    uniform: ReadMeasurement,
}

impl CachedReads {
    /// Reads each row first, so that it is cached, and then measures.
    pub fn measure(
        store: &Store,
        table: &BenchmarkTable,
        window: Duration,
    ) -> anyhow::Result<Self> {
        let mut reader = BatchReader::new(store);
        // The row cache admits a row only when it is read a second time.
        for from in (0..table.row_count).step_by(KEYS_PER_BATCH) {
            let keys: Vec<u64> =
                (from..(from + KEYS_PER_BATCH as u64).min(table.row_count)).collect();
            reader.read(&keys)?;
            reader.read(&keys)?;
        }
        let mut random = FastRandom::new(8);
        let uniform =
            measure_cached_batches(&mut reader, window, || random.next_below(table.row_count))?;
        let mut draw = FastRandom::new(9);
        let zipf = measure_cached_batches(&mut reader, window, || {
            random_zipf_row(&mut draw, table.row_count)
        })?;
        Ok(Self { zipf, uniform })
    }

    /// The results as rows of the table, compared with the prototype.
    pub fn result_rows(&self) -> Vec<ResultRow> {
        let ratio = |measured: &ReadMeasurement, reference| {
            ratio(measured.latencies.quantile(0.5), reference)
        };
        let zipf = &self.zipf;
        let uniform = &self.uniform;
        vec![
            to_result_row("51 keys in the page cache, zipf", zipf)
                .compared_with("prototype 41 µs", ratio(zipf, REFERENCE_ZIPF)),
            to_result_row("51 keys in the page cache, uniform", uniform)
                .compared_with("prototype 49 µs", ratio(uniform, REFERENCE_UNIFORM)),
        ]
    }

    /// The results of a store with a row cache, compared with those of a store without it.
    pub fn result_rows_compared_with(&self, uncached: &Self, cache_size: &str) -> Vec<ResultRow> {
        let pairs =
            [("zipf", &self.zipf, &uncached.zipf), ("uniform", &self.uniform, &uncached.uniform)];
        let result_row =
            |(keys, with_cache, without_cache): (&str, &ReadMeasurement, &ReadMeasurement)| {
                to_result_row(&format!("51 keys, row cache of {cache_size}, {keys}"), with_cache)
                    .compared_with(
                        "CPU in the page cache",
                        ratio(with_cache.cpu_per_batch, without_cache.cpu_per_batch),
                    )
            };
        pairs.map(result_row).into()
    }
}

fn to_result_row(name: &str, measurement: &ReadMeasurement) -> ResultRow {
    let rate = measurement.latencies.mean().as_secs_f64().recip();
    ResultRow::new(name)
        .rate(rate, "batches/s")
        .latency(&measurement.latencies)
        .cpu(measurement.cpu_per_batch)
}

/// Measures reads of rows that are not in memory.
pub fn measure_uncached(
    store: &Store,
    table: &BenchmarkTable,
    path: &Path,
) -> anyhow::Result<ResultRow> {
    let mut draw = FastRandom::new(10);
    let measurement = measure_uncached_batches(&mut BatchReader::new(store), path, || {
        draw.next_below(table.row_count)
    })?;
    let ratio = ratio(measurement.latencies.quantile(0.5), REFERENCE_UNCACHED);
    Ok(to_result_row("51 keys not cached, uniform", &measurement)
        .compared_with("51 × 37 µs disk reads", ratio))
}

/// Returns a random row with a zipf distribution: the n-th most popular row is selected 1/n times
/// as often as the most popular one.
fn random_zipf_row(random: &mut FastRandom, rows: u64) -> u64 {
    let unit = random.next_below(1 << 53) as f64 / (1_u64 << 53) as f64;
    let rank = (rows as f64).powf(unit) as u64;
    // Popular rows must not be stored next to each other.
    rank.wrapping_mul(0x9e37_79b9_7f4a_7c15) % rows
}

fn measure_cached_batches(
    reader: &mut BatchReader<'_>,
    window: Duration,
    mut next_key: impl FnMut() -> u64,
) -> anyhow::Result<ReadMeasurement> {
    let mut latencies = Latencies::default();
    let started = Instant::now();
    let mut cpu = Duration::ZERO;
    while started.elapsed() < window {
        let keys: Vec<u64> = (0..KEYS_PER_BATCH).map(|_| next_key()).collect();
        let start = Instant::now();
        let before = thread_cpu();
        reader.read(&keys)?;
        cpu += thread_cpu() - before;
        latencies.record(start.elapsed());
    }
    Ok(ReadMeasurement { cpu_per_batch: average(cpu, latencies.count()), latencies })
}

fn measure_uncached_batches(
    reader: &mut BatchReader<'_>,
    path: &Path,
    mut next_key: impl FnMut() -> u64,
) -> anyhow::Result<ReadMeasurement> {
    let mut latencies = Latencies::default();
    let mut cpu = Duration::ZERO;
    for _ in 0..UNCACHED_BATCH_COUNT {
        let keys: Vec<u64> = (0..KEYS_PER_BATCH).map(|_| next_key()).collect();
        drop_page_cache(path)?;
        let start = Instant::now();
        let before = thread_cpu();
        reader.read(&keys)?;
        cpu += thread_cpu() - before;
        latencies.record(start.elapsed());
    }
    Ok(ReadMeasurement { latencies, cpu_per_batch: average(cpu, UNCACHED_BATCH_COUNT) })
}

struct BatchReader<'a> {
    store: &'a Store,
    staging: StagingBuffer,
}

impl<'a> BatchReader<'a> {
    fn new(store: &'a Store) -> Self {
        Self { store, staging: StagingBuffer::new() }
    }

    /// Reads the rows of `keys`, and checks that each row has the expected value.
    fn read(&mut self, keys: &[u64]) -> anyhow::Result<()> {
        let encoded_keys: Vec<EntityKey> = keys.iter().map(|n| rows::entity_key(*n)).collect();
        let requests: Vec<ReadRequest<'_>> = keys
            .iter()
            .zip(&encoded_keys)
            .map(|(n, key)| ReadRequest {
                shard: rows::shard_id(n % SHARD_COUNT),
                row_set_index: 0,
                hash: rows::index_hash(key),
                key: key.as_bytes(),
            })
            .collect();
        self.store.read_batch(&requests, &[rows::VIEW], &mut self.staging);
        for (index, n) in keys.iter().enumerate() {
            let is_correct = self.staging.record(index).is_some_and(|record| {
                record.bytes()[record.fixed_area_offset()..].starts_with(&n.to_le_bytes())
            });
            ensure!(is_correct, "row {n} is {:?}", self.staging.rows()[index].state);
        }
        Ok(())
    }
}
