//! What a source has found out about its topic: where it began, and which records Kafka has lost.
//! Checkpoints belong to a region, but these facts must survive a restore and a move of the source.
//!
//! If Kafka truncates a partition, other records get the offsets of the lost ones, and everything
//! that recognizes a repeated record would skip them. Atoll therefore identifies a record by its
//! *position*: its offset, plus 10^15 for each truncation up to the one after which it was written.

use super::{Source, SourceStart};
use crate::Registry;
use proto::id::{Revision, SourceId, SourcePartition};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// More than any partition has offsets. A power of ten leaves the offset readable in a position.
const POSITIONS_PER_TRUNCATION: u64 = 1_000_000_000_000_000;
/// How many topics of one name a source remembers. A lagging node may still report on a deleted one.
const MAX_TOPICS: usize = 4;

/// The offset that the record at this position has, or had before Kafka lost it.
pub const fn kafka_offset(position: u64) -> u64 {
    position % POSITIONS_PER_TRUNCATION
}

/// How many truncations precede the record at this position.
pub const fn count_truncations(position: u64) -> u64 {
    position / POSITIONS_PER_TRUNCATION
}

/// The facts about one topic.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TopicPositions {
    topic_id: String,
    /// For `start: latest`. A partition that is not listed was added later.
    first_offsets: Option<BTreeMap<SourcePartition, u64>>,
    losses: BTreeMap<SourcePartition, PartitionLosses>,
    /// How often an operator has resumed the source after a loss.
    #[serde(default)]
    acceptances: u64,
    /// Why the source is stopped, for a restored cluster, which has no checkpoints to tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unaccepted: Option<TopicLosses>,
}

/// The losses in a topic that nobody has accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicLosses {
    pub losses: BTreeMap<SourcePartition, RecordLoss>,
    /// The views may lack records from this time on, in milliseconds since 1970.
    pub since_millis: u64,
}

/// The losses of one partition that an operator has accepted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PartitionLosses {
    /// A reader may skip deleted records if it has not reached this position.
    pub deleted_before: u64,
    /// The first offset that each truncation has removed, the oldest truncation first.
    pub truncations: Vec<u64>,
    /// A reader may begin although it has not finished the previous topic of this name.
    pub follows_deleted_topic: bool,
}

/// Records of a partition that Kafka has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RecordLoss {
    /// The records before this position were deleted, and some of them were not read.
    Deleted { before: u64 },
    /// The records from this position on were removed, and their offsets are used again.
    Truncated { at: u64 },
    /// The previous topic of this name was deleted, possibly with unread records.
    DeletedTopic,
}

/// A new fact about the topic of a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum TopicFact {
    /// Only the first report counts.
    FirstOffsets(BTreeMap<SourcePartition, u64>),
    /// These losses have stopped the source. Ignored if it was resumed since they were found.
    Stop { found: TopicLosses, acceptances: u64 },
    /// An operator accepts these losses.
    Losses(BTreeMap<SourcePartition, RecordLoss>),
    /// A new leader may have truncated records that only a failed reader knew of. Ignored if the
    /// source has changed, because its next readers may have written the new leader's records.
    PossibleTruncation { partition: SourcePartition, loss: RecordLoss, source_revision: Revision },
}

impl PartitionLosses {
    /// The position of the record that has this offset today.
    pub fn position_of(&self, offset: u64) -> u64 {
        let last = self.truncations.iter().rposition(|first| *first <= offset);
        last.map_or(0, |index| index as u64 + 1) * POSITIONS_PER_TRUNCATION + offset
    }

    /// The offset of the first record at or after this position.
    pub fn offset_of(&self, position: u64) -> u64 {
        let later = self.truncations.iter().skip(count_truncations(position) as usize);
        later.copied().fold(kafka_offset(position), u64::min)
    }

    /// Describes a further truncation that begins at this offset.
    pub fn truncation_at(&self, offset: u64) -> RecordLoss {
        let earlier = self.truncations.len() as u64;
        RecordLoss::Truncated { at: earlier * POSITIONS_PER_TRUNCATION + offset }
    }

