//! Fetches the records of a reader: finds its first offset, checks that Kafka has lost none, and
//! replaces their offsets by positions (`registry::source::positions`).

use super::{PartitionReader, ReadPosition};
use crate::{
    assignment::StartPosition,
    losses::{PartitionLog, describe_loss},
    topic::{SourceTopicError, TopicRecord},
};
use raft::placement::source::ReadMark;
use registry::source::positions::{RecordLoss, kafka_offset};
use std::cmp::Ordering;

/// Why a reader must open its partition again.
pub(super) enum FetchError {
    Topic(SourceTopicError),
    /// The partition has another leader, which may have truncated it.
    NewLeader,
    Loss(RecordLoss),
}

impl From<SourceTopicError> for FetchError {
    fn from(error: SourceTopicError) -> Self {
        Self::Topic(error)
    }
}

impl PartitionReader {
    /// Returns the next records, or none at the end of the partition.
    pub(super) async fn read(
        &self,
        position: &mut ReadPosition,
    ) -> Result<Vec<TopicRecord>, FetchError> {
        if position.stream.is_none() {
            self.open(position).await?;
        }
        loop {
            let stream = position.stream.as_mut().expect("the stream was just opened");
            let mut records = stream.next().await?;
            for record in &mut records {
                record.offset = self.losses.position_of(record.offset);
            }
            let Some(last) = records.last() else { return Ok(records) };
            let mark = position.mark.get_or_insert(ReadMark {
                next_position: 0,
                leader_epoch: last.leader_epoch,
                written_millis: None,
            });
            if last.leader_epoch > mark.leader_epoch {
                position.unchecked_epoch = last.leader_epoch;
                return Err(FetchError::NewLeader);
            }
            mark.next_position = mark.next_position.max(last.offset + 1);
            records.retain(|record| record.millis().is_none_or(|at| at >= self.earliest_millis));
            if !records.is_empty() {
                return Ok(records);
            }
        }
    }

    /// Moves the checkpoint to the end of a partition whose records are all written. Otherwise the
    /// markers of transactions would count as unread records once Kafka deletes them.
    pub(super) fn skip_to_end(&self, position: &mut ReadPosition, end_offset: u64) {
        let end = self.losses.position_of(end_offset);
        let next = position.next_offset();
        if end <= next {
            return;
        }
        if let Some(mark) = position.mark.as_mut().filter(|mark| mark.next_position >= next) {
            mark.next_position = mark.next_position.max(end);
        }
        position.offset = StartPosition::Offset(end);
        self.advance(position, &[]);
    }

    /// If this fails, the supervisor will replace the reader by one of the new topic.
    pub(super) async fn check_same_topic(&self) -> Result<(), SourceTopicError> {
        if self.topic.describe().await?.identity != self.assignment.topic {
            return Err(SourceTopicError("the topic was deleted and created again".into()));
        }
        Ok(())
    }

    async fn open(&self, position: &mut ReadPosition) -> Result<(), FetchError> {
        if self.follows_unfinished_topic
            && !self.losses.follows_deleted_topic
            && self.environment.catalogs.borrow().registry().has_safe_defaults()
        {
            return Err(FetchError::Loss(RecordLoss::DeletedTopic));
        }
        let (wanted, latest) = match position.offset {
            StartPosition::Offset(next) => (u64::MAX, Some(next)),
            StartPosition::Beginning => (0, position.mark.map(|mark| mark.next_position)),
            StartPosition::Time { millis, latest_offset } => {
                (self.find_position_at(millis).await?, latest_offset)
            }
        };
        let offsets = self.topic.offsets(self.partition).await?;
        let oldest = self.losses.position_of(offsets.start);
        let mut next = wanted.max(oldest).min(latest.unwrap_or(u64::MAX));
        // Earlier releases left a checkpoint before the markers of transactions, but moved the offset of
        // the consumer group past them. That offset shows whether Kafka has deleted anything else.
        if next < oldest
            && self.old_checkpoint == Some(next)
            && self.topic.committed_offset(self.partition).await? >= Some(offsets.start)
        {
            next = oldest;
        }
        let doubtful_mark = position.mark.filter(|mark| {
            position.unchecked_epoch.is_some() || kafka_offset(mark.next_position) > offsets.end
        });
        let log = PartitionLog {
            topic: &*self.topic,
            partition: self.partition,
            offsets,
            accepted: &self.losses,
        };
        let mut offset = self.losses.offset_of(next).max(log.offsets.start);
        if let Some(loss) = log.find_loss(next, doubtful_mark).await? {
            self.check_same_topic().await?;
            if self.environment.catalogs.borrow().registry().has_safe_defaults() {
                position.offset = StartPosition::Offset(next);
                self.publish_mark(position);
                let checkpoint = position.checkpoint();
                self.progress.stop_at(self.partition, &self.assignment, checkpoint);
                return Err(FetchError::Loss(loss));
            }
            // The earlier format cannot record a loss, so nobody could resume the source. Its
            // checkpoints also stay before the markers of transactions, whose expiry loses nothing.
            let source = &self.plan.source.name;
            tracing::error!(%source, "{}", describe_loss(self.partition, loss));
            position.mark = None;
            position.unchecked_epoch = None;
            offset = log.offsets.start;
        }
        if let Some(mark) = &mut position.mark {
            mark.leader_epoch = mark.leader_epoch.max(position.unchecked_epoch.take());
        }
        let end = self.losses.position_of(log.offsets.end);
        position.repeats_before = position.repeats_before.min(end);
        position.offset = StartPosition::Offset(self.losses.position_of(offset));
        self.advance(position, &[]);
        position.stream = Some(self.topic.read(self.partition, offset).await?);
        Ok(())
    }

    /// The position of the first record of this time or later. For the start of a source with
    /// `start: latest`, the stored position counts, because timestamps need not be in order.
    async fn find_position_at(&self, millis: u64) -> Result<u64, SourceTopicError> {
        let found = self.losses.position_of(self.topic.offset_at(self.partition, millis).await?);
        let source = &self.plan.source;
        let Some(first) = source.first_position(&self.assignment.topic.id, self.partition) else {
            return Ok(found);
        };
        Ok(match Some(millis).cmp(&source.start_millis()) {
            Ordering::Less => found.min(first),
            Ordering::Equal => first,
            Ordering::Greater => found.max(first),
        })
    }
}
