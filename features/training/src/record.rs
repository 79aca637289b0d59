//! What one step passes to the next: a key, a place among the records of that key, and a payload.
//!
//! A key is a hash of 128 bits, so that engines compare two numbers instead of texts. A payload begins with the
//! number of its view.

use crate::error::Result;
use proto::codec::{ByteReader, DecodeError, put_difference};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The step that reads a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Merge = 0,
    Sweep = 1,
    Assemble = 2,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Header {
    pub stage: Stage,
    pub view: usize,
    pub key: u128,
    pub place: i64,
    /// No example from this place on needs the record, so an engine that knows the examples may drop it.
    pub obsolete_at: i64,
}

/// Takes the records of a step.
pub(crate) trait Sink {
    /// `write` appends the payload.
    fn push(&mut self, header: Header, write: impl FnOnce(&mut Vec<u8>)) -> Result;
}

/// One record of a sorted run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sorted<'a> {
    pub begins_key: bool,
    pub place: i64,
    pub payload: &'a [u8],
}

/// Leaves a bit for the difference between changes and examples.
const LAST_TIME: i64 = (1 << 62) - 1;

/// The place of what examples see from this time on.
#[inline]
pub(crate) fn place_of_change(time: i64) -> i64 {
    2 * time.clamp(-LAST_TIME, LAST_TIME)
}

pub(crate) fn place_of_example(time: i64) -> i64 {
    place_of_change(time) + 1
}

pub(crate) const fn time_of(place: i64) -> i64 {
    place >> 1
}

pub(crate) const fn is_example(place: i64) -> bool {
    place & 1 == 1
}

/// In each epoch of a view, the same join keys count as another key.
#[inline]
pub(crate) fn hash_key(view: usize, epoch: usize, key: &[u8]) -> u128 {
    xxh3_128_with_seed(key, (view as u64) << 32 | epoch as u64)
}

impl Header {
    /// A record that is always needed.
    pub const fn new(stage: Stage, view: usize, key: u128, place: i64) -> Self {
        Self { stage, view, key, place, obsolete_at: i64::MAX }
    }

    /// A change of a key that examples see in a period.
    #[inline]
    pub fn change(view: usize, key: u128, since: i64, until: i64) -> Self {
        let place = place_of_change(since);
        Self { stage: Stage::Sweep, view, key, place, obsolete_at: place_of_change(until) }
    }

    /// The rows with one identity are merged. The place repeats a half of the key, since an engine may sort by
    /// fewer of its bits.
    pub fn merge(view: usize, identity: &[u8]) -> Self {
        let key = hash_key(view, 0, identity);
        Self::new(Stage::Merge, view, key, (key >> 64) as i64)
    }
}

#[inline]
pub(crate) fn put_number(number: i64, base: i64, out: &mut Vec<u8>) {
    put_difference(number.cast_unsigned(), base.cast_unsigned(), out);
}

#[inline]
pub(crate) fn read_number(
    reader: &mut ByteReader<'_>,
    base: i64,
) -> std::result::Result<i64, DecodeError> {
    reader.difference(base.cast_unsigned()).map(u64::cast_signed)
}

pub(crate) const fn read_payload(payload: &[u8]) -> ByteReader<'_> {
    ByteReader::new(payload, "record of a training set")
}
