//! As of when the records of Kafka sources are written. Without that, a stalled source would look like
//! silence: values would age and counts would fall, and the response would claim to be fresh.

use crate::deadline::MonotonicInstant;
use parking_lot::RwLock;
use proto::id::{RegionId, SourceId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Enough for the last ten minutes. If a region's writes take longer to arrive, its staleness is unknown.
const MAX_WATERMARKS: usize = 1_200;

/// A claim about a source, in times of this node's monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceWatermark {
    /// The topic's records of this time...
    pub complete_as_of: MonotonicInstant,
    /// ...were acknowledged in the source's region by this time.
    pub known_at: MonotonicInstant,
    /// Changes when that region loses data, which voids the earlier claims.
    pub incarnations: u64,
}

/// The recent watermarks of each source, the oldest first.
#[derive(Debug, Default)]
pub struct SourceWatermarks {
    sources: RwLock<BTreeMap<SourceId, VecDeque<SourceWatermark>>>,
    own_losses: RwLock<Option<(RegionId, u64)>>,
}

impl SourceWatermarks {
    /// Records how often this node's region has lost data, which also affects streams without sources.
    pub fn record_own_losses(&self, region: RegionId, losses: u64) {
        *self.own_losses.write() = Some((region, losses));
    }

    pub(super) fn own_losses(&self) -> Option<(RegionId, u64)> {
        *self.own_losses.read()
    }

    pub fn record(&self, source: SourceId, watermark: SourceWatermark) {
        self.observe_incarnations(source, watermark.incarnations);
        let mut sources = self.sources.write();
        let recent = sources.entry(source).or_default();
        if recent.back().is_none_or(|last| last.complete_as_of < watermark.complete_as_of) {
            recent.drain(..(recent.len() + 1).saturating_sub(MAX_WATERMARKS));
            recent.push_back(watermark);
        }
    }

    /// After a data loss, nothing is known about a source until it was read again.
    pub fn observe_incarnations(&self, source: SourceId, incarnations: u64) {
        if let Some(recent) = self.sources.write().get_mut(&source)
            && recent.back().is_some_and(|last| last.incarnations != incarnations)
        {
            recent.clear();
        }
    }

    pub fn newest(&self, source: SourceId) -> Option<SourceWatermark> {
        self.sources.read().get(&source)?.back().copied()
    }

    /// Forgets all other sources.
    pub fn retain(&self, sources: &BTreeSet<SourceId>) {
        self.sources.write().retain(|source, _| sources.contains(source));
    }

    /// As of when a response has the events of a source, if it has the writes that the source's region
    /// acknowledged before `writes_as_of`. A watermark can overtake its events, so the newest may not count.
    pub fn complete_as_of(
        &self,
        source: SourceId,
        writes_as_of: MonotonicInstant,
    ) -> Option<MonotonicInstant> {
        let sources = self.sources.read();
        let watermark =
            sources.get(&source)?.iter().rfind(|watermark| watermark.known_at <= writes_as_of)?;
        Some(watermark.complete_as_of)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watermark_counts_once_its_events_have_arrived_and_until_data_is_lost() {
        let watermarks = SourceWatermarks::default();
        let source = SourceId(1);
        let record = |complete_as_of, known_at, incarnations| {
            let [complete_as_of, known_at] = [complete_as_of, known_at].map(MonotonicInstant);
            watermarks.record(source, SourceWatermark { complete_as_of, known_at, incarnations });
        };
        let as_of = |writes| {
            watermarks.complete_as_of(source, MonotonicInstant(writes)).map(|instant| instant.0)
        };
        record(10, 12, 4);
        // The source has stalled, and catches up.
        record(600, 601, 4);
        assert_eq!([11, 600, 601].map(as_of), [None, Some(10), Some(600)]);
        watermarks.observe_incarnations(source, 4);
        assert_eq!(as_of(650), Some(600));
        watermarks.observe_incarnations(source, 5);
        assert_eq!(as_of(650), None);
        record(20, 700, 5);
        assert_eq!([601, 700].map(as_of), [None, Some(20)]);
        (1_000..5_000).for_each(|time| record(time, time, 5));
        assert_eq!([3_799, 3_800].map(as_of), [None, Some(3_800)]);
    }
}
