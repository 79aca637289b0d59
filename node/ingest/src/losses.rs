//! Finds out whether Kafka has lost records of a partition: whether it has deleted some before they
//! were read, has truncated the partition behind a reader, or has replaced the whole topic.
//!
//! A reader that finds a loss stops its source. Resuming the source accepts the loss, which the
//! registry then stores (`registry::source::positions`).

use crate::topic::{SourceTopic, SourceTopicError, TopicDescription, TopicRecord};
use futures::future::try_join_all;
use proto::id::SourcePartition;
use raft::placement::source::{ReadMark, SourcePause, SourceState};
use registry::source::{
    Source,
    positions::{PartitionLosses, RecordLoss, TopicLosses, kafka_offset},
};
use std::ops::Range;

/// The beginning of the reason for which a loss stops a source.
pub const LOSS_REASON: &str = "Kafka has lost records";

/// What resuming a source accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundLosses {
    pub topic_id: String,
    /// It has no losses if those that stopped the source have turned out to be none.
    pub found: TopicLosses,
}

pub fn is_stopped_by_loss(state: &SourceState) -> bool {
    matches!(&state.pause, Some(SourcePause::Refused { reason }) if reason.starts_with(LOSS_REASON))
}

/// The loss for which the source was stopped before a restore or a move, and the start of its gap.
/// A partition that has a checkpoint is compared with the topic instead.
pub fn find_inherited_loss(
    source: &Source,
    state: &SourceState,
    topic_id: &str,
    partition: SourcePartition,
) -> Option<(RecordLoss, u64)> {
    if state.checkpoints.contains_key(&partition) {
        return None;
    }
    let unaccepted = source.unaccepted_losses(topic_id)?;
    Some((*unaccepted.losses.get(&partition)?, unaccepted.since_millis))
}

/// Compares all checkpoints of a source with its topic.
pub async fn find_losses(
    topic: &dyn SourceTopic,
    source: &Source,
    state: &SourceState,
) -> Result<Option<FoundLosses>, SourceTopicError> {
    let TopicDescription { identity, partitions } = topic.describe().await?;
    let mut checks = Vec::new();
    for (&partition, checkpoint) in &state.checkpoints {
        if checkpoint.topic.name != identity.name || partition.0 >= partitions {
            continue;
        }
        let accepted = source.losses(&identity.id, partition);
        let is_replaced = checkpoint.topic.id != identity.id;
        checks.push(async move {
            let loss = if is_replaced {
                (!accepted.follows_deleted_topic).then_some(RecordLoss::DeletedTopic)
            } else {
                let offsets = topic.offsets(partition).await?;
                let log = PartitionLog { topic, partition, offsets, accepted: &accepted };
                let mark = checkpoint.read_mark.map(|mark| limit_to_survivors(mark, &accepted));
                log.find_loss(checkpoint.next_offset, mark).await?
            };
            let written_millis = checkpoint.read_mark.and_then(|mark| mark.written_millis);
            let since_millis = written_millis.or(source.topic_since_millis).unwrap_or(0);
            Ok::<_, SourceTopicError>(loss.map(|loss| (partition, loss, since_millis)))
        });
    }
    let mut found: Vec<_> = try_join_all(checks).await?.into_iter().flatten().collect();
    found.extend((0..partitions).map(SourcePartition).filter_map(|partition| {
        let (loss, since_millis) = find_inherited_loss(source, state, &identity.id, partition)?;
        Some((partition, loss, since_millis))
    }));
    let since_millis = found.iter().map(|(_, _, since_millis)| *since_millis).min();
    let recorded_millis = source.unaccepted_losses(&identity.id).map(|stop| stop.since_millis);
    let losses = found.into_iter().map(|(partition, loss, _)| (partition, loss)).collect();
    Ok(since_millis.or(recorded_millis).map(|since_millis| FoundLosses {
        topic_id: identity.id,
        found: TopicLosses { losses, since_millis },
    }))
}

/// Moves a mark back before the records that accepted truncations have removed.
pub fn limit_to_survivors(mark: ReadMark, accepted: &PartitionLosses) -> ReadMark {
    let offset = accepted.offset_of(mark.next_position);
    if offset == kafka_offset(mark.next_position) {
        return mark;
    }
    ReadMark { next_position: accepted.position_of(offset), ..mark }
}

