//! Runs the steps for an engine that sorts by itself, such as Spark.
//!
//! Records are the rows of batches with the columns `stage`, `key_high`, `key_low`, `place` and `payload`. The engine
//! must bring the rows of each key to one task, next to each other, and in the order of their places.

use crate::{
    assemble::Assembler,
    error::{Error, Result},
    plan::Plan,
    record::{Header, Sink, Sorted, Stage},
    steps::{Merger, Sweeper},
    survey::Survey,
    table::Table,
};
use arrow_array::{ArrayRef, BinaryArray, Int8Array, Int64Array, RecordBatch};
use arrow_buffer::OffsetBuffer;
use proto::types::ScalarType;
use std::{mem::take, sync::Arc};

/// One step, for one part of the data.
pub struct Task {
    plan: Arc<Plan>,
    surveys: Vec<Survey>,
    merger: Merger,
    sweeper: Option<Sweeper>,
    assembler: Assembler,
    order: Order,
    records: Records,
}

impl Task {
    /// Only a task that sweeps needs the `coverage`, which is JSON. A task that `only_surveys` returns no records for
    /// the sweep.
    pub fn new(plan: Arc<Plan>, coverage: Option<&str>, only_surveys: bool) -> Result<Self> {
        let coverage = coverage.map(|json| plan.parse_coverage(json)).transpose()?;
        Ok(Self {
            surveys: plan.new_surveys(),
            merger: Merger::new(Arc::clone(&plan)),
            sweeper: coverage.map(|coverage| Sweeper::new(Arc::clone(&plan), Arc::new(coverage))),
            assembler: Assembler::new(&plan),
            order: Order(None),
            records: Records { only_surveys, ..Records::default() },
            plan,
        })
    }

    pub fn add_examples(&mut self, examples: &RecordBatch) -> Result<RecordBatch> {
        for view in &self.plan.views {
            view.add_examples(Table(examples), &mut self.records)?;
        }
        self.records.take_batch()
    }

    /// Takes rows of the history that these views read.
    pub fn select(&mut self, views: &[usize], rows: &RecordBatch) -> Result<RecordBatch> {
        for &view in views {
            self.plan.view(view)?.select(
                Table(rows),
                &mut self.surveys[view],
                &mut self.records,
            )?;
        }
        self.records.take_batch()
    }

    /// Takes sorted records, and `None` after the last ones.
    pub fn merge(&mut self, records: Option<&RecordBatch>) -> Result<RecordBatch> {
        let Self { merger, surveys, records: sink, order, .. } = self;
        match records {
            Some(records) => {
                order.visit(records, |_, record| merger.push(record, surveys, sink))?;
            }
            None => merger.finish(surveys, sink)?,
        }
        sink.take_batch()
    }

    pub fn sweep(&mut self, records: &RecordBatch) -> Result<RecordBatch> {
        let sweeper =
            self.sweeper.as_mut().ok_or_else(|| Error::plan("the coverage is missing"))?;
        self.order.visit(records, |_, record| sweeper.push(record, &mut self.records))?;
        self.records.take_batch()
    }

    /// Takes sorted records, and `None` after the last ones. Returns the batches of the training set that are full.
    pub fn assemble(&mut self, records: Option<&RecordBatch>) -> Result<Vec<RecordBatch>> {
        let Some(records) = records else { return Ok(vec![self.assembler.take_batch()?]) };
        let mut batches = Vec::new();
        self.order.visit(records, |row, record| {
            batches.extend(self.assembler.push(row as u64, record.place, record.payload)?);
            Ok(())
        })?;
        Ok(batches)
    }

    /// What the task has found so far, for [`Plan::merge_surveys`].
    pub fn surveys(&self) -> String {
        self.plan.describe_surveys([&self.surveys[..]].into_iter())
    }
}

/// The key and the place of the last record.
struct Order(Option<(u128, i64)>);

impl Order {
    fn visit(
        &mut self,
        records: &RecordBatch,
        mut visit: impl FnMut(u128, Sorted<'_>) -> Result,
    ) -> Result {
        let table = Table(records);
        let (highs, lows) = (table.required("key_high")?, table.required("key_low")?);
        let payloads = table.scalars("payload", ScalarType::Bytes)?;
        for (row, &place) in table.required("place")?.iter().enumerate() {
            let key = u128::from(highs[row].cast_unsigned()) << 64
                | u128::from(lows[row].cast_unsigned());
            let before = self.0.replace((key, place)).filter(|(last, _)| *last == key);
            if before.is_some_and(|(_, last)| place < last) {
                return Err(Error::Damaged("the records of a key are not sorted".into()));
            }
            let payload = payloads.value(row).unwrap_or_default();
            visit(key, Sorted { begins_key: before.is_none(), place, payload })?;
        }
        Ok(())
    }
}

#[derive(Default)]
struct Records {
    only_surveys: bool,
    stages: Vec<i8>,
    highs: Vec<i64>,
    lows: Vec<i64>,
    places: Vec<i64>,
    lengths: Vec<usize>,
    payloads: Vec<u8>,
}

impl Sink for Records {
    #[inline]
    fn push(&mut self, header: Header, write: impl FnOnce(&mut Vec<u8>)) -> Result {
        if self.only_surveys && header.stage == Stage::Sweep {
            return Ok(());
        }
        self.stages.push(header.stage as i8);
        self.highs.push((header.key >> 64) as i64);
        self.lows.push(header.key as i64);
        self.places.push(header.place);
        let start = self.payloads.len();
        write(&mut self.payloads);
        self.lengths.push(self.payloads.len() - start);
        Ok(())
    }
}

impl Records {
    fn take_batch(&mut self) -> Result<RecordBatch> {
        if i32::try_from(self.payloads.len()).is_err() {
            return Err(Error::Damaged("one batch of records has more than 2 GB".into()));
        }
        let numbers =
            |numbers: &mut Vec<i64>| Arc::new(Int64Array::from(take(numbers))) as ArrayRef;
        let offsets = OffsetBuffer::from_lengths(self.lengths.drain(..));
        let payloads = BinaryArray::try_new(offsets, take(&mut self.payloads).into(), None)?;
        Ok(RecordBatch::try_from_iter([
            ("stage", Arc::new(Int8Array::from(take(&mut self.stages))) as ArrayRef),
            ("key_high", numbers(&mut self.highs)),
            ("key_low", numbers(&mut self.lows)),
            ("place", numbers(&mut self.places)),
            ("payload", Arc::new(payloads)),
        ])?)
    }
}
