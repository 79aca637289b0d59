//! The entity keys of a request, in one buffer.

use proto::key::EntityKey;

/// Entity keys in their canonical encoding, concatenated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyBatch {
    bytes: Vec<u8>,
    ends: Vec<u32>,
}

/// The space for a key. Most keys are shorter: numbers, ids or URLs.
const USUAL_KEY_BYTES: usize = 96;

impl KeyBatch {
    /// Creates an empty batch with capacity for `count` keys of usual size.
    #[must_use]
    pub fn with_capacity(count: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(count * USUAL_KEY_BYTES),
            ends: Vec::with_capacity(count),
        }
    }

    #[inline]
    pub fn push(&mut self, key: &EntityKey) {
        self.push_canonical(key.as_bytes());
    }

    /// Adds a key that is already in its canonical encoding.
    #[inline]
    pub fn push_canonical(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.ends
            .push(u32::try_from(self.bytes.len()).expect("10,000 keys of 1 KiB fit"));
    }

    /// Returns the size of all keys together.
    #[must_use]
    pub fn total_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns whether the batch is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns the canonical encoding of the key with this index.
    ///
    /// # Panics
    /// If there are fewer keys.
    #[must_use]
    #[inline]
    pub fn get(&self, index: usize) -> &[u8] {
        let start = index
            .checked_sub(1)
            .map_or(0, |previous| self.ends[previous]);
        &self.bytes[start as usize..self.ends[index] as usize]
    }

    /// Iterates over the canonical encodings in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|index| self.get(index))
    }
}
