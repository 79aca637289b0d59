//! Runs the steps on one machine. The job sorts by itself, and keeps what does not fit into memory in temporary files.
//!
//! The job starts no thread. Its caller runs the steps one after the other, and may call the method of one step from as
//! many threads as the settings name.

mod changes;
mod keys;
mod sort;
mod spill;

use crate::{
    assemble::Assembler,
    coverage::Coverage,
    error::{Error, Result},
    plan::Plan,
    record::{Header, Sink, Sorted, Stage},
    steps::{Merger, Sweeper},
    survey::Survey,
    table::Table,
};
use arrow_array::RecordBatch;
use changes::Changes;
use keys::ExampleKeys;
use parking_lot::{Mutex, RwLock};
use sort::{SortKey, Sorter};
use spill::{Bucket, Spiller};
use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// More memory makes neither buffering nor sorting faster.
const MAX_BUFFER_BYTES: usize = 8 << 20;
const MAX_SORTED_BYTES: usize = 48 << 20;
/// A bucket should fit into the processor's caches, but its blocks in a file should not be tiny.
const RECORDS_PER_BUCKET: usize = 64 << 10;
const MIN_BLOCK_BYTES: usize = 16 << 10;

#[derive(Debug, Clone)]
pub struct LocalSettings {
    /// The examples have the `_row`s from 0 to this number.
    pub example_count: u32,
    /// About how many rows the views read, if each view counts them separately.
    pub row_count: usize,
    /// The memory for the records of one thread.
    pub thread_bytes: usize,
    /// Where temporary files go.
    pub folder: PathBuf,
}

pub struct LocalJob {
    plan: Arc<Plan>,
    folder: Arc<Path>,
    buffer_bytes: usize,
    sorted_bytes: usize,
    /// The number of buckets for the changes, which is a power of two.
    bucket_count: usize,
    /// A bucket of results has two to the power of so many examples.
    result_shift: u32,
    result_count: usize,
    keys: RwLock<ExampleKeys>,
    /// The state of the threads that are between two calls.
    workers: Mutex<Vec<Worker>>,
    /// What the current step reads.
    buckets: Mutex<Vec<Bucket>>,
    coverage: Mutex<Arc<Vec<Vec<Coverage>>>>,
    is_cancelled: Arc<AtomicBool>,
}

struct Worker {
    surveys: Vec<Survey>,
    /// One for each [`Stage`].
    outputs: [Spiller; 3],
    sorter: Sorter,
    sweeper: Option<Sweeper>,
}

impl LocalJob {
    /// About the memory that the job needs for each example and view, besides that of its threads.
    pub const BYTES_PER_EXAMPLE: usize = ExampleKeys::BYTES_PER_KEY;

    pub fn new(plan: Arc<Plan>, settings: &LocalSettings) -> Self {
        let buffer_bytes = (settings.thread_bytes / 16).min(MAX_BUFFER_BYTES);
        let most_buckets = 1 << (buffer_bytes / MIN_BLOCK_BYTES).max(1).ilog2();
        let count_buckets = |records: usize| {
            records.div_ceil(RECORDS_PER_BUCKET).next_power_of_two().min(most_buckets)
        };
        let example_count = settings.example_count as usize;
        let value_count: usize = plan.views.iter().map(|view| view.common.columns.len()).sum();
        let result_buckets = count_buckets(example_count * value_count.div_ceil(8));
        let result_shift = example_count.div_ceil(result_buckets).next_power_of_two().ilog2();
        Self {
            folder: settings.folder.as_path().into(),
            buffer_bytes,
            sorted_bytes: (settings.thread_bytes / 3).min(MAX_SORTED_BYTES),
            bucket_count: count_buckets(settings.row_count + example_count * plan.views.len()),
            result_shift,
            result_count: example_count.div_ceil(1 << result_shift),
            keys: RwLock::new(ExampleKeys::new(plan.views.len())),
            workers: Mutex::default(),
            buckets: Mutex::default(),
            coverage: Mutex::default(),
            is_cancelled: Arc::default(),
            plan,
        }
    }

    /// Makes all calls fail soon, also those that are running.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// All examples must be added before any history.
    pub fn add_examples(&self, examples: &RecordBatch) -> Result {
        let mut keys = self.keys.write();
        self.with_worker(|worker| {
            let timeline = &mut worker.outputs[Stage::Sweep as usize];
            let mut sink = Examples { keys: &mut keys, timeline };
            self.plan
                .views
                .iter()
                .try_for_each(|view| view.add_examples(Table(examples), &mut sink))
        })
    }

    /// Takes rows of the history that these views read.
    pub fn select(&self, views: &[usize], rows: &RecordBatch) -> Result {
        let keys = self.keys.read();
        self.with_worker(|Worker { surveys, outputs, .. }| {
            let mut sink = Changes::new(&keys, outputs);
            for &number in views {
                self.plan.view(number)?.select(Table(rows), &mut surveys[number], &mut sink)?;
            }
            sink.flush()
        })
    }

    /// Returns the number of buckets to merge. Merging can yield further records to merge, so the
    /// caller repeats this step until there are no buckets.
    pub fn begin_merge(&self) -> Result<usize> {
        let count = self.collect_buckets(Stage::Merge)?;
        for worker in &mut *self.workers.lock() {
            let output = &mut worker.outputs[Stage::Merge as usize];
            *output = output.with_buckets(self.bucket_count);
        }
        Ok(count)
    }

