//! Finds out as of when each source is written, so that lookups can report it.
//!
//! The node that reads a source's first partition asks the other readers. The other nodes of its region ask that
//! node, and those of other regions ask any node of this one. Only ages travel, and each node counts them from
//! the moment at which it asked.

#![allow(
    clippy::disallowed_methods,
    reason = "its timers use the runtime's clock, which tests and the simulator control"
)]

use crate::SourceProgressTable;
use async_trait::async_trait;
use datapath::{
    deadline::MonotonicInstant,
    lookup::source_watermarks::{SourceWatermark, SourceWatermarks},
};
use futures::future::join_all;
use metadata::region_directory::RegionDirectory;
use peer::{Call, Handler, Mesh, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    environment::Clock,
    id::{NodeId, RegionId, SourceId, SourcePartition},
};
use raft::placement::Placement;
use registry::Catalog;
use runtime::wait_for_next_period;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long ago a partition had only records that are written now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionWatermark {
    pub partition: SourcePartition,
    pub topic_partitions: u32,
    /// See [`Placement::incarnations`].
    pub incarnations: u64,
    pub age: Duration,
}

/// Asks a node what it knows about a source.
#[derive(Serialize, Deserialize)]
pub struct ReportWatermarks(SourceId);

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct WatermarkReport {
    /// The partitions that the node reads.
    partitions: Vec<PartitionWatermark>,
    /// Those of the node's region.
    incarnations: u64,
    /// The age of all partitions together.
    source: Option<Duration>,
}

impl Call for ReportWatermarks {
    const NUMBER: u8 = 63;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = WatermarkReport;
    type Encoding = Postcard;
}

/// Tells other nodes what this one knows about a source.
#[derive(Clone)]
pub struct WatermarkReporter {
    pub progress: SourceProgressTable,
    pub watermarks: Arc<SourceWatermarks>,
    pub placements: watch::Receiver<Arc<Placement>>,
    pub clock: Arc<dyn Clock>,
}

impl WatermarkReporter {
    fn report(&self, source: SourceId) -> WatermarkReport {
        let now = self.clock.now().monotonic_micros();
        let progress = self.progress.sources().into_iter().find(|(id, _)| *id == source);
        let incarnations = self.placements.borrow().incarnations();
        WatermarkReport {
            incarnations,
            partitions: progress
                .map_or_default(|(_, progress)| progress.watermarks(now, incarnations)),
            source: self
                .watermarks
                .newest(source)
                .filter(|watermark| watermark.incarnations == incarnations)
                .map(|watermark| watermark.complete_as_of.age(now)),
        }
    }
}

#[async_trait]
impl Handler<ReportWatermarks> for WatermarkReporter {
    async fn call(
        &self,
        _: NodeId,
        call: ReportWatermarks,
    ) -> Result<WatermarkReport, PeerHandlerError> {
        Ok(self.report(call.0))
    }
}

/// Keeps this node's [`SourceWatermarks`] current.
pub struct WatermarkPoller {
    pub node: NodeId,
    pub region: RegionId,
    pub reporter: WatermarkReporter,
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    pub regions: RegionDirectory,
    pub mesh: Arc<Mesh>,
}

impl WatermarkPoller {
    pub async fn run(self: Arc<Self>) {
        tokio::select! {
            () = self.poll_all() => {}
            () = self.follow_own_losses() => {}
        }
    }

    /// The shards of this region serve without the lost events at once, so this cannot wait for a poll.
    async fn follow_own_losses(&self) {
        let mut placements = self.reporter.placements.clone();
        placements.mark_changed();
        while placements.changed().await.is_ok() {
            self.reporter.watermarks.record_own_losses(self.region, placements.borrow().losses());
            let incarnations = placements.borrow().incarnations();
            let catalog = self.catalogs.borrow();
            for source in
                catalog.registry().sources.values().filter(|source| source.region == self.region)
            {
                self.reporter.watermarks.observe_incarnations(source.id, incarnations);
            }
        }
    }

