//! Sorts the records of a bucket within a memory limit.
//!
//! A bucket that is too large is divided at a sample of its keys, and each part is sorted in the same way. So one key
//! of a view can have any number of records, which then reach the sweep period by period.

use super::spill::{Bucket, Spiller, list_records, read_record};
use crate::{
    error::{Error, Result},
    record::Sorted,
};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// The most keys at which a bucket is divided at once.
const MAX_PIVOTS: usize = 63;
const SAMPLES_PER_PIVOT: usize = 16;
/// So many records are fetched at once, so that the waits for memory overlap.
const FETCHED_RECORDS: usize = 32;
/// A record's two entries in the sorter.
const INDEX_BYTES: usize = 2 * size_of::<Entry>();

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SortKey {
    pub group: u32,
    pub place: i64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    place: i64,
    group: u32,
    offset: u32,
}

pub(super) struct Sorter {
    max_bytes: usize,
    /// The model for the spillers that divide buckets.
    spiller: Spiller,
    is_cancelled: Arc<AtomicBool>,
    records: Vec<u8>,
    entries: Vec<Entry>,
    spare_entries: Vec<Entry>,
    last_group: Option<u32>,
}

impl Sorter {
    pub fn new(max_bytes: usize, spiller: Spiller, is_cancelled: Arc<AtomicBool>) -> Self {
        Self {
            max_bytes,
            spiller,
            is_cancelled,
            records: Vec::new(),
            entries: Vec::new(),
            spare_entries: Vec::new(),
            last_group: None,
        }
    }

