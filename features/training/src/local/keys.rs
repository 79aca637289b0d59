//! The keys of the examples, each with a number and the period of its examples.

use crate::{
    error::{Error, Result},
    record::Header,
};
use hashbrown::{HashTable, hash_table::Entry};

pub(super) struct ExampleKeys {
    views: Vec<HashTable<Key>>,
    count: u32,
}

/// Two entries fill one cache line. The 96 bits of the hash suffice for billions of keys.
struct Key {
    hash: u64,
    check: u32,
    number: u32,
    first: i64,
    last: i64,
}

impl Key {
    #[inline]
    const fn is(&self, key: u128) -> bool {
        self.hash == key as u64 && self.check == (key >> 64) as u32
    }
}

impl ExampleKeys {
    /// While a table grows, the old and the new one have room for more than three times its keys.
    pub const BYTES_PER_KEY: usize = 4 * size_of::<Key>();

    pub fn new(view_count: usize) -> Self {
        Self { views: (0..view_count).map(|_| HashTable::new()).collect(), count: 0 }
    }

    /// Returns the number of an example's key.
    pub fn add(&mut self, Header { view, key, place, .. }: Header) -> Result<u32> {
        match self.views[view].entry(key as u64, |own| own.is(key), |own| own.hash) {
            Entry::Occupied(entry) => {
                let own = entry.into_mut();
                (own.first, own.last) = (own.first.min(place), own.last.max(place));
                Ok(own.number)
            }
            Entry::Vacant(entry) => {
                let number = self.count;
                self.count = number.checked_add(1).ok_or_else(|| Error::plan("too many keys"))?;
                let (hash, check) = (key as u64, (key >> 64) as u32);
                entry.insert(Key { hash, check, number, first: place, last: place });
                Ok(number)
            }
        }
    }

    /// Returns the number of a change's key, if an example needs that change.
    #[inline]
    pub fn find(&self, Header { view, key, place, obsolete_at, .. }: Header) -> Option<u32> {
        let own = self.views[view].find(key as u64, |own| own.is(key))?;
        if place < own.last && own.first < obsolete_at { Some(own.number) } else { None }
    }
}
