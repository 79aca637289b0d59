//! Reads a few records of a topic without writing them, for `atoll ingest peek` and `atoll plan`.

use crate::topic::{SourceTopic, SourceTopicError, TopicRecord};
use proto::id::SourcePartition;
use raft::placement::source::SourceState;
use registry::source::positions::kafka_offset;
use std::{cmp::Reverse, ops::Range, time::Duration};
use tokio::time::timeout;

/// How long to wait for the records of a partition.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads up to `limit` records. It begins at the checkpoints of `state`, in the partition with the
/// largest lag: checkpoints are seconds old, so every busy partition has some. Without a state, or if
/// all records are written, it reads the newest ones, those of the lowest partition first.
pub async fn read_sample(
    topic: &dyn SourceTopic,
    state: Option<&SourceState>,
    limit: usize,
) -> Result<Vec<(SourcePartition, TopicRecord)>, SourceTopicError> {
    let description = topic.describe().await?;
    let partitions = (0..description.partitions).map(SourcePartition);
    let mut records = Vec::new();
    if let Some(state) = state {
        let mut unwritten = Vec::new();
        for partition in partitions.clone() {
            let offsets = topic.offsets(partition).await?;
            let checkpoint = state.checkpoints.get(&partition);
            let checkpoint =
                checkpoint.filter(|checkpoint| checkpoint.topic == description.identity);
            let next = checkpoint.map_or(0, |checkpoint| kafka_offset(checkpoint.next_offset));
            unwritten.push((partition, next.max(offsets.start)..offsets.end));
        }
        unwritten.sort_by_key(|(_, offsets)| Reverse(offsets.end.saturating_sub(offsets.start)));
        for (partition, offsets) in unwritten {
            if records.len() < limit && !offsets.is_empty() {
                records.extend(read_batch(topic, partition, offsets.start).await?);
            }
        }
    }
    if records.is_empty() {
        for partition in partitions {
            let offsets = topic.offsets(partition).await?;
            records.extend(read_newest(topic, partition, offsets, limit).await?);
            if records.len() >= limit {
                break;
            }
        }
    }
    records.truncate(limit);
    Ok(records)
}

/// Reads up to `limit` records near the end of a partition. The last offsets may be the markers and
/// aborted records of transactions, so it goes back further until it finds some.
async fn read_newest(
    topic: &dyn SourceTopic,
    partition: SourcePartition,
    offsets: Range<u64>,
    limit: usize,
) -> Result<Vec<(SourcePartition, TopicRecord)>, SourceTopicError> {
    let mut first = offsets.end;
    let mut distance = limit as u64;
    while first > offsets.start {
        first = offsets.end.saturating_sub(distance).max(offsets.start);
        let mut records = read_batch(topic, partition, first).await?;
        if !records.is_empty() {
            return Ok(records.split_off(records.len().saturating_sub(limit)));
        }
        distance = distance.saturating_mul(8).max(1);
    }
    Ok(Vec::new())
}

/// Reads one batch from `offset`. It is empty if the partition does not answer in time.
async fn read_batch(
    topic: &dyn SourceTopic,
    partition: SourcePartition,
    offset: u64,
) -> Result<Vec<(SourcePartition, TopicRecord)>, SourceTopicError> {
    let mut stream = topic.read(partition, offset).await?;
    let batch = timeout(PARTITION_TIMEOUT, stream.next()).await;
    let batch = batch.unwrap_or(Ok(Vec::new()))?.into_iter();
    Ok(batch.map(|record| (partition, record)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::{MemoryTopics, SourceTopicConfig, TopicProvider as _};
    use raft::placement::source::SourceCheckpoint;

    #[tokio::test]
    async fn sample_begins_at_the_checkpoint_with_the_largest_lag() {
        let topics = MemoryTopics::default();
        topics.create("clicks", 2);
        for partition in [0, 1].repeat(5).into_iter().map(SourcePartition) {
            let record = TopicRecord::default();
            topics.publish("clicks", partition, record).unwrap();
        }
        let config = SourceTopicConfig {
            name: "clicks".to_owned(),
            brokers: Err(anyhow::anyhow!("no brokers")),
            group: String::new(),
            dead_letter_topic: String::new(),
            owns_dead_letter_topic: true,
            dead_letter_retention: kafka::retention::TopicRetention::from_millis(0),
            owner: String::new(),
        };
        let topic = topics.open(config).unwrap();
        let identity = topic.describe().await.unwrap().identity;
        let checkpoint = |next_offset| SourceCheckpoint {
            read_mark: None,
            key_checks: Default::default(),
            seen_features: Default::default(),
            whole_rows: Default::default(),
            events: None,
            topic: identity.clone(),
            next_offset,
            replay: 0,
            known_partitions: 2,
        };
        for (next_offsets, expected) in [
            ([5, 4], &[(1, 4)][..]),
            ([4, 1], &[(1, 1), (1, 2)]),
            ([4, 4], &[(0, 4), (1, 4)]),
            ([5, 5], &[(0, 3), (0, 4)]),
        ] {
            let partitions = (0..).map(SourcePartition);
            let state = SourceState {
                checkpoints: partitions.zip(next_offsets.map(checkpoint)).collect(),
                ..SourceState::default()
            };
            let records = read_sample(&*topic, Some(&state), 2).await.unwrap();
            let places: Vec<_> =
                records.iter().map(|(partition, record)| (partition.0, record.offset)).collect();
            assert_eq!(places, expected, "{next_offsets:?}");
        }
    }
}
