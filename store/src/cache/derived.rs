//! A cache for values that readers derive from records, such as the windows of a key's totals.
//!
//! It has the row cache's memory layout, prefetching and eviction, but knows nothing about the
//! values. To tell whether a value is still current, a reader stores the
//! [version](crate::ShardVersion) of the key's shard in it.

use super::{RecordId, RowCache, ring::UNIT};
use proto::codec::array_at;
use std::sync::atomic::Ordering;

/// An entry begins with the length of its value, and then with its own length, as a record does.
const LENGTHS_BYTES: usize = 8;

/// Holds at most one value for each hash.
#[derive(Debug)]
pub struct DerivedRowCache(RowCache);

impl DerivedRowCache {
    /// An empty cache that uses at most `bytes` of memory.
    pub fn new(bytes: u64) -> Self {
        Self(RowCache::new(bytes))
    }

    /// Passes each row whose hash has a value to `visit`, which must not use the cache.
    pub fn read_each<T>(
        &self,
        rows: &[T],
        hash_of: impl Fn(&T) -> u64,
        mut visit: impl FnMut(&T, &[u8]),
    ) {
        self.0.read_each(rows, &hash_of, |row, reader| {
            let hash = hash_of(row);
            if let Some(entry) = reader.ring(hash).and_then(|ring| ring.any_record(hash)) {
                let length = u32::from_le_bytes(array_at(entry, 0)) as usize;
                visit(row, &entry[LENGTHS_BYTES..][..length]);
            }
        });
    }

    /// Offers a new value for a hash. A full cache takes it only if the hash has a value already, or
    /// was offered before, so that keys which are read once do not evict the popular ones.
    /// `write_value` appends the value to `buffer`, which the caller lends for reuse.
    pub fn offer(&self, hash: u64, buffer: &mut Vec<u8>, write_value: impl FnOnce(&mut Vec<u8>)) {
        let id = RecordId { hash, address: 0 };
        let Some(stripe) = self.0.stripe(id).filter(|stripe| {
            stripe.has_free_space()
                || stripe.check_and_mark_read(id)
                || stripe.ring.read().has_row(id)
        }) else {
            return;
        };
        buffer.clear();
        buffer.resize(LENGTHS_BYTES, 0);
        write_value(buffer);
        let value_length = buffer.len() - LENGTHS_BYTES;
        let entry_length = buffer.len().next_multiple_of(UNIT);
        buffer.resize(entry_length, 0);
        buffer[..4].copy_from_slice(&(value_length as u32).to_le_bytes());
        buffer[4..LENGTHS_BYTES].copy_from_slice(&(entry_length as u32).to_le_bytes());
        if stripe.ring.write().replace(id, buffer) {
            stripe.has_free_space.store(false, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{id::RowSetId, key::KeyHash};

    fn hash_of(key: &u64) -> u64 {
        KeyHash(*key).with_row_set(RowSetId(1))
    }

    fn offer(cache: &DerivedRowCache, key: u64, value: &[u8]) {
        cache.offer(hash_of(&key), &mut Vec::new(), |out| out.extend_from_slice(value));
    }

    fn read(cache: &DerivedRowCache, keys: &[u64]) -> Vec<(u64, Vec<u8>)> {
        let mut found = Vec::new();
        cache.read_each(keys, hash_of, |key, value| found.push((*key, value.to_vec())));
        found
    }

    #[test]
    fn new_value_replaces_the_old_one_whatever_its_length() {
        let cache = DerivedRowCache::new(1 << 20);
        for value in [&b"one"[..], b"two", b"a value that needs more space", b""] {
            offer(&cache, 1, value);
            assert_eq!(read(&cache, &[0, 1, 2]), [(1, value.to_vec())]);
        }
    }

    #[test]
    fn keys_that_are_offered_once_do_not_evict_a_popular_key_or_exceed_the_limit() {
        let cache = DerivedRowCache::new(1 << 20);
        offer(&cache, 0, b"popular");
        let keys: Vec<u64> = (1..20_000).collect();
        for key in &keys {
            assert_eq!(read(&cache, &[0]).len(), 1, "before key {key}");
            offer(&cache, *key, &[7; 1_000]);
        }
        let kept = read(&cache, &keys).len();
        assert!((500..1_024).contains(&kept), "{kept} values");

        offer(&cache, 20_000, b"new");
        assert_eq!(read(&cache, &[20_000]), []);
        offer(&cache, 20_000, b"new");
        assert_eq!(read(&cache, &[20_000]).len(), 1, "the second offer is taken");
    }

    #[test]
    fn cache_without_memory_keeps_nothing() {
        let cache = DerivedRowCache::new(0);
        offer(&cache, 1, b"one");
        assert_eq!(read(&cache, &[1]), []);
    }
}
