//! Recognizes the copies of an event by its log and offset. The offsets of a log have no holes, so
//! a few ranges describe billions of events.

use anyhow::ensure;
use arrow_array::BooleanArray;
use arrow_buffer::BooleanBufferBuilder;
use std::collections::BTreeMap;

/// About 50 MB. A range ends only where a scan leaves out chunks, such as those of a hidden load.
const MAX_RANGES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct SeenEvents {
    /// For a log and the first offset of a range, the offset that follows the range.
    ranges: BTreeMap<(i64, i64), i64>,
}

impl SeenEvents {
    /// Remembers the events, and says for each one whether it is new.
    pub fn insert_all(&mut self, logs: &[i64], offsets: &[i64]) -> anyhow::Result<BooleanArray> {
        let mut is_new = BooleanBufferBuilder::new(logs.len());
        let events: Vec<_> = logs.iter().copied().zip(offsets.iter().copied()).collect();
        for mut run in events.chunk_by(|one, next| *next == (one.0, one.1 + 1)) {
            while let Some(&(log, offset)) = run.first() {
                let end = run[run.len() - 1].1 + 1;
                let seen_until = self.find_end_of_range(log, offset);
                let next = seen_until.unwrap_or_else(|| self.insert_new(log, offset, end));
                let count = usize::try_from(next.min(end) - offset)?;
                is_new.append_n(count, seen_until.is_none());
                run = &run[count..];
            }
        }
        ensure!(
            self.ranges.len() <= MAX_RANGES,
            "the events are too scattered to recognize their copies; load them again in shorter \
             periods, one after the other"
        );
        Ok(is_new.finish().into())
    }

    /// The offset after the range that contains an event, or `None` if the event is new.
    fn find_end_of_range(&self, log: i64, offset: i64) -> Option<i64> {
        let (_, end) = self.ranges.range((log, i64::MIN)..=(log, offset)).next_back()?;
        (*end > offset).then_some(*end)
    }

    /// Adds a new event and those that follow it, up to `limit` or to an event that was seen.
    /// Returns the offset after the last one that it has added.
    fn insert_new(&mut self, log: i64, offset: i64, limit: i64) -> i64 {
        let following = self.ranges.range((log, offset)..(log, limit)).next();
        let end = following.map_or(limit, |(first, _)| first.1);
        let merged_end = self.ranges.remove(&(log, end)).unwrap_or(end);
        let previous = self.ranges.range((log, i64::MIN)..(log, offset)).next_back();
        let adjacent = previous.filter(|(_, previous_end)| **previous_end == offset);
        let merged_start = adjacent.map_or(offset, |(first, _)| first.1);
        self.ranges.insert((log, merged_start), merged_end);
        end
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn ranges_behave_like_a_set_and_are_merged(
            runs in vec((0..2_i64, 0..30_i64, 1..8_i64), 0..20),
        ) {
            let mut seen = SeenEvents::default();
            let mut set = BTreeSet::new();
            let events = runs.into_iter().flat_map(|(log, first, count)| {
                (first..first + count).map(move |offset| (log, offset))
            });
            let (logs, offsets): (Vec<_>, Vec<_>) = events.clone().unzip();
            let is_new: Vec<bool> = events.map(|event| set.insert(event)).collect();
            prop_assert_eq!(seen.insert_all(&logs, &offsets).unwrap(), BooleanArray::from(is_new));
            let starts = set.iter().filter(|(log, offset)| !set.contains(&(*log, offset - 1)));
            prop_assert_eq!(seen.ranges.len(), starts.count());
        }
    }
}
