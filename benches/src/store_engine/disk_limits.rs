//! Measures the limits of the disk and the page cache with plain system calls, in the same run as
//! the store.

use super::rows::ROW_BYTES;
use crate::machine::thread_cpu;
use crate::results::{Latencies, ResultRow, average};
use anyhow::Context as _;
use cli::demo::lookups::FastRandom;
use rustix::fs::{Advice, fadvise};
use std::{
    fs::{self, File, OpenOptions},
    io::Write as _,
    os::unix::fs::FileExt as _,
    path::Path,
    time::{Duration, Instant},
};

/// The size of one append: 100 rows of 948 bytes with their headers, as on the reference machine.
const APPEND_BYTES: usize = 97_000;
const APPEND_COUNT: u64 = 400;
const FILE_BYTES: u64 = 64 << 20;
/// Number of reads in a batch.
const READS_PER_BATCH: u64 = 51;
const READ_BATCH_COUNT: u64 = 2_000;
/// The size of a stored record with header and key.
const RECORD_BYTES: usize = ROW_BYTES + 76;
const REFERENCE_APPEND: Duration = Duration::from_micros(95);

/// The measured limits.
pub struct DiskLimits {
    appends_over_zeros: Latencies,
    appends_to_growing_file: Latencies,
    reads: Latencies,
    cpu_per_read_batch: Duration,
}

impl DiskLimits {
    /// Measures the limits with a temporary file in the folder `path`.
    pub fn measure(path: &Path) -> anyhow::Result<Self> {
        let path = path.join("limits");
        let growing = measure_appends(&path).context("append to a growing file")?;
        fs::write(&path, vec![0; usize::try_from(FILE_BYTES)?])?;
        File::open(&path)?.sync_all()?;
        let zeroed = measure_appends(&path).context("overwrite zeros")?;
        let (reads, cpu_of_read) = measure_reads(&path).context("read cached data")?;
        fs::remove_file(&path)?;
        Ok(Self {
            appends_over_zeros: zeroed,
            appends_to_growing_file: growing,
            reads,
            cpu_per_read_batch: cpu_of_read,
        })
    }

    /// The median latency of overwriting 97 kB of zeros with a sync.
    pub fn median_append(&self) -> Duration {
        self.appends_over_zeros.quantile(0.5)
    }

    /// The limits as rows of the results table.
    pub fn result_rows(&self) -> Vec<ResultRow> {
        let reference = crate::results::ratio(self.median_append(), REFERENCE_APPEND);
        vec![
            ResultRow::new("disk: 97 kB + fdatasync, growing file")
                .latency(&self.appends_to_growing_file),
            ResultRow::new("disk: 97 kB + fdatasync, over zeros")
                .latency(&self.appends_over_zeros)
                .compared_with("reference machine 95 µs", reference),
            ResultRow::new("page cache: 51 preads of 1 kB")
                .latency(&self.reads)
                .cpu(self.cpu_per_read_batch),
        ]
    }
}

fn measure_appends(path: &Path) -> anyhow::Result<Latencies> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
    let bytes = vec![7; APPEND_BYTES];
    let mut latencies = Latencies::default();
    for index in 0..APPEND_COUNT {
        let started = Instant::now();
        file.write_all_at(&bytes, index * APPEND_BYTES as u64)?;
        file.sync_data()?;
        latencies.record(started.elapsed());
    }
    Ok(latencies)
}

fn measure_reads(path: &Path) -> anyhow::Result<(Latencies, Duration)> {
    let file = File::open(path)?;
    let mut buffer = vec![0; RECORD_BYTES];
    let mut random = FastRandom::new(3);
    let mut latencies = Latencies::default();
    let mut sink = std::io::sink();
    let cpu = thread_cpu();
    for _ in 0..READ_BATCH_COUNT {
        let started = Instant::now();
        for _ in 0..READS_PER_BATCH {
            file.read_exact_at(&mut buffer, random.next_below(FILE_BYTES - RECORD_BYTES as u64))?;
            sink.write_all(&buffer)?;
        }
        latencies.record(started.elapsed());
    }
    Ok((latencies, average(thread_cpu() - cpu, READ_BATCH_COUNT)))
}

/// Removes all clean pages of the files in `path` from the page cache.
pub fn drop_page_cache(path: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            drop_page_cache(&entry.path())?;
        } else {
            fadvise(File::open(entry.path())?, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}
