//! Reads a few records of a topic without writing them, for `atoll ingest peek` and `atoll plan`.

use proto::id::SourcePartition;
use raft::placement::source::SourceState;
use std::time::Duration;
use tokio::time::timeout;
use transport::source_topic::{SourceTopic, SourceTopicError, TopicRecord};

/// How long to wait for the records of a partition.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads up to `limit` records, those of the lowest partition first. It begins at the checkpoints of
/// `state`. Without a state, or if all records are written, it reads the newest ones.
pub async fn read_sample(
    topic: &dyn SourceTopic,
    state: Option<&SourceState>,
    limit: usize,
) -> Result<Vec<(SourcePartition, TopicRecord)>, SourceTopicError> {
    let description = topic.describe().await?;
    let mut records = Vec::new();
    for partition in (0..description.partitions).map(SourcePartition) {
        let offsets = topic.offsets(partition).await?;
        let next = state.map_or(offsets.end, |state| {
            let checkpoint = state.checkpoints.get(&partition);
            let checkpoint = checkpoint.filter(|it| it.topic == description.identity);
            checkpoint.map_or(offsets.start, |checkpoint| checkpoint.next_offset)
        });
        let newest = offsets.end.saturating_sub(limit as u64);
        let first = next.min(newest).clamp(offsets.start, offsets.end);
        if first == offsets.end {
            continue;
        }
        let mut stream = topic.read(partition, first).await?;
        if let Ok(batch) = timeout(PARTITION_TIMEOUT, stream.next()).await {
            let batch = batch?.into_iter().map(|record| (partition, record));
            records.extend(batch.take(limit - records.len()));
        }
        if records.len() >= limit {
            break;
        }
    }
    Ok(records)
}
