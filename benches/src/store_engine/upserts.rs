//! Measures durable upserts. As on a primary without secondaries, each batch is compared with the
//! index, encoded, appended, written, synced and committed.

use super::{
    disk_limits::DiskLimits,
    rows::{self, BenchmarkTable, SHARD_COUNT, VIEW},
};
use crate::machine::own_process_cpu;
use crate::results::{Latencies, ResultRow, average, ratio};
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use cli::demo::lookups::FastRandom;
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind},
    hlc::Hlc,
    id::{Epoch, Incarnation, Position, RegionId, ResidencyId, Sequence, ShardId},
    record,
    request::{RequestId, RequestPartNumber},
};
use std::{
    sync::mpsc,
    thread,
    time::{Duration, Instant, SystemTime},
};
use store::{RowPresence, StoreWriteBatch, StoreWriter};

const BATCH_ROWS: u64 = 100;
const LOAD_BATCH_ROWS: u64 = 1_000;
/// The number of rows per second that the prototype wrote in batches of 100.
const REFERENCE_ROWS_PER_SECOND: f64 = 187_000.0;
const REFERENCE_LOAD_ROWS_PER_SECOND: f64 = 345_000.0;

/// The position of the last entry that a batch appended to each shard.
type LastPositions = Vec<(ShardId, Position)>;

/// Writes every row once, with 1,000 rows per sync.
pub fn load(table: &BenchmarkTable, writer: &mut StoreWriter) -> anyhow::Result<ResultRow> {
    let started = Instant::now();
    let cpu = own_process_cpu();
    let mut first_row = 0;
    while first_row < table.row_count {
        let end_row = (first_row + LOAD_BATCH_ROWS).min(table.row_count);
        let last_positions =
            append_rows(table, writer, &(first_row..end_row).collect::<Vec<_>>(), 1)?;
        writer.sync()?;
        commit_entries(writer, &last_positions)?;
        first_row = end_row;
    }
    let rate = table.row_count as f64 / started.elapsed().as_secs_f64();
    let result_row = ResultRow::new("load, 1,000 rows per sync").rate(rate, "rows/s");
    let result_row = result_row.cpu(average(own_process_cpu() - cpu, table.row_count));
    Ok(result_row.compared_with("prototype 345,000", rate / REFERENCE_LOAD_ROWS_PER_SECOND))
}

/// Writes one batch after the other on one thread.
pub fn measure_single_thread(
    table: &BenchmarkTable,
    writer: &mut StoreWriter,
    window: Duration,
    limits: &DiskLimits,
) -> anyhow::Result<ResultRow> {
    let mut random = FastRandom::new(5);
    let mut latencies = Latencies::default();
    let started = Instant::now();
    let cpu = own_process_cpu();
    let mut event_time = 2;
    while started.elapsed() < window {
        let keys = random_keys(table, &mut random);
        let start = Instant::now();
        let last_positions = append_rows(table, writer, &keys, event_time)?;
        writer.sync()?;
        commit_entries(writer, &last_positions)?;
        latencies.record(start.elapsed());
        event_time += 1;
    }
    let rows = latencies.count() * BATCH_ROWS;
    let rate = rows as f64 / started.elapsed().as_secs_f64();
    let limit = ratio(latencies.quantile(0.5), limits.median_append());
    let name = format!("durable upserts, 100 rows per sync ({limit:.1} × the disk's p50)");
    let result_row = ResultRow::new(name).rate(rate, "rows/s").latency(&latencies);
    let result_row = result_row.cpu(average(own_process_cpu() - cpu, rows));
    Ok(result_row.compared_with("prototype 187,000", rate / REFERENCE_ROWS_PER_SECOND))
}