    pub fn merge(&self, bucket: usize) -> Result {
        let bucket = self.take_bucket(bucket)?;
        let keys = self.keys.read();
        let mut merger = Merger::new(Arc::clone(&self.plan));
        self.with_worker(|Worker { surveys, outputs, sorter, .. }| {
            let mut sink = Changes::new(&keys, outputs);
            sorter.visit(bucket, &mut |_, record: Sorted<'_>| {
                merger.push(record, surveys, &mut sink)
            })?;
            merger.finish(surveys, &mut sink)?;
            sink.flush()
        })
    }

    /// Returns a survey for each view as JSON, once all buckets are merged.
    pub fn surveys(&self) -> String {
        self.plan.describe_surveys(self.workers.lock().iter().map(|worker| &worker.surveys[..]))
    }

    /// Takes the coverage as JSON, and returns the number of buckets to sweep.
    pub fn begin_sweep(&self, coverage: &str) -> Result<usize> {
        *self.coverage.lock() = Arc::new(self.plan.parse_coverage(coverage)?);
        *self.keys.write() = ExampleKeys::new(0);
        self.collect_buckets(Stage::Sweep)
    }

    pub fn sweep(&self, bucket: usize) -> Result {
        let bucket = self.take_bucket(bucket)?;
        self.with_worker(|Worker { outputs, sorter, sweeper, .. }| {
            let sweeper = sweeper.get_or_insert_with(|| {
                Sweeper::new(Arc::clone(&self.plan), Arc::clone(&self.coverage.lock()))
            });
            let results = &mut outputs[Stage::Assemble as usize];
            let mut sink = Results { shift: self.result_shift, results };
            sorter.visit(bucket, &mut |_, record: Sorted<'_>| sweeper.push(record, &mut sink))
        })
    }

    /// Returns the number of buckets to assemble. They are in the order of the examples.
    pub fn begin_assembly(&self) -> Result<usize> {
        self.collect_buckets(Stage::Assemble)
    }

    /// Passes the batches of the training set to `emit`, in the order of their examples.
    pub fn assemble(&self, bucket: usize, mut emit: impl FnMut(RecordBatch) -> Result) -> Result {
        let bucket = self.take_bucket(bucket)?;
        let mut assembler = Assembler::new(&self.plan);
        self.with_worker(|worker| {
            worker.sorter.visit(bucket, &mut |row, record: Sorted<'_>| {
                assembler.push(row.into(), record.place, record.payload)?.map_or(Ok(()), &mut emit)
            })
        })?;
        emit(assembler.take_batch()?)
    }

    fn with_worker(&self, work: impl FnOnce(&mut Worker) -> Result) -> Result {
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(Error::Cancelled);
        }
        let idle = self.workers.lock().pop();
        let mut worker = idle.unwrap_or_else(|| self.new_worker());
        work(&mut worker)?;
        self.workers.lock().push(worker);
        Ok(())
    }

    fn new_worker(&self) -> Worker {
        let new_spiller = |count| Spiller::new(count, self.buffer_bytes, Arc::clone(&self.folder));
        Worker {
            surveys: self.plan.new_surveys(),
            outputs: [self.bucket_count, self.bucket_count, self.result_count].map(new_spiller),
            sorter: Sorter::new(self.sorted_bytes, new_spiller(0), Arc::clone(&self.is_cancelled)),
            sweeper: None,
        }
    }

    fn collect_buckets(&self, stage: Stage) -> Result<usize> {
        let mut buckets = Vec::<Bucket>::new();
        for worker in &mut *self.workers.lock() {
            let own = worker.outputs[stage as usize].finish()?;
            buckets.resize_with(own.len(), Bucket::default);
            for (bucket, own) in buckets.iter_mut().zip(own) {
                bucket.append(own);
            }
        }
        buckets.retain(|bucket| bucket.count > 0);
        if stage != Stage::Assemble {
            // Otherwise a hot key could come last, and keep one thread busy while the others wait.
            buckets.sort_by_key(|bucket| std::cmp::Reverse(bucket.bytes));
        }
        let count = buckets.len();
        *self.buckets.lock() = buckets;
        Ok(count)
    }

    fn take_bucket(&self, index: usize) -> Result<Bucket> {
        let bucket = self.buckets.lock().get_mut(index).map(std::mem::take);
        bucket.ok_or_else(|| Error::plan("the job has no such bucket"))
    }
}

/// Gives each key of the examples a number.
struct Examples<'a> {
    keys: &'a mut ExampleKeys,
    timeline: &'a mut Spiller,
}

impl Sink for Examples<'_> {
    fn push(&mut self, header: Header, write: impl FnOnce(&mut Vec<u8>)) -> Result {
        let group = self.keys.add(header)?;
        self.timeline.spread(SortKey { group, place: header.place }, write)
    }
}

/// Divides the results into ranges of examples.
struct Results<'a> {
    shift: u32,
    results: &'a mut Spiller,
}

impl Sink for Results<'_> {
    #[inline]
    fn push(&mut self, header: Header, write: impl FnOnce(&mut Vec<u8>)) -> Result {
        let key = SortKey { group: header.key as u32, place: header.place };
        self.results.push((header.key >> self.shift) as usize, key, write)
    }
}
