//! Log consumers: secondaries that catch up, region links and outboxes that still need old entries.
//! The store retains log segments for them, up to a limit. Beyond it, consumers are dropped and
//! must continue from a snapshot.

use crate::{hint::HintFile, store::Store};
use proto::id::{Position, ShardId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The id of a log consumer, from [`Store::new_log_consumer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogConsumerId(pub u64);

/// All log consumers.
#[derive(Debug, Default)]
pub(crate) struct LogConsumerMap {
    retained_from: BTreeMap<LogConsumerId, BTreeMap<ShardId, Position>>,
    dropped: BTreeSet<LogConsumerId>,
    last_id: u64,
}

impl LogConsumerMap {
    /// Whether a consumer needs an entry of the segment with this hint file.
    pub(crate) fn has_consumer(&self, hint: &HintFile) -> bool {
        self.retained_from.values().any(|positions| needs_any(positions, hint))
    }

    fn drop_consumers_of(&mut self, hint: &HintFile) {
        let ids: Vec<LogConsumerId> = self
            .retained_from
            .iter()
            .filter(|(_, needs)| needs_any(needs, hint))
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            self.retained_from.remove(&id);
            self.dropped.insert(id);
        }
    }
}

fn needs_any(positions: &BTreeMap<ShardId, Position>, hint: &HintFile) -> bool {
    let is_needed = |(shard, from): (&ShardId, &Position)| {
        hint.section(*shard)
            .is_some_and(|section| section.entry_count > 0 && section.largest_position >= *from)
    };
    positions.iter().any(is_needed)
}

impl Store {
    pub fn new_log_consumer(&self) -> LogConsumerId {
        let mut consumers = self.log_consumers.lock();
        consumers.last_id += 1;
        LogConsumerId(consumers.last_id)
    }

    /// Retains the entries of `shard` from position `from` on for `consumer`. Call it again when the
    /// consumer has advanced.
    pub fn retain_log(&self, consumer: LogConsumerId, shard: ShardId, from: Position) {
        self.log_consumers.lock().retained_from.entry(consumer).or_default().insert(shard, from);
    }

    /// Stops retaining entries for `consumer`.
    pub fn release_log(&self, consumer: LogConsumerId) {
        let mut consumers = self.log_consumers.lock();
        consumers.retained_from.remove(&consumer);
        consumers.dropped.remove(&consumer);
    }

    /// The consumers that were dropped because they retained too much of the log. They must
    /// continue from a snapshot.
    pub fn take_dropped_consumers(&self) -> Vec<LogConsumerId> {
        std::mem::take(&mut self.log_consumers.lock().dropped).into_iter().collect()
    }

    /// The size of the log segments that are retained for consumers, in bytes.
    pub fn retained_log_bytes(&self) -> u64 {
        self.retained_segments().iter().map(|(bytes, _)| bytes).sum()
    }

    pub(crate) fn enforce_retention_limit(&self) {
        let retained = self.retained_segments();
        let mut bytes: u64 = retained.iter().map(|(bytes, _)| bytes).sum();
        for (segment_bytes, hint) in retained {
            if bytes <= self.settings.log_retention_bytes {
                return;
            }
            self.log_consumers.lock().drop_consumers_of(&hint);
            bytes -= segment_bytes;
        }
    }

    /// The log segments that a consumer needs, oldest first.
    fn retained_segments(&self) -> Vec<(u64, Arc<HintFile>)> {
        let all = self.segments.all();
        let hinted = all.iter().filter(|tracked| !tracked.is_base).filter_map(|tracked| {
            Some((tracked.segment.size_bytes(), tracked.lifecycle.lock().hint.clone()?))
        });
        // The log thread needs this lock too, so it is not held for all segments.
        hinted.filter(|(_, hint)| self.log_consumers.lock().has_consumer(hint)).collect()
    }
}