    /// A loss that is reported twice counts once.
    pub fn accept(&mut self, loss: RecordLoss) {
        match loss {
            RecordLoss::Deleted { before } => self.deleted_before = self.deleted_before.max(before),
            RecordLoss::DeletedTopic => self.follows_deleted_topic = true,
            RecordLoss::Truncated { at } => {
                if loss == self.truncation_at(kafka_offset(at)) {
                    self.truncations.push(kafka_offset(at));
                }
            }
        }
    }
}

impl Source {
    /// Whether the source has `start: latest`, and nobody has recorded which offsets that means.
    pub fn lacks_first_offsets(&self) -> bool {
        self.settings.start == SourceStart::Latest
            && self.positions.iter().all(|topic| topic.first_offsets.is_none())
    }

    /// The position of the first record of a source with `start: latest`.
    pub fn first_position(&self, topic_id: &str, partition: SourcePartition) -> Option<u64> {
        if self.settings.start != SourceStart::Latest {
            return None;
        }
        let offsets = self.find_topic(topic_id)?.first_offsets.as_ref()?;
        Some(offsets.get(&partition).copied().unwrap_or(0))
    }

    pub fn losses(&self, topic_id: &str, partition: SourcePartition) -> PartitionLosses {
        let losses = self.find_topic(topic_id).and_then(|topic| topic.losses.get(&partition));
        losses.cloned().unwrap_or_default()
    }

    pub fn unaccepted_losses(&self, topic_id: &str) -> Option<&TopicLosses> {
        self.find_topic(topic_id)?.unaccepted.as_ref()
    }

    /// Describes losses that were found by comparing a topic with this state of the source.
    pub fn stop_for(&self, topic_id: &str, found: TopicLosses) -> TopicFact {
        let acceptances = self.find_topic(topic_id).map_or(0, |topic| topic.acceptances);
        TopicFact::Stop { found, acceptances }
    }

    fn find_topic(&self, id: &str) -> Option<&TopicPositions> {
        self.positions.iter().find(|topic| topic.topic_id == id)
    }
}

impl Registry {
    pub(crate) fn record_topic_fact(
        &mut self,
        id: SourceId,
        topic_id: String,
        fact: TopicFact,
    ) -> Vec<String> {
        let Some(source) = self.sources.get_mut(&id) else { return Vec::new() };
        let mut topics = source.positions.clone();
        let known = topics.iter().position(|topic| topic.topic_id == topic_id);
        let index = known.unwrap_or_else(|| {
            topics.drain(..(topics.len() + 1).saturating_sub(MAX_TOPICS));
            topics.push(TopicPositions { topic_id, ..TopicPositions::default() });
            topics.len() - 1
        });
        let topic = &mut topics[index];
        match fact {
            TopicFact::FirstOffsets(offsets) => {
                topic.first_offsets.get_or_insert(offsets);
            }
            TopicFact::Stop { found, acceptances } => {
                if acceptances == topic.acceptances {
                    topic.unaccepted.get_or_insert(found);
                }
            }
            TopicFact::PossibleTruncation { partition, loss, source_revision } => {
                if source_revision == source.revisions.changed {
                    topic.losses.entry(partition).or_default().accept(loss);
                }
            }
            TopicFact::Losses(losses) => {
                topic.acceptances += 1;
                topic.unaccepted = None;
                for (partition, loss) in losses {
                    topic.losses.entry(partition).or_default().accept(loss);
                }
            }
        }
        if topics == source.positions {
            return Vec::new();
        }
        Arc::make_mut(source).positions = topics;
        vec![format!("record offsets of source {}", source.name)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_at_reused_offsets_follow_all_that_were_lost() {
        const ONE: u64 = POSITIONS_PER_TRUNCATION;
        let mut losses = PartitionLosses::default();
        let first = losses.truncation_at(50);
        losses.accept(first);
        losses.accept(first);
        assert_eq!([49, 50].map(|offset| losses.position_of(offset)), [49, ONE + 50]);
        assert_eq!([49, 100, ONE + 70].map(|position| losses.offset_of(position)), [49, 50, 70]);
        losses.accept(losses.truncation_at(30));
        assert_eq!([29, 60].map(|offset| losses.position_of(offset)), [29, 2 * ONE + 60]);
        assert_eq!([49, ONE + 70].map(|position| losses.offset_of(position)), [30, 30]);
    }
}
