//! Keeps the computed features of keys that are read often, such as the candidates of a feed.
//!
//! Features follow from a key's two records and from the starts of their windows. An entry has the locations of those
//! records, and counts only while the index has the same ones. So a write needs to remove nothing, and no value is stale.

use datapath::lookup::staging::AggregateLayout;
use quick_cache::{
    OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};
use std::{
    hash::{BuildHasherDefault, DefaultHasher},
    sync::Arc,
};
use store::{ReadRequest, RowLocation};

/// What an entry takes besides its bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 160;
const USUAL_ENTRY_BYTES: u64 = 320;
/// Each has its own lock.
const STRIPES: usize = 16;

/// All that the features of a key depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Inputs {
    /// See [`AggregateLayout::fingerprint`].
    layout: u64,
    /// See [`aggregate::AggregateQuery::period`].
    period: u64,
    /// Those of the base and the overlay.
    locations: [RowLocation; 2],
}

#[derive(Clone)]
struct Entry {
    inputs: Inputs,
    key_bytes: usize,
    /// The key, and then its values.
    bytes: Arc<[u8]>,
}

#[derive(Clone)]
struct EntryWeight;

/// The values of a key, as [`StagedRows::copy_aggregates`](datapath::lookup::staging::StagedRows::copy_aggregates) gave them.
pub(super) struct CachedValues(Entry);

pub(super) struct AggregateCache(Cache<u64, Entry, EntryWeight, BuildHasherDefault<DefaultHasher>>);

impl Inputs {
    pub(super) const fn new(
        layout: &AggregateLayout,
        period: u64,
        locations: [RowLocation; 2],
    ) -> Self {
        Self { layout: layout.fingerprint, period, locations }
    }
}

impl Weighter<u64, Entry> for EntryWeight {
    fn weight(&self, _: &u64, entry: &Entry) -> u64 {
        ENTRY_OVERHEAD_BYTES + entry.bytes.len() as u64
    }
}

impl CachedValues {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.0.bytes[self.0.key_bytes..]
    }
}

impl AggregateCache {
    pub(super) fn new(bytes: u64) -> Self {
        let options = OptionsBuilder::new()
            .shards(STRIPES)
            .weight_capacity(bytes)
            .estimated_items_capacity((bytes / USUAL_ENTRY_BYTES) as usize)
            .build()
            .expect("both capacities are set");
        Self(Cache::with_options(
            options,
            EntryWeight,
            BuildHasherDefault::new(),
            DefaultLifecycle::default(),
        ))
    }

    /// `base` is the request for the key's base. A key without rows may have the hash, and so the locations, of another.
    pub(super) fn get(&self, base: &ReadRequest<'_>, inputs: Inputs) -> Option<CachedValues> {
        let entry = self.0.get(&(base.hash ^ inputs.layout))?;
        (entry.inputs == inputs && entry.bytes[..entry.key_bytes] == *base.key)
            .then_some(CachedValues(entry))
    }

    /// `write_values` appends them to a buffer.
    pub(super) fn insert(
        &self,
        base: &ReadRequest<'_>,
        inputs: Inputs,
        write_values: impl FnOnce(&mut Vec<u8>),
    ) {
        let mut bytes = Vec::with_capacity(USUAL_ENTRY_BYTES as usize);
        bytes.extend_from_slice(base.key);
        write_values(&mut bytes);
        let entry = Entry { inputs, key_bytes: base.key.len(), bytes: bytes.into() };
        self.0.insert(base.hash ^ inputs.layout, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::ShardId;

    const INPUTS: Inputs = Inputs { layout: 1, period: 5, locations: [RowLocation::ABSENT; 2] };
    const REQUEST: ReadRequest<'_> =
        ReadRequest { shard: ShardId(0), row_set_index: 0, hash: 6, key: b"key" };

    #[test]
    fn values_count_only_for_their_key_their_features_and_their_period() {
        let cache = AggregateCache::new(1 << 20);
        cache.insert(&REQUEST, INPUTS, |out| out.extend(b"values"));
        assert_eq!(cache.get(&REQUEST, INPUTS).unwrap().bytes(), b"values");
        assert!(cache.get(&ReadRequest { key: b"ke", ..REQUEST }, INPUTS).is_none());
        assert!(cache.get(&REQUEST, Inputs { period: 6, ..INPUTS }).is_none());
        assert!(
            cache
                .get(&ReadRequest { hash: 7, ..REQUEST }, Inputs { layout: 0, ..INPUTS })
                .is_none()
        );
    }

    #[test]
    fn cache_keeps_its_limit() {
        for limit in [0, 100_000] {
            let cache = AggregateCache::new(limit);
            let requests = || (0..10_000).map(|hash| ReadRequest { hash, ..REQUEST });
            requests()
                .for_each(|request| cache.insert(&request, INPUTS, |out| out.extend([0; 837])));
            let kept =
                requests().filter(|request| cache.get(request, INPUTS).is_some()).count() as u64;
            assert!(
                (limit / 2_000..=limit / 1_000).contains(&kept),
                "{kept} entries in {limit} bytes"
            );
        }
    }
}