    async fn poll_all(&self) {
        let mut catalogs = self.catalogs.clone();
        // Counts the failed polls of each source, so that another node is asked next.
        let mut failures = BTreeMap::<SourceId, usize>::new();
        loop {
            let catalog = Arc::clone(&catalogs.borrow_and_update());
            let registry = catalog.registry();
            let sources: BTreeSet<_> =
                registry.views.values().flat_map(|view| view.sources()).collect();
            self.reporter.watermarks.retain(&sources);
            failures.retain(|source, _| sources.contains(source));
            if sources.is_empty() && catalogs.changed().await.is_err() {
                return;
            }
            let polls = sources.iter().map(|id| {
                self.poll(*id, registry.sources[id].region, failures.get(id).copied().unwrap_or(0))
            });
            for (source, result) in sources.iter().zip(join_all(polls).await) {
                *failures.entry(*source).or_default() += usize::from(result.is_none());
            }
            wait_for_next_period(POLL_INTERVAL).await;
        }
    }

    async fn poll(&self, source: SourceId, region: RegionId, failures: usize) -> Option<()> {
        let now = || self.reporter.clock.now().monotonic_micros();
        let asked_at = now();
        let placement = Arc::clone(&self.reporter.placements.borrow());
        let node = if region == self.region {
            reader_of(&placement, source, 0)?
        } else {
            let members = self.regions.members_of(region)?;
            let index =
                (self.node.0 as usize).wrapping_add(failures).checked_rem(members.members.len())?;
            *members.members.keys().nth(index)?
        };
        let report = self.ask(node, source).await?;
        let age = if node == self.node {
            self.collect(source, &placement, report.partitions).await
        } else {
            report.source
        };
        let incarnations =
            if node == self.node { placement.incarnations() } else { report.incarnations };
        if region == self.region && incarnations != self.reporter.placements.borrow().incarnations()
        {
            return None;
        }
        self.reporter.watermarks.observe_incarnations(source, incarnations);
        let age = age?;
        // Clocks run at slightly different rates.
        let complete_as_of =
            MonotonicInstant(asked_at.checked_sub((age + age / 1_000).as_micros() as u64)?);
        let watermark =
            SourceWatermark { incarnations, complete_as_of, known_at: MonotonicInstant(now()) };
        self.reporter.watermarks.record(source, watermark);
        Some(())
    }

    /// Asks all readers. `own` has the partitions of this node.
    async fn collect(
        &self,
        source: SourceId,
        placement: &Placement,
        own: Vec<PartitionWatermark>,
    ) -> Option<Duration> {
        let readers = (0..own.first()?.topic_partitions)
            .map(|partition| reader_of(placement, source, partition));
        let mut readers = readers.collect::<Option<BTreeSet<_>>>()?;
        readers.remove(&self.node);
        let reports = join_all(readers.into_iter().map(|node| self.ask(node, source))).await;
        let all = own
            .into_iter()
            .chain(reports.into_iter().flatten().flat_map(|report| report.partitions));
        let incarnations = placement.incarnations();
        oldest_age(all.filter(|partition| partition.incarnations == incarnations))
    }

    async fn ask(&self, node: NodeId, source: SourceId) -> Option<WatermarkReport> {
        if node == self.node {
            return Some(self.reporter.report(source));
        }
        self.mesh.call(node, &ReportWatermarks(source), RESPONSE_TIMEOUT).await.ok()
    }
}

fn reader_of(placement: &Placement, source: SourceId, partition: u32) -> Option<NodeId> {
    placement
        .reader_of_source(source, SourcePartition(partition))
        .map(|(_, config)| config.primary.node)
}

/// `None` unless each partition that any reader knows of has a watermark.
fn oldest_age(watermarks: impl Iterator<Item = PartitionWatermark>) -> Option<Duration> {
    let mut ages = BTreeMap::new();
    let mut count = 1;
    for watermark in watermarks {
        ages.insert(watermark.partition, watermark.age);
        count = count.max(watermark.topic_partitions);
    }
    (0..count).try_fold(Duration::ZERO, |oldest, partition| {
        Some(oldest.max(*ages.get(&SourcePartition(partition))?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_is_as_old_as_its_oldest_partition_and_unknown_without_one() {
        let oldest = |partitions: &[(u32, u32, u64)]| {
            let watermark = |&(partition, topic_partitions, seconds)| PartitionWatermark {
                partition: SourcePartition(partition),
                topic_partitions,
                incarnations: 4,
                age: Duration::from_secs(seconds),
            };
            oldest_age(partitions.iter().map(watermark)).map(|age| age.as_secs())
        };
        assert_eq!(oldest(&[(0, 2, 1), (1, 2, 7)]), Some(7));
        assert_eq!(oldest(&[(0, 2, 1), (1, 3, 7)]), None);
        assert_eq!(oldest(&[]), None);
    }
}
