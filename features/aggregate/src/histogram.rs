//! Histograms of limited size, from which percentiles are read.
//!
//! A value's bucket consists of its sign, its exponent and the first six bits of its mantissa. If
//! too many buckets have values, the histogram moves up a *level*, which joins each pair of
//! neighbors, as in UDDSketch. A subset of the values never needs a higher level than all of them,
//! so every order of merging ends with the same histogram.
//!
//! ```text
//! level 1 | each bucket, ascending: 2 * count + whether a gap precedes it, a varint |
//! the gap, if any: a zigzag varint
//! ```

use proto::codec::{ByteReader, DecodeError, put_difference, put_varint};

pub(crate) const MAX_BUCKETS: usize = 256;
/// The size of a full histogram. It is exceeded only if most buckets have millions of values, or
/// have many values and lie far apart.
pub(crate) const FULL_BYTES: usize = 4 + 3 * MAX_BUCKETS;
/// The bits of a float64 that a bucket of level 0 ignores.
const DROPPED_BITS: u32 = 46;
/// At this level the error could reach 25 %, so a histogram has no buckets and no percentiles.
const TOO_WIDE: u8 = 5;

#[derive(Debug, Default)]
pub(crate) struct Histogram {
    level: u8,
    /// The buckets that have values, in ascending order, each with its count.
    buckets: Vec<(i64, u64)>,
}

impl Histogram {
    /// The histogram of one finite value.
    pub(crate) fn of(value: f64) -> Self {
        let magnitude = if value.is_normal() { value.abs().to_bits() >> DROPPED_BITS } else { 0 };
        let bucket = magnitude.cast_signed() * value.signum() as i64;
        Self { level: 0, buckets: vec![(bucket, 1)] }
    }

    /// Adds up encoded histograms. If one is malformed, the result has no percentiles.
    pub(crate) fn merge<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut merged = Self::default();
        for part in parts {
            if merged.add(part).is_err() {
                merged.raise_to(TOO_WIDE);
            }
        }
        merged
    }

    fn add(&mut self, encoded: &[u8]) -> Result<(), DecodeError> {
        let mut reader = ByteReader::new(encoded, "histogram");
        let level = reader.u8()?;
        self.raise_to(level);
        let mut expected = 0_u64;
        let mut index = 0;
        while self.level < TOO_WIDE && !reader.rest().is_empty() {
            let header = reader.varint()?;
            let stored = if header & 1 == 1 { reader.difference(expected)? } else { expected };
            expected = stored.wrapping_add(1);
            let bucket = coarsen(stored.cast_signed(), self.level - level);
            index += self.buckets[index..].iter().take_while(|(own, _)| *own < bucket).count();
            match self.buckets.get_mut(index).filter(|(own, _)| *own == bucket) {
                Some((_, count)) => *count = count.saturating_add(header >> 1),
                None => self.buckets.insert(index, (bucket, header >> 1)),
            }
        }
        while self.buckets.len() > MAX_BUCKETS {
            self.raise_to(self.level + 1);
        }
        Ok(())
    }

    fn raise_to(&mut self, level: u8) {
        if level >= TOO_WIDE {
            *self = Self { level: TOO_WIDE, buckets: Vec::new() };
        } else if level > self.level {
            for (bucket, _) in &mut self.buckets {
                *bucket = coarsen(*bucket, level - self.level);
            }
            self.buckets.dedup_by(|(bucket, count), (kept_bucket, kept_count)| {
                if bucket == kept_bucket {
                    *kept_count = kept_count.saturating_add(*count);
                }
                bucket == kept_bucket
            });
            self.level = level;
        }
    }

    pub(crate) fn encode(&self) -> Box<[u8]> {
        let mut out = vec![self.level];
        let mut expected = 0;
        for (bucket, count) in &self.buckets {
            let bucket = bucket.cast_unsigned();
            put_varint(count << 1 | u64::from(bucket != expected), &mut out);
            if bucket != expected {
                put_difference(bucket, expected, &mut out);
            }
            expected = bucket.wrapping_add(1);
        }
        out.into()
    }

    /// Approximates the value with the rank `floor(fraction * (count - 1))`, counting from 0.
    pub(crate) fn percentile(&self, fraction: f64) -> Option<f64> {
        let total = self.buckets.iter().map(|(_, count)| *count).try_fold(0, u64::checked_add)?;
        let rank = (fraction * total.checked_sub(1)? as f64) as u64;
        let mut passed = 0;
        let (bucket, _) = self.buckets.iter().find(|(_, count)| {
            passed += count;
            passed > rank
        })?;
        // At level 0 this is the edge of the bucket, so that round numbers stay exact. At the other
        // levels it is the middle, which halves the error.
        let magnitude = bucket.unsigned_abs() << self.level | (1 << self.level) >> 1;
        Some(f64::from_bits(magnitude << DROPPED_BITS) * bucket.signum() as f64)
    }
}

/// The bucket that contains this one, so many levels higher.
const fn coarsen(bucket: i64, levels: u8) -> i64 {
    (bucket.unsigned_abs() >> levels).cast_signed().wrapping_mul(bucket.signum())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    #[test]
    fn stored_bytes_never_change() {
        let parts = [65.0, 0.0, 64.0, -1.0, 65.0].map(|value| Histogram::of(value).encode());
        let merged = Histogram::merge(parts.iter().map(|part| &part[..]));
        assert_eq!(*merged.encode(), [0, 3, 255, 254, 7, 3, 254, 254, 7, 3, 254, 132, 8, 4]);
    }

    proptest! {
        #[test]
        fn no_bytes_cause_a_panic(parts in vec(vec(prop_oneof![0..6_u8, 250..=255_u8], 0..40), 3)) {
            let merged = Histogram::merge(parts.iter().map(Vec::as_slice));
            merged.percentile(1.0);
            merged.encode();
        }
    }
}
