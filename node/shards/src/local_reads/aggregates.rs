//! Stages the rows of an aggregate view, and caches the features of keys that are read often, such
//! as the candidates of a feed.
//!
//! A key's features follow from its two records, the base and the overlay, and from the starts of
//! the windows. A cached value names all of these, and counts only while the index has the same
//! records and the windows have not moved. So a write needs to remove nothing, and a cached value
//! always equals the one that would be computed.

use aggregate::{AggregateReader, Layer};
use datapath::lookup::{
    cache_counts::CacheCounts,
    staging::{AggregateLayout, RowLayout, StagedRows},
};
use proto::{record::RecordView, time::EventTime};
use std::sync::Arc;
use store::{DerivedRowCache, ReadRequest, RowLocation};

/// The computed features of keys. A value consists of its [`Stamp`], the length of the key in two
/// bytes, the key, and the [exported](StagedRows::export_aggregates) features.
pub(super) struct AggregateCache {
    values: DerivedRowCache,
    /// Counts the keys that have events.
    pub(super) counts: Arc<CacheCounts>,
}

impl AggregateCache {
    pub(super) fn new(bytes: u64) -> Self {
        Self { values: DerivedRowCache::new(bytes), counts: Arc::default() }
    }
}

/// The [period](aggregate::AggregateQuery::period) of the windows, and the locations of the base and
/// the overlay.
type Stamp = [[u8; 8]; 3];

/// A key whose features can be cached.
struct CacheableKey {
    row: usize,
    /// The hash of the key, the view and the selected features.
    hash: u64,
    stamp: Stamp,
}

impl CacheableKey {
    /// Returns the features in a cached value, unless they are outdated. A key without records can
    /// have the hash of another key, and so its locations too, which is why the keys are compared.
    fn find_features<'v>(&self, key: &[u8], value: &'v [u8]) -> Option<&'v [u8]> {
        let (stamp, rest) = value.split_first_chunk::<{ size_of::<Stamp>() }>()?;
        let (key_length, rest) = rest.split_first_chunk()?;
        let (cached_key, features) = rest.split_at(u16::from_le_bytes(*key_length).into());
        (stamp == self.stamp.as_flattened() && cached_key == key).then_some(features)
    }

    /// Appends what precedes the features in a cached value.
    fn write_head(&self, key: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(self.stamp.as_flattened());
        out.extend(u16::try_from(key.len()).expect("a key has at most 1 KiB").to_le_bytes());
        out.extend_from_slice(key);
    }
}

#[derive(Clone, Copy)]
enum KeyState {
    /// No record has arrived. If none does, the key has no events.
    Empty,
    /// The reader has its records under this number.
    Read(usize),
    /// Its row was staged from the cache.
    Cached,
    /// One of its records could not be read.
    Unavailable,
}

/// Collects the records of an aggregate view, and stages its rows once all have arrived.
pub(super) struct AggregateSink<'a> {
    layout: &'a AggregateLayout,
    /// The requests for the bases. Those for the overlays follow them.
    bases: &'a [ReadRequest<'a>],
    /// `None` if a column is a list. Lists are large, and usually those of a user, who is read once.
    cache: Option<&'a AggregateCache>,
    reader: AggregateReader<'a>,
    keys: Vec<KeyState>,
    cacheable_keys: Vec<CacheableKey>,
}

