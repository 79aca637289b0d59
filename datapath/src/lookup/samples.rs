//! Samples what services serve, for their statistics and the drift of their models.
//!
//! A sampled lookup only copies the values of one of its rows, without any key. The rows of one
//! lookup share their user, so more of them would say little more. A background worker measures the
//! copies. If it falls behind, samples are dropped.

use super::{
    FeatureSelection,
    assemble::{Assembler, DEFAULTED, has_value},
};
use parking_lot::Mutex;
use proto::{id::ServiceId, time::EventTime};
use statistics::{Measure, Observation, Summary};
use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

pub const HOUR_MICROS: u64 = 3_600_000_000;
/// In each hour, this many lookups of a service are all sampled. Of the next as many, every second
/// one is, then every third, and so on. A million lookups thus give about 7,500 samples.
const LOOKUPS_PER_STEP: u64 = 1_000;
const MAX_QUEUED_BYTES: usize = 8 << 20;

/// Decides which lookups of one service are sampled.
#[derive(Debug)]
pub(super) struct ServiceSampler {
    service: ServiceId,
    /// The present hour since 1970, and the number of lookups in it.
    hour: AtomicU64,
    lookups: AtomicU64,
}

/// The decision to sample a lookup.
#[derive(Debug, Clone, Copy)]
pub(super) struct SampleChoice {
    service: ServiceId,
    /// The number of lookups that the sample stands for.
    weight: u64,
    /// Selects the row, modulo the number of rows.
    row: usize,
}

/// The values that one row of a response had.
#[derive(Debug)]
pub struct SampledRow {
    pub service: ServiceId,
    pub time: EventTime,
    selection: Arc<FeatureSelection>,
    weight: u64,
    /// For each column, its status and the end of its value in `values`. A lookup without rows has
    /// no status for the columns of rows.
    cells: Vec<(Option<u8>, u32)>,
    values: Vec<u8>,
}

/// The samples that the worker has not taken yet.
#[derive(Debug, Default)]
pub struct LookupSamples {
    /// The rows, and their bytes.
    queue: Mutex<(Vec<SampledRow>, usize)>,
    half_full: Notify,
}

impl ServiceSampler {
    pub const fn new(service: ServiceId) -> Self {
        Self { service, hour: AtomicU64::new(0), lookups: AtomicU64::new(0) }
    }

    /// Counts a lookup. The choice is pseudo-random, so that it cannot follow a caller's rhythm.
    pub fn choose(&self, now_micros: u64) -> Option<SampleChoice> {
        let hour = now_micros / HOUR_MICROS;
        if self.hour.load(Ordering::Relaxed) != hour {
            self.hour.store(hour, Ordering::Relaxed);
            self.lookups.store(0, Ordering::Relaxed);
        }
        let number = self.lookups.fetch_add(1, Ordering::Relaxed);
        let weight = 1 + number / LOOKUPS_PER_STEP;
        let random = xxh3_64(&(now_micros ^ number.rotate_left(40)).to_le_bytes());
        let row = (random >> 32) as usize;
        random.is_multiple_of(weight).then_some(SampleChoice { service: self.service, weight, row })
    }
}

impl SampledRow {
    /// Copies a row, after all values and statuses are final. It stands for all `row_count` rows of
    /// its lookup, because a training set counts rows too.
    pub(super) fn new(
        assembler: &Assembler<'_>,
        selection: &Arc<FeatureSelection>,
        choice: SampleChoice,
        row_count: usize,
    ) -> Self {
        let mut values = Vec::with_capacity(8 * selection.columns.len());
        let cells = selection.columns.iter().map(|column| {
            let cell = assembler.read_column(column).sample(choice.row);
            values.extend_from_slice(cell.and_then(|(_, value)| value).unwrap_or_default());
            (cell.map(|(status, _)| status), values.len() as u32)
        });
        let cells = cells.collect();
        let SampleChoice { service, weight, .. } = choice;
        Self {
            service,
            time: assembler.now,
            selection: Arc::clone(selection),
            weight: weight * row_count.max(1) as u64,
            cells,
            values,
        }
    }

    /// Adds the values to the summaries of their columns, which are found by name.
    pub fn add_to(&self, summaries: &mut BTreeMap<String, Summary>) {
        let mut start = 0;
        for (column, (status, end)) in self.selection.columns.iter().zip(&self.cells) {
            let bytes = &self.values[mem::replace(&mut start, *end as usize)..*end as usize];
            let Some(status) = *status else { continue };
            let view = &self.selection.views[column.view];
            let ty = view.layout.columns()[column.column].ty;
            let category_count = column.category_codes.as_ref().map_or(0, |codes| codes.len());
            let categories = &view.feature(column.column).categories[..category_count];
            let summary = match summaries.get_mut(&*column.label) {
                Some(summary) => summary,
                None => summaries
                    .entry(column.label.to_string())
                    .or_insert(Summary::new(Measure::for_column(ty, categories))),
            };
            let value = has_value(status).then_some(bytes);
            summary.add(Observation::new(ty, categories, value, self.time.micros()), self.weight);
            if status & DEFAULTED != 0 {
                summary.defaults += self.weight;
            }
        }
    }
}

impl LookupSamples {
    pub(super) fn push(&self, row: SampledRow) {
        let new_bytes = size_of::<SampledRow>() + size_of_val(&*row.cells) + row.values.capacity();
        let (rows, bytes) = &mut *self.queue.lock();
        if *bytes + new_bytes <= MAX_QUEUED_BYTES {
            rows.push(row);
            *bytes += new_bytes;
        }
        if *bytes > MAX_QUEUED_BYTES / 2 {
            self.half_full.notify_one();
        }
    }

    pub async fn wait_until_half_full(&self) {
        self.half_full.notified().await;
    }

    pub fn take(&self) -> Vec<SampledRow> {
        mem::take(&mut *self.queue.lock()).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_samples_stand_for_all_lookups_of_each_part_of_an_hour() {
        let sampler = ServiceSampler::new(ServiceId(1));
        let choose = |number: u64| sampler.choose(HOUR_MICROS + 3_000 * number);
        let halves = [0..500_000, 500_000..1_000_000]
            .map(|numbers| numbers.filter_map(choose).collect::<Vec<_>>());
        assert!((7_000..8_000).contains(&halves.concat().len()));
        for half in halves {
            let estimate: u64 = half.iter().map(|choice| choice.weight).sum();
            assert!((450_000..550_000).contains(&estimate), "{estimate}");
        }
        let next_hour = (0..1_000).filter_map(|number| sampler.choose(2 * HOUR_MICROS + number));
        assert_eq!(next_hour.count(), 1_000);
    }
}
