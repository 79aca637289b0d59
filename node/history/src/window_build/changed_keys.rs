//! Finds the keys whose events a patch changes, by comparing checksums of their events before and after it.
//!
//! A checksum covers only what a view reads. A nightly load that repeats the live events of most keys
//! therefore changes only the other keys, and a load that repeats all events changes none.

use super::{
    EarlierEvents, EventSink, Selection, opening::PatchRefusedError, stream::StreamSelection,
    totals::EventHeader,
};
use aggregate::PatchKind;
use anyhow::ensure;
use hashbrown::HashTable;
use proto::codec::ByteReader;
use registry::stream::load::Period;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The keys whose checksums differ.
#[derive(Default)]
pub(super) struct ChangedKeys {
    keys: HashTable<ChangedKey>,
    bytes: usize,
}

struct ChangedKey {
    hash: u128,
    /// The checksums of the new events minus those of the old ones.
    difference: u64,
    /// An encoded header with [`EventHeader::NO_EVENT`].
    header: Box<[u8]>,
}

impl ChangedKey {
    /// A hash table can have room for twice its items.
    const fn bytes(&self) -> usize {
        2 * size_of::<Self>() + self.header.len()
    }
}

impl ChangedKeys {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn contains(&self, hash: u128) -> bool {
        self.keys.find(hash as u64, |key| key.hash == hash).is_some()
    }

    pub fn list_headers(&self) -> Vec<(u128, &[u8])> {
        // The order of a hash table depends on the processor, and a simulation must not.
        let mut headers: Vec<_> = self.keys.iter().map(|key| (key.hash, &*key.header)).collect();
        headers.sort_unstable_by_key(|(hash, _)| *hash);
        headers
    }

    fn add(&mut self, hash: u128, header: &EventHeader<'_>, checksum: u64) {
        if let Ok(mut entry) = self.keys.find_entry(hash as u64, |key| key.hash == hash) {
            let difference = &mut entry.get_mut().difference;
            *difference = difference.wrapping_add(checksum);
            if *difference == 0 {
                self.bytes -= entry.remove().0.bytes();
            }
            return;
        }
        let mut encoded = Vec::new();
        EventHeader { time: EventHeader::NO_EVENT, ..*header }.encode(&mut encoded);
        let key = ChangedKey { hash, difference: checksum, header: encoded.into() };
        self.bytes += key.bytes();
        self.keys.insert_unique(hash as u64, key, |key| key.hash as u64);
    }
}

/// The state of the scans of the old events, and then of the new ones.
struct Comparison {
    /// The periods whose loads have changed, in order.
    periods: Vec<Period>,
    has_all_old_events: bool,
    keys: ChangedKeys,
    has_old_events_in_periods: bool,
    /// Like [`ChangedKey::difference`], for all events outside the periods. Only duplicates change those.
    outer_difference: u64,
}

impl Comparison {
    fn add(&mut self, hash: u128, event: &[u8], selection: &Selection) -> anyhow::Result<()> {
        let header = EventHeader::decode(&mut ByteReader::new(event, "event"))?;
        let mut checksum = xxh3_64(event);
        if !self.has_all_old_events {
            checksum = checksum.wrapping_neg();
        }
        let next = self.periods.partition_point(|period| period.end <= header.time);
        if self.periods.get(next).is_some_and(|period| period.contains(header.time)) {
            self.has_old_events_in_periods |= !self.has_all_old_events;
        } else {
            self.outer_difference = self.outer_difference.wrapping_add(checksum);
        }
        self.keys.add(hash, &header, checksum);
        let fits = self.keys.bytes <= selection.max_bytes;
        ensure!(
            fits,
            PatchRefusedError("its periods have too many keys to compare them in memory")
        );
        Ok(())
    }
}

impl EarlierEvents {
    /// Lets the build compute a patch from other events.
    pub(super) fn reselect(&mut self, events: StreamSelection, kind: PatchKind) {
        let stream = Arc::new(events);
        self.selection =
            Arc::new(Selection { stream, patch: Some(kind), ..(*self.selection).clone() });
    }

    /// Returns `None` if the patch only adds the new events of `periods`, so that no key has to be
    /// computed again.
    pub(super) async fn find_changed_keys(
        &mut self,
        old: StreamSelection,
        new: StreamSelection,
        periods: &[Period],
    ) -> anyhow::Result<Option<ChangedKeys>> {
        let add: EventSink<Comparison> =
            |comparison, hash, event, selection, _| comparison.add(hash, event, selection);
        let begin = || Comparison {
            periods: periods.to_vec(),
            has_all_old_events: false,
            keys: ChangedKeys::default(),
            has_old_events_in_periods: false,
            outer_difference: 0,
        };
        let has_ids = old.has_ids();
        self.reselect(old, PatchKind::Replacement);
        // A compaction may replace a file during the first scan. If the second one fails too, the load may
        // be the repair of a damaged file, which a whole build need not read.
        let mut comparison = match self.scan(begin(), add).await {
            Err(error) if !error.is::<PatchRefusedError>() => {
                self.scan(begin(), add).await.map_err(|error| {
                    error.context(PatchRefusedError("the replaced events cannot be read"))
                })?
            }
            result => result?,
        };
        let only_adds = !comparison.has_old_events_in_periods;
        if only_adds && (!has_ids || comparison.keys.is_empty()) {
            return Ok(None);
        }
        comparison.has_all_old_events = true;
        self.reselect(new, PatchKind::Replacement);
        let comparison = self.scan(comparison, add).await?;
        if only_adds && comparison.outer_difference == 0 {
            return Ok(None);
        }
        Ok(Some(comparison.keys))
    }
}