/// Says why a source stops.
pub fn describe_loss(partition: SourcePartition, loss: RecordLoss) -> String {
    match loss {
        RecordLoss::Deleted { before } => format!(
            "{LOSS_REASON} of partition {partition}: it deleted those before offset {} before Atoll \
             had read all of them",
            kafka_offset(before)
        ),
        RecordLoss::Truncated { at } => format!(
            "{LOSS_REASON} of partition {partition}: it truncated the partition at offset {}, and \
             Atoll may not have read all that followed",
            kafka_offset(at)
        ),
        RecordLoss::DeletedTopic => format!(
            "{LOSS_REASON} of partition {partition}: the topic was deleted and created again, and \
             Atoll may not have read all of the old one"
        ),
    }
}

/// A partition that nobody is reading through `topic`.
pub struct PartitionLog<'a> {
    pub topic: &'a dyn SourceTopic,
    pub partition: SourcePartition,
    /// See [`SourceTopic::offsets`].
    pub offsets: Range<u64>,
    pub accepted: &'a PartitionLosses,
}

impl PartitionLog<'_> {
    /// Checks whether a reader can continue at `position`. A `mark` also reveals a truncation after
    /// which the partition has grown again, but that takes further requests.
    pub async fn find_loss(
        &self,
        position: u64,
        mark: Option<ReadMark>,
    ) -> Result<Option<RecordLoss>, SourceTopicError> {
        if let Some(mark) = mark
            && let Some(offset) = self.find_divergence(mark).await?
        {
            return Ok(Some(self.accepted.truncation_at(offset)));
        }
        let offset = self.accepted.offset_of(position);
        if offset > self.offsets.end {
            return Ok(Some(self.accepted.truncation_at(self.offsets.end)));
        }
        let is_accepted = self.accepted.position_of(offset) < self.accepted.deleted_before;
        if offset < self.offsets.start && !is_accepted {
            let before = self.accepted.position_of(self.offsets.start);
            return Ok(Some(RecordLoss::Deleted { before }));
        }
        Ok(None)
    }

    /// Finds the offset from which the partition differs from what was read. Only a new leader
    /// truncates, so the records that replace the lost ones have a later epoch than the mark.
    async fn find_divergence(&self, mark: ReadMark) -> Result<Option<u64>, SourceTopicError> {
        let read_end = kafka_offset(mark.next_position);
        let was_read = |record: TopicRecord| {
            record.offset < read_end && record.leader_epoch <= mark.leader_epoch
        };
        let mut low = self.offsets.start;
        let mut high = read_end.min(self.offsets.end);
        // This binary search begins with small steps from the end, where it usually succeeds.
        let mut step = 1_u64;
        while low < high {
            let offset = high.saturating_sub(step).max(low.midpoint(high));
            if self.read_one(offset).await?.is_some_and(was_read) {
                low = offset + 1;
            } else {
                high = offset;
            }
            step = step.saturating_mul(2);
        }
        // Compaction and the markers of transactions leave offsets without a record too.
        let is_truncated = self.offsets.end < read_end
            || low < read_end
                && self.read_one(low).await?.is_some_and(|record| record.offset < read_end);
        Ok(is_truncated.then_some(low))
    }

    /// The epoch of the partition's last record. Markers and aborted records may follow that record.
    pub async fn find_newest_epoch(&self) -> Result<Option<i32>, SourceTopicError> {
        let Range { start, end } = self.offsets;
        let mut offset = end;
        let mut step = 2_u64;
        while offset > start {
            offset = end.saturating_sub(step).max(start);
            step = step.saturating_mul(16);
            let mut stream = self.topic.read(self.partition, offset).await?;
            let mut last = None;
            while let Some(record) = stream.next().await?.pop() {
                if record.offset + 1 >= end {
                    return Ok(record.leader_epoch);
                }
                last = Some(record);
            }
            if let Some(last) = last {
                return Ok(last.leader_epoch);
            }
        }
        Ok(None)
    }

    /// The first record at or after an offset.
    async fn read_one(&self, offset: u64) -> Result<Option<TopicRecord>, SourceTopicError> {
        let mut stream = self.topic.read(self.partition, offset).await?;
        Ok(stream.next().await?.into_iter().next())
    }
}
