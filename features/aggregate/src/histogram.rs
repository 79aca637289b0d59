//! Histograms of limited size, from which percentiles are read.
//!
//! A value's bucket consists of its sign, its exponent and the first six bits of its mantissa. If
//! too many buckets have values, the histogram moves up a *level*, which joins each pair of
//! neighbors, as in UDDSketch. A subset of the values never needs a higher level than all of them,
//! so every order of merging ends with the same histogram.
//!
//! ```text
//! level 1, plus 128 if bounds follow | the smallest value 8 | the largest, as a difference of their bits |
//! each bucket, ascending: 2 * count + whether a gap precedes it, a varint | the gap, if any: a zigzag varint
//! ```

use crate::schema::Precision;
use proto::codec::{ByteReader, DecodeError, put_difference, put_varint};

pub(crate) const MAX_BUCKETS: usize = 256;
/// The size of a full histogram. It is exceeded only if most buckets have millions of values, or
/// have many values and lie far apart.
pub(crate) const FULL_BYTES: usize = 4 + 3 * MAX_BUCKETS;
/// What the smallest and the largest value can add to that size.
pub(crate) const BOUNDS_BYTES: usize = 18;
const HAS_BOUNDS: u8 = 0x80;
/// The bits of a float64 that a bucket of level 0 ignores.
const DROPPED_BITS: u32 = 46;
/// At this level the error could reach 25 %, so a histogram has no buckets and no percentiles.
const TOO_WIDE: u8 = 5;

#[derive(Debug, Default)]
pub(crate) struct Histogram {
    level: u8,
    /// The buckets that have values, in ascending order, each with its count.
    buckets: Vec<(i64, u64)>,
    /// The smallest and the largest value, which only [`Precision::Full`] keeps.
    bounds: Option<[f64; 2]>,
}

impl Histogram {
    /// The histogram of one finite value.
    pub(crate) fn of(value: f64, precision: Precision) -> Self {
        let mut histogram = Self::default();
        histogram.add_value(value, precision);
        histogram
    }

    pub(crate) fn add_value(&mut self, value: f64, precision: Precision) {
        if self.level >= TOO_WIDE {
            return;
        }
        if precision == Precision::Full {
            // Adding zero turns -0.0 into 0.0.
            self.widen_bounds([value + 0.0; 2]);
        }
        let bucket = self.bucket_of(value);
        let index = self.buckets.partition_point(|(own, _)| *own < bucket);
        self.add_to_bucket(index, bucket, 1);
        self.limit_buckets();
    }

    /// Takes back a value that was added. The level and the bounds stay.
    pub(crate) fn remove_value(&mut self, value: f64) {
        let bucket = self.bucket_of(value);
        self.buckets.retain_mut(|(own, count)| {
            *count -= u64::from(*own == bucket);
            *count > 0
        });
    }

    fn bucket_of(&self, value: f64) -> i64 {
        let magnitude = if value.is_normal() { value.abs().to_bits() >> DROPPED_BITS } else { 0 };
        coarsen(magnitude.cast_signed() * value.signum() as i64, self.level)
    }

    pub(crate) fn add_histogram(&mut self, other: &Self) {
        self.raise_to(other.level);
        if self.level >= TOO_WIDE {
            return;
        }
        if let Some(bounds) = other.bounds {
            self.widen_bounds(bounds);
        }
        let mut index = 0;
        for (bucket, count) in &other.buckets {
            index = self.add_to_bucket(index, coarsen(*bucket, self.level - other.level), *count);
        }
        self.limit_buckets();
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
        let header = reader.u8()?;
        let level = header & !HAS_BOUNDS;
        if header & HAS_BOUNDS != 0 {
            let smallest = reader.u64()?;
            self.widen_bounds([smallest, reader.difference(smallest)?].map(f64::from_bits));
        }
        self.raise_to(level);
        let mut expected = 0_u64;
        let mut index = 0;
        while self.level < TOO_WIDE && !reader.rest().is_empty() {
            let header = reader.varint()?;
            let stored = if header & 1 == 1 { reader.difference(expected)? } else { expected };
            expected = stored.wrapping_add(1);
            let bucket = coarsen(stored.cast_signed(), self.level - level);
            index = self.add_to_bucket(index, bucket, header >> 1);
        }
        self.limit_buckets();
        Ok(())
    }

    /// Looks for the bucket from the index `start` on, and returns its index.
    #[inline]
    fn add_to_bucket(&mut self, start: usize, bucket: i64, added: u64) -> usize {
        let index =
            start + self.buckets[start..].iter().take_while(|(own, _)| *own < bucket).count();
        match self.buckets.get_mut(index).filter(|(own, _)| *own == bucket) {
            Some((_, count)) => *count = count.saturating_add(added),
            None => self.buckets.insert(index, (bucket, added)),
        }
        index
    }

    fn widen_bounds(&mut self, [smallest, largest]: [f64; 2]) {
        let [own_smallest, own_largest] = self.bounds.unwrap_or([smallest, largest]);
        self.bounds = Some([own_smallest.min(smallest), own_largest.max(largest)]);
    }

    fn limit_buckets(&mut self) {
        while self.buckets.len() > MAX_BUCKETS {
            self.raise_to(self.level + 1);
        }
    }

    fn raise_to(&mut self, level: u8) {
        if level >= TOO_WIDE {
            *self = Self { level: TOO_WIDE, ..Self::default() };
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
        if let Some([smallest, largest]) = self.bounds {
            out[0] |= HAS_BOUNDS;
            out.extend(smallest.to_le_bytes());
            put_difference(largest.to_bits(), smallest.to_bits(), &mut out);
        }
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
        let value = f64::from_bits(magnitude << DROPPED_BITS) * bucket.signum() as f64;
        Some(self.bounds.map_or(value, |[smallest, largest]| value.max(smallest).min(largest)))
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
        let encode = |values: &[f64], precision| {
            let parts: Vec<_> =
                values.iter().map(|value| Histogram::of(*value, precision).encode()).collect();
            Histogram::merge(parts.iter().map(|part| &part[..])).encode()
        };
        let rounded = encode(&[65.0, 0.0, 64.0, -1.0, 65.0], Precision::Rounded);
        assert_eq!(*rounded, [0, 3, 255, 254, 7, 3, 254, 254, 7, 3, 254, 132, 8, 4]);
        let full = encode(&[2.0, 2.0_f64.next_up()], Precision::Full);
        assert_eq!(*full, [128, 0, 0, 0, 0, 0, 0, 0, 64, 2, 5, 128, 128, 8]);
    }

    proptest! {
        #[test]
        fn no_bytes_cause_a_panic(parts in vec(vec(prop_oneof![0..6_u8, 128..134_u8, 250..=255_u8], 0..40), 3)) {
            let merged = Histogram::merge(parts.iter().map(Vec::as_slice));
            merged.percentile(1.0);
            merged.encode();
        }
    }
}
