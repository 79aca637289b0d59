//! Recognizes the copies of an event by its log and offset. The offsets of a log have no holes, so
//! a few ranges describe billions of events.

use anyhow::ensure;
use arrow_array::BooleanArray;
use arrow_buffer::BooleanBuffer;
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
        let is_new: BooleanBuffer =
            logs.iter().zip(offsets).map(|(log, offset)| self.insert(*log, *offset)).collect();
        ensure!(
            self.ranges.len() <= MAX_RANGES,
            "the events are too scattered to recognize their copies; load them again in shorter \
             periods, one after the other"
        );
        Ok(is_new.into())
    }

    fn insert(&mut self, log: i64, offset: i64) -> bool {
        // If a range begins right after the event, the event is new, because ranges never touch.
        let new_end = self.ranges.remove(&(log, offset + 1)).unwrap_or(offset + 1);
        let previous = self.ranges.range_mut(..=(log, offset)).next_back();
        match previous.filter(|(first, _)| first.0 == log) {
            Some((_, end)) if *end > offset => return false,
            Some((_, end)) if *end == offset => *end = new_end,
            Some(_) | None => {
                self.ranges.insert((log, offset), new_end);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn ranges_behave_like_a_set_and_are_merged(events in vec((0..2_i64, 0..20_i64), 0..60)) {
            let mut seen = SeenEvents::default();
            let mut set = BTreeSet::new();
            for (log, offset) in events {
                prop_assert_eq!(seen.insert(log, offset), set.insert((log, offset)));
            }
            let starts = set.iter().filter(|(log, offset)| !set.contains(&(*log, offset - 1)));
            prop_assert_eq!(seen.ranges.len(), starts.count());
        }
    }
}
