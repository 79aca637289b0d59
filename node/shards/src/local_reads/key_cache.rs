//! Caches the finished rows of keys that are read often, such as the candidates of a feed.
//!
//! One entry holds the windows that a lookup has selected for a key, and the key's small stored
//! rows, so a hit needs no search in the index. An entry records the version of the shard from which
//! it was read. It counts only if the key has not been written since, no window has moved, and no
//! expiry watermark has risen. So a write needs to remove nothing, and a cached row always equals
//! the one that would be read.
//!
//! ```text
//! stamp 8 | version of the shard 16 | length of the key 2 | key | the exported row of each view
//! ```

use datapath::lookup::{cache_counts::CacheCounts, fetch::EntityRead, staging::RowLayout};
use proto::{id::RowSetId, key::KeyHash, time::EventTime};
use std::sync::Arc;
use store::{DerivedRowCache, ShardVersion, Store};
use xxhash_rust::xxh3::xxh3_64;

/// Larger stored rows, such as embeddings, are read from the row cache. A second copy of them would
/// displace the windows of many other keys, which cost more to compute.
const MAX_STORED_ROW_BYTES: usize = 256;

/// The entries of all keys and selections.
pub(super) struct KeyCache {
    entries: DerivedRowCache,
    pub(super) counts: Arc<CacheCounts>,
}

impl KeyCache {
    pub(super) fn new(bytes: u64) -> Self {
        Self { entries: DerivedRowCache::new(bytes), counts: Arc::default() }
    }
}

/// Reads and writes the entries for one entity group of a lookup.
pub(super) struct GroupCache<'a> {
    cache: &'a KeyCache,
    group: &'a EntityRead,
    /// The indexes of the group's views whose rows an entry holds.
    pub(super) views: Vec<usize>,
    /// A hash of these views and their selected features. Each selection has its own entries.
    fingerprint: u64,
    /// A hash of all that can change these rows without a write.
    stamp: u64,
}

impl<'a> GroupCache<'a> {
    /// Returns `None` if the group has no windows that can be cached. Stored rows alone are left to
    /// the row cache, which holds them only once for all selections.
    pub(super) fn new(
        cache: &'a KeyCache,
        group: &'a EntityRead,
        store: &Store,
        now: EventTime,
    ) -> Option<Self> {
        let has_windows = |layout: &Arc<RowLayout>| {
            layout.aggregates().is_some() && find_period(layout, now).is_some()
        };
        if !group.views.iter().any(has_windows) {
            return None;
        }
        let mut views = Vec::new();
        let mut selection = Vec::new();
        let mut conditions = Vec::new();
        for (index, layout) in group.views.iter().enumerate() {
            let Some(period) = find_period(layout, now) else { continue };
            views.push(index);
            describe_selection(layout, &mut selection);
            conditions.extend(period.to_le_bytes());
            for row_set in row_sets_of(layout) {
                conditions.extend(store.expiry_watermark(row_set).micros().to_le_bytes());
            }
        }
        let fingerprint = xxh3_64(&selection);
        Some(Self { cache, group, views, fingerprint, stamp: xxh3_64(&conditions) })
    }

    fn hash_of(&self, key: u32) -> u64 {
        let KeyHash(hash) = self.group.hashes[key as usize];
        hash ^ self.fingerprint
    }

    /// Passes on the entries of some keys of the group: the index in `keys`, the version of the shard,
    /// and the exported rows. The caller must still check that the key is unchanged since that version.
    pub(super) fn read_each(
        &self,
        keys: &[u32],
        mut visit: impl FnMut(usize, ShardVersion, &[u8]),
    ) {
        let numbered: Vec<(u32, u32)> = (0..).zip(keys.iter().copied()).collect();
        let read = |(index, key): &(u32, u32), entry: &[u8]| {
            if let Some((version, rows)) = self.parse(*key, entry) {
                visit(*index as usize, version, rows);
            }
        };
        self.cache.entries.read_each(&numbered, |(_, key)| self.hash_of(*key), read);
    }

    /// Returns `None` if the entry has another stamp, or belongs to another key with the same hash.
    #[inline]
    fn parse<'e>(&self, key: u32, entry: &'e [u8]) -> Option<(ShardVersion, &'e [u8])> {
        let (stamp, rest) = entry.split_first_chunk()?;
        let (version, rest) = rest.split_first_chunk()?;
        let (key_length, rest) = rest.split_first_chunk()?;
        let (cached_key, rows) = rest.split_at(u16::from_le_bytes(*key_length).into());
        let is_match = u64::from_le_bytes(*stamp) == self.stamp
            && cached_key == self.group.keys.get(key as usize);
        is_match.then(|| (ShardVersion::decode(version), rows))
    }

    /// Offers the rows of a key that were read at `version`. `export_rows` appends them to a buffer,
    /// which the caller lends for reuse.
    pub(super) fn offer(
        &self,
        key: u32,
        version: ShardVersion,
        buffer: &mut Vec<u8>,
        export_rows: impl FnOnce(&mut Vec<u8>),
    ) {
        self.cache.entries.offer(self.hash_of(key), buffer, |out| {
            let key = self.group.keys.get(key as usize);
            out.extend(self.stamp.to_le_bytes());
            version.encode(out);
            out.extend(u16::try_from(key.len()).expect("a key has at most 1 KiB").to_le_bytes());
            out.extend_from_slice(key);
            export_rows(out);
        });
    }

    pub(super) fn counts(&self) -> &CacheCounts {
        &self.cache.counts
    }
}

/// The row sets of a view: its own, and for an aggregate view then that of its overlays.
pub(super) fn row_sets_of(layout: &RowLayout) -> impl Iterator<Item = RowSetId> {
    [layout.row_set()].into_iter().chain(layout.aggregates().map(|aggregates| aggregates.overlay))
}

/// Returns a number that changes whenever a window of the view moves, or `None` if its rows are not
/// cached. Lists are large and usually belong to a user, who is read once. Decay changes all the time.
fn find_period(layout: &RowLayout, now: EventTime) -> Option<u64> {
    if !layout.has_only_runs() {
        return None;
    }
    match layout.aggregates() {
        Some(aggregates) => aggregates.query.period(now),
        None => (layout.row_bytes() <= MAX_STORED_ROW_BYTES).then_some(0),
    }
}

/// Appends all that determines the bytes of a staged row. The schema's version stands for the types.
fn describe_selection(layout: &RowLayout, out: &mut Vec<u8>) {
    out.extend(layout.row_set().0.to_le_bytes());
    out.extend(layout.schema().version().0.to_le_bytes());
    out.extend(layout.patch().0.to_le_bytes());
    out.extend((layout.columns().len() as u64).to_le_bytes());
    out.extend(layout.columns().iter().flat_map(|column| column.feature.0.to_le_bytes()));
}
