//! The state of the sources that a region reads: up to where the records of each partition are
//! written. `Placement::shard_of_source` says who reads a partition.
//!
//! A partition belongs to a shard, and the shard's primary reads it under the shard's fencing token.
//! `docs/internals/streams.md` explains why that suffices.

use proto::id::{Epoch, Incarnation, Revision, RowSetId, SourceId, SourcePartition};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a region knows about a source.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceState {
    /// Why the region does not read the source now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<SourcePause>,
    /// The newest replay that an operator requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<SourceReplay>,
    /// The offsets before which a reader does not stop, however many records cannot be used. An
    /// operator has accepted that.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub accepted_refusals: BTreeMap<SourcePartition, u64>,
    /// The partitions that were read.
    pub checkpoints: BTreeMap<SourcePartition, SourceCheckpoint>,
}

/// Why a region does not read a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum SourcePause {
    /// An operator paused it.
    Requested,
    /// A reader stopped, because it could use none of many successive records, or because Kafka
    /// has lost records.
    Refused { reason: String },
}

/// A request to read the records since a point in time again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceReplay {
    /// Rises by one with each replay of the source.
    pub number: u32,
    /// Milliseconds since 1970.
    pub from_millis: u64,
}

/// Up to where a partition is written: the outcome of every earlier record is durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceCheckpoint {
    pub topic: TopicIdentity,
    /// The position of the next record. That is its offset, unless Kafka has truncated the partition.
    pub next_offset: u64,
    /// The last replay that the partition began; 0 for none.
    #[serde(default)]
    pub replay: u32,
    /// How many partitions the topic had when this one was first read. Those that were added later
    /// are read from their beginning.
    pub known_partitions: u32,
    /// Whether the Kafka key is a view's join key, as far as the records have shown it. The map's keys
    /// are hashes of the view and of the settings that decide this. The key `change_events` says instead
    /// that the topic has Debezium's change events.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub key_checks: BTreeMap<String, bool>,
    /// For each view, the features whose fields the records' schemas had, as a bit set. A field that
    /// leaves the schema is therefore noticed after a restart too.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub seen_features: BTreeMap<RowSetId, Vec<u64>>,
    /// The views whose change events have shown that their table logs all columns of a deleted row.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub whole_rows: BTreeSet<RowSetId>,
    /// Set if the records were read as events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events: Option<EventPass>,
    /// Since version 8 of the commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_mark: Option<ReadMark>,
}

/// How far a partition was read, also before a replay. It shows whether Kafka has truncated it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadMark {
    pub next_position: u64,
    /// No record before `next_position` was written by a later leader of the partition.
    pub leader_epoch: Option<i32>,
    /// The timestamp of the last record that Atoll has written. A gap would begin there.
    pub written_millis: Option<u64>,
    #[serde(default)]
    pub bound: WriteBound,
}

/// Limits what the readers of a partition have written, also after their last checkpoint. A reader
/// saves a higher bound before it writes a record beyond the saved one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WriteBound {
    /// The bound holds until the source's definition changes, because another region may read the
    /// source after that. It is 0 if there is no bound.
    pub source_revision: Revision,
    /// No written position follows more truncations than these.
    pub truncations: u64,
    /// No written record has a later epoch.
    pub leader_epoch: Option<i32>,
}

impl SourceCheckpoint {
    pub fn bound(&self) -> WriteBound {
        self.read_mark.map_or_default(|mark| mark.bound)
    }
}

impl SourceState {
    /// A proposal that has timed out can still arrive after a later one. It must not lower the bound.
    pub fn save_checkpoint(&mut self, partition: SourcePartition, checkpoint: SourceCheckpoint) {
        let is_outdated = self.checkpoints.get(&partition).is_some_and(|saved| {
            saved.topic == checkpoint.topic && saved.bound() > checkpoint.bound()
        });
        if !is_outdated {
            self.checkpoints.insert(partition, checkpoint);
        }
    }
}

/// For which aggregate views a partition is read, and since which data loss.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventPass {
    pub views: BTreeSet<RowSetId>,
    /// See [`Placement::incarnations`](super::Placement::incarnations).
    pub incarnations: u64,
}

impl EventPass {
    /// Whether the views have all events that an earlier pass has read. Those of `future_views` all come later.
    pub fn continues(&self, earlier: &Self, future_views: &BTreeSet<RowSetId>) -> bool {
        self.incarnations == earlier.incarnations
            && self.views.difference(&earlier.views).all(|view| future_views.contains(view))
    }
}

/// Identifies a topic. If a topic is deleted and created again, it has another id, and its offsets
/// mean other records.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicIdentity {
    pub name: String,
    pub id: String,
}

impl TopicIdentity {
    /// Identifies the topic in the offsets that shards and streams store.
    pub fn hash(&self) -> u32 {
        xxhash_rust::xxh3::xxh3_64(self.id.as_bytes()) as u32
    }
}

/// A checkpoint that a reader proposes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckpointUpdate {
    pub source: SourceId,
    pub partition: SourcePartition,
    /// The fencing token of the partition's shard under which the reader reads.
    pub fence: (Incarnation, Epoch),
    pub checkpoint: SourceCheckpoint,
}

/// A request about a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum SourceCommand {
    /// An operator pauses the source.
    Pause,
    /// A reader stops the source. Ignored if the reader was replaced.
    Stop {
        partition: SourcePartition,
        /// The fencing token under which the reader reads the partition.
        fence: (Incarnation, Epoch),
        reason: String,
    },
    /// Reads the source again.
    Resume {
        /// The new [`SourceState::accepted_refusals`].
        accepted_refusals: BTreeMap<SourcePartition, u64>,
    },
    /// Reads the records since a point in time again.
    Replay { from_millis: u64 },
    /// Forgets the source, because the registry has removed it.
    Forget,
}
