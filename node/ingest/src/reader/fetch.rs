//! Fetches the records of a reader: finds its first offset, checks that Kafka has lost none, and
//! replaces their offsets by positions (`registry::source::positions`).

use super::{PartitionReader, ReadPosition};
use crate::{
    assignment::StartPosition,
    losses::{PartitionLog, describe_loss},
    takeover::Takeover,
    topic::{SourceTopicError, TopicRecord},
};
use raft::placement::source::{ReadMark, SourceCheckpoint, WriteBound};
use registry::source::positions::{RecordLoss, TopicFact, count_truncations, kafka_offset};
use std::cmp::Ordering;

/// Why a reader must open its partition again.
pub(super) enum FetchError {
    Topic(SourceTopicError),
    /// The partition has another leader, which may have truncated it.
    NewLeader,
    /// A new leader's records begin at this offset, where an earlier reader may have written others.
    PossibleTruncation {
        offset: u64,
        leader_epoch: Option<i32>,
    },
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
            self.advance_mark(position, &records, last)?;
            records.retain(|record| record.millis().is_none_or(|at| at >= self.earliest_millis));
            if !records.is_empty() {
                return Ok(records);
            }
        }
    }

    /// Moves the mark past records, unless they may have replaced others that were written.
    fn advance_mark(
        &self,
        position: &mut ReadPosition,
        records: &[TopicRecord],
        last: &TopicRecord,
    ) -> Result<(), FetchError> {
        let mark = position.mark.get_or_insert_default();
        mark.leader_epoch = mark.leader_epoch.or(last.leader_epoch);
        if last.leader_epoch > mark.leader_epoch {
            position.unchecked_epoch = last.leader_epoch;
            return Err(FetchError::NewLeader);
        }
        if mark.bound != WriteBound::default() {
            let takeover = position.takeover.as_mut().expect("the partition is open");
            takeover.check(records, mark.bound).map_err(|first| {
                FetchError::PossibleTruncation {
                    offset: kafka_offset(first.offset),
                    leader_epoch: first.leader_epoch,
                }
            })?;
            self.progress.set_takeover(self.partition, &self.assignment, position.takeover);
            mark.bound.leader_epoch = mark.bound.leader_epoch.max(last.leader_epoch);
            mark.bound.truncations = mark.bound.truncations.max(count_truncations(last.offset));
        }
        mark.next_position = mark.next_position.max(last.offset + 1);
        Ok(())
    }

    /// Gives new positions to the records from an offset on, which nobody has written.
    pub(super) async fn assume_truncation(
        &self,
        position: &ReadPosition,
        offset: u64,
        leader_epoch: Option<i32>,
    ) -> Result<(), SourceTopicError> {
        // The registry cannot fence a replaced reader. This checkpoint proves that any successor begins
        // after the new leader, and so writes nothing until it has asked for the same positions.
        let knows_leader = |saved: &SourceCheckpoint| {
            saved.read_mark.is_some_and(|mark| mark.leader_epoch >= leader_epoch)
        };
        self.wait_for_checkpoint(position, knows_leader).await;
        self.check_same_topic().await?;
        let fact = TopicFact::PossibleTruncation {
            partition: self.partition,
            loss: self.losses.truncation_at(offset),
            source_revision: position.bound().source_revision,
        };
        let topic_id = self.assignment.topic.id.clone();
        self.facts.record(self.plan.source.id, topic_id, fact).await.map_err(|error| {
            SourceTopicError(format!(
                "the partition's leader changed during a failover, and the registry cannot store that: {}",
                error.message
            ))
        })
    }

    pub(super) fn lacks_bound(&self, position: &ReadPosition) -> bool {
        position.bound().source_revision < self.plan.source.revisions.changed
            && self.saves_marks(position)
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
        if self.topic.describe_at_once().await?.identity != self.assignment.topic {
            return Err(SourceTopicError("the topic was deleted and created again".into()));
        }
        Ok(())
    }

    async fn open(&self, position: &mut ReadPosition) -> Result<(), FetchError> {
        if let Some(loss) = self.known_loss
            && self.saves_marks(position)
        {
            return Err(FetchError::Loss(loss));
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
            if self.saves_marks(position) {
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
        let takeover = position.takeover.get_or_insert(Takeover { end, is_complete: false });
        let takeover_end = takeover.end;
        if self.lacks_bound(position) {
            // Another region, or a cluster that was backed up, may have written any present record.
            let leader_epoch = log.find_newest_epoch().await?;
            let next_position = self.losses.position_of(offset);
            let mark = ReadMark { next_position, leader_epoch, ..ReadMark::default() };
            position.mark.get_or_insert(mark).bound = WriteBound {
                source_revision: self.plan.source.revisions.changed,
                truncations: count_truncations(end),
                leader_epoch,
            };
            position.takeover = Some(Takeover { end: takeover_end, is_complete: true });
        }
        self.progress.set_takeover(self.partition, &self.assignment, position.takeover);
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