/// Like [`measure_single_thread`], but a second thread writes and syncs a batch while this thread
/// prepares the next one.
pub fn measure_with_disk_thread(
    table: &BenchmarkTable,
    mut writer: StoreWriter,
    window: Duration,
) -> anyhow::Result<(ResultRow, StoreWriter)> {
    let (to_disk, batches) = mpsc::channel::<StoreWriteBatch>();
    let (result_sender, from_disk) = mpsc::channel();
    let disk_thread = thread::spawn(move || {
        for mut batch in batches {
            let result = batch.write().and_then(|()| batch.sync());
            if result_sender.send(result).is_err() {
                break;
            }
        }
    });
    let mut random = FastRandom::new(6);
    let mut latencies = Latencies::default();
    let started = Instant::now();
    let cpu = own_process_cpu();
    let mut event_time = 1 << 40;
    let mut in_flight: Option<(LastPositions, Instant)> = None;
    loop {
        let is_last = started.elapsed() >= window;
        let keys = if is_last { Vec::new() } else { random_keys(table, &mut random) };
        let start = Instant::now();
        let last_positions = append_rows(table, &mut writer, &keys, event_time)?;
        let batch = writer.take_batch();
        if let Some((last_positions, start)) = in_flight.take() {
            let result = from_disk.recv().context("the disk thread ended")?;
            writer.note_synced(result?);
            commit_entries(&mut writer, &last_positions)?;
            latencies.record(start.elapsed());
        }
        if is_last {
            break;
        }
        to_disk.send(batch).context("the disk thread ended")?;
        in_flight = Some((last_positions, start));
        event_time += 1;
    }
    drop(to_disk);
    disk_thread.join().expect("the disk thread does not panic");
    let rows = latencies.count() * BATCH_ROWS;
    let rate = rows as f64 / started.elapsed().as_secs_f64();
    let result_row =
        ResultRow::new("durable upserts, synced on a second thread").rate(rate, "rows/s");
    let result_row = result_row.latency(&latencies).cpu(average(own_process_cpu() - cpu, rows));
    Ok((result_row.compared_with("prototype 187,000", rate / REFERENCE_ROWS_PER_SECOND), writer))
}

fn random_keys(table: &BenchmarkTable, random: &mut FastRandom) -> Vec<u64> {
    (0..BATCH_ROWS).map(|_| random.next_below(table.row_count)).collect()
}

/// Appends the rows `keys` with the event time `event_time`, as one entry for each shard.
fn append_rows(
    table: &BenchmarkTable,
    writer: &mut StoreWriter,
    keys: &[u64],
    event_time: u64,
) -> anyhow::Result<LastPositions> {
    let millis = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis();
    let write_time = Hlc::from_millis(u64::try_from(millis)?);
    let mut keys_by_shard: [Vec<u64>; SHARD_COUNT as usize] = Default::default();
    for n in keys {
        keys_by_shard[usize::try_from(n % SHARD_COUNT)?].push(*n);
    }
    let mut encoded_entries: Vec<Bytes> = Vec::new();
    let mut last_positions = LastPositions::new();
    for (shard_number, keys) in (0..).zip(&keys_by_shard).filter(|(_, keys)| !keys.is_empty()) {
        let shard = rows::shard_id(shard_number);
        let position = writer.log_end(shard).position.next();
        let mut builder = EntryBuilder::new(build_entry_header(shard, position, write_time));
        for n in keys {
            let key = rows::entity_key(*n);
            let hash = rows::index_hash(&key);
            check_old_row(writer, shard, hash, event_time)?;
            let mut bytes = table.encode_record(*n, &key, write_time, event_time);
            record::seal(&mut bytes, position);
            builder.push(&bytes);
        }
        encoded_entries.push(builder.finish());
        last_positions.push((shard, position));
    }
    writer.append(&encoded_entries)?;
    Ok(last_positions)
}

/// Checks in the index that the old row is not newer. In this case the merge rule does not need to
/// read it.
fn check_old_row(
    writer: &StoreWriter,
    shard: ShardId,
    hash: u64,
    event_time: u64,
) -> anyhow::Result<()> {
    match writer.store().check_presence(shard, VIEW, hash) {
        RowPresence::Absent => {}
        RowPresence::Full(old) => ensure!(old.micros() <= event_time, "the old row is newer"),
        RowPresence::Unknown => {
            anyhow::bail!("the index does not know the version of a complete row")
        }
    }
    Ok(())
}

fn build_entry_header(shard: ShardId, position: Position, write_time: Hlc) -> EntryHeader {
    EntryHeader {
        shard,
        origin: RegionId(1),
        kind: EntryKind::Rows,
        epoch: Epoch(1),
        previous_epoch: Epoch(1),
        position,
        incarnation: Incarnation(1),
        residency: ResidencyId(1),
        part: RequestPartNumber(shard.0),
        sequence: Sequence(position.0),
        hlc: write_time,
        request: RequestId::from_parts(write_time.millis(), u128::from(position.0)),
        transport_position: 0,
    }
}

fn commit_entries(writer: &mut StoreWriter, last_positions: &LastPositions) -> anyhow::Result<()> {
    for (shard, position) in last_positions {
        writer.commit(*shard, *position)?;
    }
    Ok(())
}
