//! One writer for each shard. It writes one row again and again, to measure for how long no write
//! of the shard is acknowledged.

use super::{WORKLOAD_SCHEMA, load_context::LoadContext};
use anyhow::{Result, ensure};
use proto::{
    id::{FeatureId, ShardId},
    time::EventTime,
};
use sim::{
    client::WriteCompletion,
    history::{HexBytes, RecordedRowChange, RecordedRowWrite},
    workload::WorkloadView,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The view of the rows.
pub const VIEW: WorkloadView = WorkloadView::Notes;
/// The timeout of a call. After it the writer tries the next gateway.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two writes. Without faults it determines the write gap.
const PAUSE: Duration = Duration::from_millis(400);
/// The maximum number of keys that are tried for each shard. With 64 shards, about 300 keys are
/// enough for all of them.
const MAX_KEYS_PER_SHARD: u64 = 40;

/// Finds a row in each shard. It writes rows, because the token of a write contains the shard.
pub async fn find_rows(context: &LoadContext, shard_count: u16) -> Result<Vec<u64>> {
    let mut rows_by_shard: BTreeMap<ShardId, u64> = BTreeMap::new();
    let first_row = context.config.key_count;
    for row in first_row..first_row + u64::from(shard_count) * MAX_KEYS_PER_SHARD {
        if rows_by_shard.len() == usize::from(shard_count) {
            break;
        }
        let mut client = context.create_client(0, &format!("finder {row}"))?;
        let request_id_seed = context.random_for(&format!("finder {row}")).next_u128();
        let wall_micros = context.clock.wall_micros();
        client
            .write(request_id_seed, vec![build_row_write(row, 0, wall_micros)], wall_micros / 1_000)
            .await?;
        for (stream, _) in client.token().streams() {
            rows_by_shard.entry(stream.shard).or_insert(row);
        }
    }
    ensure!(
        rows_by_shard.len() == usize::from(shard_count),
        "found rows in only {} of {shard_count} shards; check that write responses contain tokens",
        rows_by_shard.len()
    );
    Ok(rows_by_shard.into_values().collect())
}

/// Writes until the load ends.
pub async fn run(context: Arc<LoadContext>, writer: usize, row: u64) -> Result<()> {
    let name = format!("steady {row}");
    let mut client = context.create_multi_gateway_client(&name)?.with_call_timeout(CALL_TIMEOUT);
    let mut random = context.random_for(&name);
    client.select_gateway(writer % context.gateway_count());
    // Random pauses distribute the writes of all writers over time.
    context.pause(PAUSE.mul_f64(random.next_below(100) as f64 / 100.0)).await;
    for count in 1.. {
        if context.is_load_over() {
            break;
        }
        let wall_micros = context.clock.wall_micros();
        let rows = vec![build_row_write(row, count, wall_micros)];
        let sent_at = context.clock.now();
        let completion = client.write(random.next_u128(), rows, wall_micros / 1_000).await?;
        if completion == WriteCompletion::Acknowledged {
            context.record_ack(writer, sent_at);
        }
        context.pause(PAUSE).await;
    }
    Ok(())
}

/// Builds a write with a unique value, which consists of the row number and the number of the
/// write.
fn build_row_write(row: u64, write_number: u64, wall_micros: u64) -> RecordedRowWrite {
    let value = HexBytes::from_slice(&(row << 32 | write_number).to_le_bytes());
    RecordedRowWrite {
        row: WORKLOAD_SCHEMA.row(VIEW, row),
        event_time: EventTime::saturating(wall_micros),
        change: RecordedRowChange::Set(vec![(FeatureId(0), Some(value))]),
    }
}
