//! A job in each region that counts the same items as the jobs of the other regions. Each job
//! writes its own count of each item to the regional value of its region. The sum over all regions
//! must be exact.
//!
//! A request increases the count of one item in many steps, which it contains in random order. Some
//! requests are sent twice, and some after the next one. If the gateway of the job's own region
//! does not answer, the request goes through another region's gateway, but it still updates the
//! regional value of the job's region.

use super::{
    ConflictWorkload, REGIONS,
    calls::{RegionGateways, build_view_rows, is_invalid_request},
};
use crate::random::Random;
use anyhow::{Result, bail};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use wire::v1::WriteRequest;

const ITEM_COUNT: usize = 4;
/// The percentage of requests that are sent twice.
const REPEATED_PERCENT: u64 = 10;
const DELAYED_PERCENT: u64 = 10;
/// The pause between two attempts to write the final counts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of attempts to write the final counts.
const MAX_FINAL_ATTEMPTS: usize = 100;

/// The count of each item in each region.
#[derive(Default)]
pub struct JobCounts(Mutex<[[i64; ITEM_COUNT]; REGIONS.len()]>);

impl JobCounts {
    /// The keys of the items.
    pub fn items() -> Vec<i64> {
        (0..ITEM_COUNT as i64).collect()
    }

    /// The total count of each item over all regions.
    pub fn total_counts(&self) -> Vec<i64> {
        let regions = self.0.lock();
        let sum = |item: usize| regions.iter().map(|counts| counts[item]).sum();
        (0..ITEM_COUNT).map(sum).collect()
    }
}

struct CountingJob {
    region: usize,
    counts: [i64; ITEM_COUNT],
    /// The event time of the last step in microseconds.
    last_event_time_us: i64,
    gateways: RegionGateways,
    random: Random,
}

/// Runs until the load ends and the final counts are written.
pub async fn run(workload: Arc<ConflictWorkload>, region: usize) -> Result<()> {
    let mut job = CountingJob {
        region,
        counts: [0; ITEM_COUNT],
        last_event_time_us: 0,
        gateways: RegionGateways::connect(&workload)?,
        random: workload.random_for(&format!("counts of {region}")),
    };
    let mut delayed_request: Option<WriteRequest> = None;
    while !workload.is_load_over() {
        let item = job.random.next_below(ITEM_COUNT as u64) as usize;
        let steps = job.count_item(&workload, item);
        let request = job.build_request(&workload, &steps);
        if delayed_request.is_none() && job.random.next_chance(DELAYED_PERCENT) {
            delayed_request = Some(request);
            continue;
        }
        job.send_to_any_region(&request).await?;
        if job.random.next_chance(REPEATED_PERCENT) {
            job.send_to_any_region(&request).await?;
        }
        if let Some(request) = delayed_request.take() {
            job.send_to_any_region(&request).await?;
        }
        workload.job_counts.0.lock()[region] = job.counts;
        workload.pause(workload.config.pause).await;
    }
    job.write_final_counts(&workload).await
}

impl CountingJob {
    /// Increases the count of an item by several steps, and returns the steps in random order as
    /// `(key, value, event time)`.
    fn count_item(&mut self, workload: &ConflictWorkload, item: usize) -> Vec<(i64, i64, i64)> {
        let step_count = workload.config.rows_per_request as i64 / 2;
        let first_time_us = self.last_event_time_us.max(workload.wall_micros().cast_signed());
        let count = self.counts[item];
        let step = |step: i64| (item as i64, count + step, first_time_us + step);
        let mut steps: Vec<_> = (1..=step_count).map(step).collect();
        for index in (1..steps.len()).rev() {
            steps.swap(index, self.random.next_below(index as u64 + 1) as usize);
        }
        self.counts[item] += step_count;
        self.last_event_time_us = first_time_us + step_count;
        steps
    }

    fn build_request(
        &mut self,
        workload: &ConflictWorkload,
        steps: &[(i64, i64, i64)],
    ) -> WriteRequest {
        WriteRequest {
            project: super::PROJECT.into(),
            request_id: workload.next_request_id(&mut self.random).into(),
            writes: vec![build_view_rows("counts", &["n"], steps)],
            value_region: REGIONS[self.region].into(),
            ..WriteRequest::default()
        }
    }

    /// Sends a request to the gateway of the job's region. If it does not accept all rows, sends it
    /// to the gateways of the other regions, one after the other. Returns whether a gateway
    /// accepted all rows.
    async fn send_to_any_region(&mut self, request: &WriteRequest) -> Result<bool> {
        for offset in 0..REGIONS.len() {
            let gateway = (self.region + offset) % REGIONS.len();
            match self.gateways.write(gateway, request).await {
                Ok(response) if response.unknown.is_empty() && response.rejected.is_empty() => {
                    return Ok(true);
                }
                Err(status) if is_invalid_request(&status) => {
                    bail!("the gateway rejected a count as invalid: {status}")
                }
                _ => {}
            }
        }
        Ok(false)
    }

    /// Writes the final count of each item until a gateway acknowledges it, because the last
    /// requests may have failed.
    async fn write_final_counts(&mut self, workload: &ConflictWorkload) -> Result<()> {
        let counts = self.counts.iter().enumerate();
        let event_time_us = self.last_event_time_us + 1;
        let final_counts: Vec<(i64, i64, i64)> =
            counts.map(|(item, count)| (item as i64, *count, event_time_us)).collect();
        let request = self.build_request(workload, &final_counts);
        for _ in 0..MAX_FINAL_ATTEMPTS {
            if self.send_to_any_region(&request).await? {
                workload.job_counts.0.lock()[self.region] = self.counts;
                return Ok(());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        bail!("the final counts of region {} were not acknowledged", REGIONS[self.region])
    }
}