impl<'a> AggregateSink<'a> {
    /// Returns `None` unless the layout is that of an aggregate view.
    pub(super) fn new(
        layout: &'a RowLayout,
        bases: &'a [ReadRequest<'a>],
        cache: &'a AggregateCache,
        now: EventTime,
    ) -> Option<Self> {
        let aggregates = layout.aggregates()?;
        Some(Self {
            layout: aggregates,
            bases,
            cache: layout.has_only_runs().then_some(cache),
            reader: AggregateReader::new(&aggregates.query, 0, now),
            keys: vec![KeyState::Empty; bases.len()],
            cacheable_keys: Vec::new(),
        })
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.reader.buffered_bytes()
    }

    /// Stages the rows that are cached. The slices are those of [`store::RowSink::find_known_rows`],
    /// from the view's first request on.
    pub(super) fn stage_cached(
        &mut self,
        rows: &mut StagedRows,
        locations: &[Option<RowLocation>],
        is_known: &mut [bool],
    ) {
        let now = self.reader.now();
        let Some((cache, period)) = self.cache.zip(self.layout.query.period(now)) else { return };
        let count = self.keys.len();
        self.cacheable_keys.reserve(count);
        for (row, state) in self.keys.iter().enumerate() {
            if let (KeyState::Empty, Some(base), Some(overlay)) =
                (state, locations[row], locations[count + row])
                && base != RowLocation::ABSENT
            {
                self.cacheable_keys.push(CacheableKey {
                    row,
                    hash: self.bases[row].hash ^ self.layout.fingerprint,
                    stamp: [period.to_le_bytes(), base.to_bytes(), overlay.to_bytes()],
                });
            }
        }
        let stage = |key: &CacheableKey, value: &[u8]| {
            if let Some(features) = key.find_features(self.bases[key.row].key, value) {
                rows.import_aggregates(key.row, features, now);
                self.keys[key.row] = KeyState::Cached;
                is_known[key.row] = true;
                is_known[count + key.row] = true;
            }
        };
        cache.values.read_each(&self.cacheable_keys, |key| key.hash, stage);
    }

    /// Adds the record for the request with this index in the view; `None` if it is damaged.
    pub(super) fn add(&mut self, request: usize, record: Option<&RecordView<'_>>) {
        let (layer, row) = match request.checked_sub(self.keys.len()) {
            None => (Layer::Base, request),
            Some(row) => (Layer::Overlay, row),
        };
        let key = match self.keys[row] {
            KeyState::Empty => self.reader.add_key(),
            KeyState::Read(key) => key,
            KeyState::Cached | KeyState::Unavailable => return,
        };
        let added = record.map(|record| {
            self.reader.add_record(key, layer, record).inspect_err(|error| {
                tracing::error!(view = %record.row_set(), %error, "a row does not match its schema and is unavailable");
            })
        });
        self.keys[row] =
            if added == Some(Ok(())) { KeyState::Read(key) } else { KeyState::Unavailable };
    }

    /// Stages the rows that were not cached. A key without records has no events, so it is not absent.
    pub(super) fn finish(mut self, rows: &mut StagedRows) {
        let mut first_empty_row = None;
        for row in 0..self.keys.len() {
            match (self.keys[row], first_empty_row) {
                (KeyState::Cached, _) => {}
                (KeyState::Unavailable, _) => rows.set_unavailable(row),
                (KeyState::Read(key), _) => self.compute(rows, row, key),
                (KeyState::Empty, Some(empty_row)) => rows.repeat_aggregates(row, empty_row),
                (KeyState::Empty, None) => {
                    let key = self.reader.add_key();
                    let computed = rows.set_aggregates(row, &mut self.reader, key);
                    computed.expect("a key without records has none that could be malformed");
                    first_empty_row = Some(row);
                }
            }
        }
        if let Some(cache) = self.cache {
            self.fill_cache(cache, rows);
        }
    }

    fn compute(&mut self, rows: &mut StagedRows, row: usize, key: usize) {
        if let Err(error) = rows.set_aggregates(row, &mut self.reader, key) {
            tracing::debug!(view = %rows.layout().row_set(), %error, "a row of an aggregate view is unavailable");
            rows.set_unavailable(row);
            self.keys[row] = KeyState::Unavailable;
        }
    }

    fn fill_cache(&self, cache: &AggregateCache, rows: &StagedRows) {
        let mut buffer = Vec::new();
        let mut hits = 0;
        for key in &self.cacheable_keys {
            match self.keys[key.row] {
                KeyState::Cached => hits += 1,
                KeyState::Unavailable => {}
                KeyState::Empty | KeyState::Read(_) => {
                    cache.values.offer(key.hash, &mut buffer, |out| {
                        key.write_head(self.bases[key.row].key, out);
                        rows.export_aggregates(key.row, out);
                    });
                }
            }
        }
        cache.counts.add(hits, self.cacheable_keys.len() - hits);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_features_count_only_for_their_key_their_records_and_their_period() {
        let with_stamp = |stamp| CacheableKey { row: 0, hash: 0, stamp };
        let stamp = [[1; 8], [2; 8], [3; 8]];
        let mut value = Vec::new();
        with_stamp(stamp).write_head(b"key", &mut value);
        value.extend(b"features");

        assert_eq!(with_stamp(stamp).find_features(b"key", &value), Some(&b"features"[..]));
        assert_eq!(with_stamp(stamp).find_features(b"ke", &value), None);
        for part in 0..stamp.len() {
            let mut changed = stamp;
            changed[part][7] += 1;
            assert_eq!(with_stamp(changed).find_features(b"key", &value), None);
        }
    }
}