    /// Passes each record with its group to `visit`, in the order of their keys.
    pub fn visit(
        &mut self,
        bucket: Bucket,
        visit: &mut impl FnMut(u32, Sorted<'_>) -> Result,
    ) -> Result {
        self.last_group = None;
        self.visit_part(bucket, visit)
    }

    fn visit_part(
        &mut self,
        bucket: Bucket,
        visit: &mut impl FnMut(u32, Sorted<'_>) -> Result,
    ) -> Result {
        let needed_bytes = bucket.bytes + bucket.count * INDEX_BYTES;
        if needed_bytes <= self.max_bytes || bucket.blocks.len() <= 1 {
            return self.visit_in_memory(&bucket, visit);
        }
        let pivots =
            self.choose_pivots(&bucket, (2 * needed_bytes / self.max_bytes).min(MAX_PIVOTS))?;
        for (index, part) in self.divide(bucket, &pivots)?.into_iter().enumerate() {
            if index % 2 == 0 {
                self.visit_part(part, visit)?;
                continue;
            }
            // All records of this part equal a pivot, so any order is right.
            for block in part.blocks {
                self.visit_in_memory(&Bucket { blocks: vec![block], bytes: 0, count: 0 }, visit)?;
            }
        }
        Ok(())
    }

    fn visit_in_memory(
        &mut self,
        bucket: &Bucket,
        visit: &mut impl FnMut(u32, Sorted<'_>) -> Result,
    ) -> Result {
        self.records.clear();
        self.records.reserve_exact(bucket.bytes);
        bucket.blocks.iter().try_for_each(|block| block.read(&mut self.records))?;
        self.entries.clear();
        self.entries.reserve_exact(bucket.count);
        self.entries.extend(list_records(&self.records).map(|(offset, key, _)| Entry {
            place: key.place,
            group: key.group,
            offset: offset as u32,
        }));
        sort(&mut self.entries, &mut self.spare_entries);
        let mut payloads: [&[u8]; FETCHED_RECORDS] = [&[]; FETCHED_RECORDS];
        for entries in self.entries.chunks(FETCHED_RECORDS) {
            for (payload, entry) in payloads.iter_mut().zip(entries) {
                (_, *payload) = read_record(&self.records, entry.offset as usize);
            }
            for (entry, payload) in entries.iter().zip(payloads) {
                self.check_not_cancelled()?;
                let begins_key = self.last_group.replace(entry.group) != Some(entry.group);
                visit(entry.group, Sorted { begins_key, place: entry.place, payload })?;
            }
        }
        Ok(())
    }

    /// Returns about so many different keys of the bucket, in ascending order.
    fn choose_pivots(&mut self, bucket: &Bucket, count: usize) -> Result<Vec<SortKey>> {
        let stride = (bucket.count / (count * SAMPLES_PER_PIVOT)).max(1);
        let mut samples = Vec::new();
        let mut seen = 0;
        self.scan(bucket, |key, _| {
            if seen % stride == 0 {
                samples.push(key);
            }
            seen += 1;
            Ok(())
        })?;
        samples.sort_unstable();
        let mut pivots: Vec<_> =
            (1..=count).map(|pivot| samples[pivot * samples.len() / (count + 1)]).collect();
        pivots.dedup();
        Ok(pivots)
    }

    /// Returns the records below the first pivot, those that equal it, those below the second one, and so on.
    fn divide(&mut self, bucket: Bucket, pivots: &[SortKey]) -> Result<Vec<Bucket>> {
        let mut parts = self.spiller.with_buckets(2 * pivots.len() + 1);
        self.scan(&bucket, |key, payload| {
            let part =
                pivots.binary_search(&key).map_or_else(|below| 2 * below, |equal| 2 * equal + 1);
            parts.push(part, key, |out| out.extend_from_slice(payload))
        })?;
        parts.finish()
    }

    fn scan(&mut self, bucket: &Bucket, mut visit: impl FnMut(SortKey, &[u8]) -> Result) -> Result {
        for block in &bucket.blocks {
            self.check_not_cancelled()?;
            self.records.clear();
            block.read(&mut self.records)?;
            list_records(&self.records).try_for_each(|(_, key, payload)| visit(key, payload))?;
        }
        Ok(())
    }

    #[inline]
    fn check_not_cancelled(&self) -> Result {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(Error::Cancelled) } else { Ok(()) }
    }
}

/// The groups of a bucket are usually dense, apart from their common low bits. Counting them is then faster than
/// comparing, and it keeps the order of a group's records, which mostly follows their places already.
fn sort(entries: &mut Vec<Entry>, spare: &mut Vec<Entry>) {
    let groups = || entries.iter().map(|entry| entry.group);
    let Some((first, last)) = groups().min().zip(groups().max()) else { return };
    let shift = groups().fold(0, |bits, group| bits | (group - first)).trailing_zeros().min(31);
    let rank = |group: u32| ((group - first) >> shift) as usize;
    if rank(last) > entries.len() {
        return entries.sort_unstable_by_key(|entry| (entry.group, entry.place));
    }
    let mut starts = vec![0_u32; rank(last) + 2];
    for group in groups() {
        starts[rank(group) + 1] += 1;
    }
    for index in 1..starts.len() {
        starts[index] += starts[index - 1];
    }
    spare.clear();
    spare.reserve_exact(entries.len());
    spare.resize(entries.len(), Entry::default());
    for entry in &*entries {
        let next = &mut starts[rank(entry.group)];
        spare[*next as usize] = *entry;
        *next += 1;
    }
    std::mem::swap(entries, spare);
    for group in entries.chunk_by_mut(|one, other| one.group == other.group) {
        group.sort_by_key(|entry| entry.place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    fn fill_bucket(keys: &[(u32, i64)], spiller: &Spiller) -> Bucket {
        let mut spiller = spiller.with_buckets(1);
        for (number, &(group, place)) in keys.iter().enumerate() {
            spiller
                .spread(SortKey { group, place }, |out| out.extend(number.to_le_bytes()))
                .unwrap();
        }
        spiller.finish().unwrap().remove(0)
    }

    fn new_sorter(max_bytes: usize) -> Sorter {
        Sorter::new(max_bytes, Spiller::new(0, 200, std::env::temp_dir().into()), Arc::default())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]

        #[test]
        fn any_bucket_is_sorted_within_the_limit(
            keys in vec((prop_oneof![Just(8), 0..40_u32, any::<u32>()], prop_oneof![Just(0), -9..99_i64]), 0..900),
            max_bytes in prop_oneof![1_000..3_000_usize, Just(1 << 20)],
        ) {
            let mut sorter = new_sorter(max_bytes);
            let mut numbers = Vec::<usize>::new();
            let bucket = fill_bucket(&keys, &sorter.spiller);
            sorter.visit(bucket, &mut |group, record: Sorted<'_>| {
                let number = usize::from_le_bytes(record.payload.try_into().unwrap());
                assert_eq!(keys[number], (group, record.place));
                assert_eq!(record.begins_key, numbers.last().is_none_or(|last| keys[*last].0 != group));
                numbers.push(number);
                Ok(())
            }).unwrap();
            prop_assert!(numbers.is_sorted_by_key(|number| keys[*number]));
            numbers.sort_unstable();
            prop_assert!(numbers.into_iter().eq(0..keys.len()));
            prop_assert!(sorter.records.capacity() <= max_bytes);
        }
    }

    #[test]
    fn cancelled_sorter_stops_within_a_key() {
        let mut sorter = new_sorter(1 << 20);
        let is_cancelled = Arc::clone(&sorter.is_cancelled);
        let mut visited = 0;
        let result =
            sorter.visit(fill_bucket(&[(1, 0); 9], &sorter.spiller), &mut |_, _: Sorted<'_>| {
                visited += 1;
                is_cancelled.store(true, Ordering::Relaxed);
                Ok(())
            });
        assert!(matches!(result, Err(Error::Cancelled)) && visited == 1);
    }
}
