//! The memory and the open files of the nodes over a run. They must stay level.

use super::cluster::RegionCluster;
use crate::report::RunReport;
use anyhow::Result;
use std::collections::BTreeMap;
use test_harness::process::ProcessUsage;

/// The first samples of a process do not count. For ten minutes, its caches fill and it deletes no
/// log segment, because it remembers request ids for so long.
const WARM_UP_SAMPLES: usize = 10;
/// A process with fewer samples after these is not checked.
const MIN_SAMPLES: usize = 8;
/// Growth that is not reported, in addition to a quarter of the first value.
const IGNORED_BYTES: u64 = 32 << 20;
const IGNORED_FILES: u64 = 16;

/// Samples of each node, in chronological order.
#[derive(Debug, Default)]
pub struct UsageHistory(BTreeMap<String, Vec<ProcessUsage>>);

impl UsageHistory {
    /// Adds one sample of each node.
    pub fn record(&mut self, cluster: &RegionCluster) -> Result<()> {
        for node in cluster.iter() {
            let samples = self.0.entry(node.name().to_owned()).or_default();
            samples.push(node.process()?.usage()?);
        }
        Ok(())
    }

    /// Prints the process of each node that ran for the longest time, and reports steady growth.
    pub fn check(&self, report: &mut RunReport) {
        report.print("node  samples  MiB of memory in each quarter  open files in each quarter");
        for (node, samples) in &self.0 {
            let processes = samples.chunk_by(|a, b| a.process_id == b.process_id);
            let Some(samples) = processes.max_by_key(|samples| samples.len()) else {
                continue;
            };
            let samples = &samples[WARM_UP_SAMPLES.min(samples.len() - 1)..];
            let bytes = quarter_medians(samples.iter().map(|sample| sample.resident_bytes));
            let files = quarter_medians(samples.iter().map(|sample| sample.open_files as u64));
            let format = |values: [u64; 4]| values.map(|value| format!("{value:6}")).concat();
            report.print(format!(
                "{node:4}  {:7}  {:>29}  {:>26}",
                samples.len(),
                format(bytes.map(|bytes| bytes >> 20)),
                format(files)
            ));
            if samples.len() < MIN_SAMPLES {
                continue;
            }
            if is_rising(bytes, IGNORED_BYTES) {
                report.add_violation(format!("the memory of {node} grows steadily"));
            }
            if is_rising(files, IGNORED_FILES) {
                report.add_violation(format!("the number of open files of {node} grows steadily"));
            }
        }
    }
}

/// Returns the median of each quarter of the values, of which there is at least one.
fn quarter_medians(values: impl Iterator<Item = u64>) -> [u64; 4] {
    let values: Vec<u64> = values.collect();
    [0, 1, 2, 3].map(|quarter| {
        let first = quarter * values.len() / 4;
        let end = ((quarter + 1) * values.len() / 4).max(first + 1);
        let mut values = values[first..end].to_vec();
        values.sort_unstable();
        values[values.len() / 2]
    })
}

/// Whether each quarter has a higher value than the one before, and the total growth matters.
fn is_rising(quarters: [u64; 4], ignored_growth: u64) -> bool {
    let [first, .., last] = quarters;
    quarters.is_sorted_by(|a, b| a < b) && last > first + first / 4 + ignored_growth
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_steady_growth_is_reported() {
        let is_growing = |values: &[u64]| is_rising(quarter_medians(values.iter().copied()), 10);
        assert!(is_growing(&[100, 100, 120, 120, 140, 140, 160, 160]));
        assert!(!is_growing(&[100, 100, 160, 160, 160, 160, 160, 160]));
        assert!(!is_growing(&[100, 101, 102, 103]));
        assert!(!is_growing(&[100]));
    }
}
