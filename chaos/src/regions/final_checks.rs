//! The checks at the end of a run. They stop the load and wait until all regions have received all
//! writes. Then they compare the replicas with each other, and rows and counts with the expected
//! ones. Each region must have sent only replication records of its own writes.

use super::{RegionsRun, cluster::RegionCluster};
use anyhow::{Context as _, Result};
use serde_json::Value as Json;
use sim::{conflicts::REGIONS, regions::events::EventCoverage};
use std::{thread, time::Duration};

const VERIFY_TIMEOUT: Duration = Duration::from_secs(600);
/// `atoll verify` cannot compare a shard that is receiving entries, so it is repeated.
const VERIFY_ATTEMPTS: usize = 20;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl RegionsRun<'_> {
    pub(super) fn run_final_checks(&mut self) -> Result<()> {
        if let Err(error) = self.load.stop() {
            self.report.add_violation(format!("{error:#}"));
        }
        for violation in self.load.workload().take_violations() {
            self.report.add_violation(violation);
        }
        if let Err(error) = self.check_regions() {
            self.report.add_violation(format!("{error:#}"));
        }
        let output_dir = match &self.options.output_dir {
            Some(folder) => folder.clone(),
            None if self.report.is_clean() => return Ok(()),
            None => std::env::temp_dir().join(format!("atoll-chaos-{}", std::process::id())),
        };
        self.cluster.copy_logs(&output_dir)?;
        self.report.artifacts = Some(output_dir);
        Ok(())
    }

    fn check_regions(&mut self) -> Result<()> {
        for region in 0..REGIONS.len() {
            self.cluster.wait_until_fully_replicated(region, self.options.recovery_timeout)?;
        }
        if let Err(error) = self.check_events() {
            self.report.add_violation(format!("{error:#}"));
        }
        for region in 0..REGIONS.len() {
            self.cluster.wait_until_caught_up(region, self.options.recovery_timeout)?;
        }
        let summary = verify_replicas(&self.cluster)?;
        self.report.print(summary);
        for (region, name) in REGIONS.iter().enumerate() {
            for error in self.load.verify_region(region)? {
                self.report.add_violation(format!("region {name}: {error}"));
            }
        }
        self.report.print(format!(
            "read back {} acknowledged rows and the counts {:?} in each region; {} features had writes with an unknown outcome",
            self.load.workload().acknowledged_row_count(),
            self.load.workload().total_counts(),
            self.load.workload().unresolved_feature_count(),
        ));
        let divergent_rows = self.cluster.fetch_divergent_row_count();
        if divergent_rows > 0 {
            self.report.add_violation(format!(
                "the background consistency checks had to repair {divergent_rows} divergent rows"
            ));
        }
        self.check_records();
        Ok(())
    }

    fn check_events(&mut self) -> Result<()> {
        let EventCoverage { events, replays, claimed_counts, deleted_counts, .. } =
            self.load.wait_until_events_counted(self.options.recovery_timeout)?;
        self.report.print(format!(
            "the aggregates of {events} events are right in each region, after {replays} replays; \
             {claimed_counts} counts had to include events, and {deleted_counts} to leave out deleted ones"
        ));
        anyhow::ensure!(claimed_counts > 0, "no event was accepted");
        Ok(())
    }

    /// Checks that each region sends only records of its own writes.
    fn check_records(&mut self) {
        for (series, count) in self.cluster.fetch_record_counts() {
            self.report.print(format!("  {series}: {count}"));
            let region = series.split('-').next().unwrap_or_default();
            let is_own_record = series.contains(&format!("origin=\"{region}\""));
            if series.contains("direction=\"out\"") && !is_own_record {
                self.report.add_violation(format!(
                    "a region forwarded records of another region: {series}"
                ));
            }
        }
    }
}

/// Compares all replicas of all regions. Returns a summary, or an error if they differ.
fn verify_replicas(cluster: &RegionCluster) -> Result<String> {
    let mut last_error = String::new();
    for _ in 0..VERIFY_ATTEMPTS {
        let output = cluster.gateway(0).run(&["verify", "--output", "json"], VERIFY_TIMEOUT)?;
        let shards =
            output.stdout.lines().map(serde_json::from_str).collect::<Result<Vec<Json>, _>>();
        let shards = shards.context("parse the output of atoll verify")?;
        let count_with =
            |result: &str| shards.iter().filter(|shard| shard["result"] == result).count();
        let replicas: usize =
            shards.iter().filter_map(|shard| shard["replicas"].as_array()).map(Vec::len).sum();
        if let Some(different) = shards.iter().find(|shard| shard["result"] == "different") {
            anyhow::bail!("{} shards differ: {different}", count_with("different"));
        }
        if output.status == Some(0) && !shards.is_empty() {
            return Ok(format!(
                "{} shards with {replicas} replicas are equal",
                count_with("equal")
            ));
        }
        last_error = output.stderr;
        thread::sleep(RETRY_PAUSE);
    }
    anyhow::bail!("atoll verify could not compare all shards: {last_error}")
}
