//! The calls between nodes with which `controllers::conversion` checks each step of a conversion.

use super::{REPORT_TIMEOUT, status::replica_positions::PositionCollector};
use crate::{
    controllers::stream_build::flush::flush_stream, endpoints::catalog_feed::CatalogFeed,
    membership::confirmed_revision, node::Node,
};
use anyhow::{Context as _, anyhow, ensure};
use async_trait::async_trait;
use futures::future::{join, join_all};
use ingest::{SourceOperator, WrittenPartition};
use parking_lot::Mutex;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::id::{NodeId, RegionId, Revision, SourceId, ViewId};
use registry::region::Region;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::timeout;

/// How long a node in any region may take to get a revision and to confirm it.
pub const CONFIRM_TIMEOUT: Duration = Duration::from_secs(4);
/// Longer than the flush itself may take, so that the callee can give its reason.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(40);

/// This node's part in the conversions.
#[derive(Default)]
pub struct ConversionState {
    /// Why the jobs of this node keep failing.
    pub problems: Mutex<BTreeMap<ViewId, String>>,
    /// Held while the confirmed revision is written to the disk.
    file_lock: Arc<Mutex<()>>,
}

/// Asks a node to promise that it admits no further write with older definitions, even after a restart.
#[derive(Serialize, Deserialize)]
pub struct ConfirmRevision(Revision);

/// Times are milliseconds since 1970, by the clock of the confirming node.
#[derive(Serialize, Deserialize)]
pub struct Confirmation {
    node: NodeId,
    /// The nodes of the region, of which the caller may not know all.
    members: BTreeSet<NodeId>,
    pub region: RegionId,
    /// The promise holds from this time on.
    pub at_millis: u64,
    /// How often the region's shards have lost data.
    pub losses: u64,
    /// Since then, the node has been running, and no client has bypassed a converted view's stream.
    pub quiet_since_millis: u64,
}

/// Asks a node to note how far it has read a view's sources, and then to flush the view's old table.
#[derive(Serialize, Deserialize)]
pub struct FlushOldTable(ViewId);

pub type WrittenRecords = BTreeMap<SourceId, Vec<WrittenPartition>>;

/// Asks for [`ConversionState::problems`].
#[derive(Serialize, Deserialize)]
pub struct ReportConversionProblems;

impl Call for ConfirmRevision {
    const NUMBER: u8 = 72;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = Confirmation;
    type Encoding = Postcard;
}

impl Call for FlushOldTable {
    const NUMBER: u8 = 73;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = WrittenRecords;
    type Encoding = Postcard;
}

impl Call for ReportConversionProblems {
    const NUMBER: u8 = 74;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = BTreeMap<ViewId, String>;
    type Encoding = Postcard;
}

/// Checks the steps of conversions.
pub struct ConversionHandler {
    pub node: Arc<Node>,
    pub catalog_feed: Arc<CatalogFeed>,
    pub position_collector: PositionCollector,
    pub source_operator: Arc<SourceOperator>,
    /// In milliseconds since 1970.
    pub started_at_millis: u64,
    pub conversions: ConversionState,
}

#[async_trait]
impl Handler<ConfirmRevision> for ConversionHandler {
    async fn call(
        &self,
        _: NodeId,
        call: ConfirmRevision,
    ) -> Result<Confirmation, PeerHandlerError> {
        let result = self.confirm_revision(call.0).await;
        result.map_err(|error| PeerHandlerError(format!("{error:#}")))
    }
}

#[async_trait]
impl Handler<FlushOldTable> for ConversionHandler {
    async fn call(
        &self,
        _: NodeId,
        call: FlushOldTable,
    ) -> Result<WrittenRecords, PeerHandlerError> {
        let result = self.flush_old_table(call.0).await;
        result.map_err(|error| PeerHandlerError(format!("{error:#}")))
    }
}

#[async_trait]
impl Handler<ReportConversionProblems> for ConversionHandler {
    async fn call(
        &self,
        _: NodeId,
        _: ReportConversionProblems,
    ) -> Result<BTreeMap<ViewId, String>, PeerHandlerError> {
        Ok(self.copy_conversion_problems())
    }
}

impl ConversionHandler {
    /// The regions that have nodes whose writes can still reach the others.
    pub(crate) fn list_running_regions(&self) -> Vec<Arc<Region>> {
        let catalog = self.node.global.catalog();
        let mut regions: Vec<_> = catalog.registry().regions.values().cloned().collect();
        regions
            .retain(|region| region.group.is_some() && region.state.can_have_unreplicated_writes());
        regions
    }

    /// Fails unless all nodes of these regions [confirm](ConfirmRevision) a revision.
    pub(crate) async fn collect_confirmations(
        &self,
        regions: &[Arc<Region>],
        revision: Revision,
    ) -> anyhow::Result<Vec<Confirmation>> {
        let own = self.confirm_revision(revision);
        let answers =
            self.ask_nodes_of(regions, &ConfirmRevision(revision), own, CONFIRM_TIMEOUT).await;
        let confirmations = answers.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
        let nodes: BTreeSet<_> = confirmations.iter().map(|answer| answer.node).collect();
        ensure!(
            confirmations.iter().all(|answer| answer.members.is_subset(&nodes)),
            "a node has just joined or left the cluster"
        );
        Ok(confirmations)
    }

    async fn confirm_revision(&self, revision: Revision) -> anyhow::Result<Confirmation> {
        let node = &self.node;
        ensure!(
            !node.history.current().is_some_and(|history| history.lacks_earlier_history()),
            "the history from before the restore is still being copied; see `atoll history status`"
        );
        self.catalog_feed.wait_for_revision(revision).await;
        ensure!(self.catalog_feed.current().revision() >= revision, "its definitions are behind");
        // The log thread works in order, so it has taken the catalog once it has answered this.
        let reports = self.position_collector.collect(vec![node.region.node_id()]).await;
        ensure!(!reports.is_empty(), "its shards do not answer");

        let disk = Arc::clone(&node.disk);
        let file_lock = Arc::clone(&self.conversions.file_lock);
        let write = move || {
            let _guard = file_lock.lock();
            confirmed_revision::raise(&*disk, revision)
        };
        node.components.blocking.run(write).await.context("write to its data directory")?;

        let placement = node.regional.latest();
        let last_write_millis = node.shard_status_table.last_direct_write_millis();
        Ok(Confirmation {
            node: node.region.node_id(),
            members: placement.nodes.keys().copied().collect(),
            region: node.region.id(),
            at_millis: node.clock().now().wall_millis(),
            losses: placement.losses(),
            quiet_since_millis: last_write_millis.max(self.started_at_millis),
        })
    }

    /// Sends [`FlushOldTable`] to all nodes of these regions.
    pub(crate) async fn flush_old_table_in(
        &self,
        regions: &[Arc<Region>],
        view: ViewId,
    ) -> anyhow::Result<Vec<WrittenRecords>> {
        let own = self.flush_old_table(view);
        let answers = self.ask_nodes_of(regions, &FlushOldTable(view), own, FLUSH_TIMEOUT).await;
        answers.into_iter().collect()
    }

    pub(crate) async fn flush_old_table(&self, view: ViewId) -> anyhow::Result<WrittenRecords> {
        let node = &self.node;
        let catalog = self.catalog_feed.current();
        let view = catalog.current_view(view).context("the view was removed")?;
        let incarnations = node.regional.latest().incarnations();
        let mut written = WrittenRecords::new();
        for (source, progress) in self.source_operator.table.sources() {
            written.insert(source, progress.list_written_partitions(view.row_set, incarnations));
        }
        if let Some(history) = node.history.current()
            && view.definition.history().is_some()
        {
            flush_stream(node, &history, view, &catalog).await?;
        }
        ensure!(
            node.regional.latest().incarnations() == incarnations,
            "a shard has lost data in the meantime"
        );
        Ok(written)
    }

    /// Returns the problems of all nodes that answer.
    pub(super) async fn collect_conversion_problems(&self) -> BTreeMap<ViewId, String> {
        let regions = self.list_running_regions();
        let own = std::future::ready(Ok(self.copy_conversion_problems()));
        let answers =
            self.ask_nodes_of(&regions, &ReportConversionProblems, own, REPORT_TIMEOUT).await;
        answers.into_iter().flatten().flatten().collect()
    }

    fn copy_conversion_problems(&self) -> BTreeMap<ViewId, String> {
        self.conversions.problems.lock().clone()
    }

    /// Calls all nodes of some regions at once. `own_answer` runs only if this node is among them.
    async fn ask_nodes_of<C: Call>(
        &self,
        regions: &[Arc<Region>],
        call: &C,
        own_answer: impl Future<Output = anyhow::Result<C::Response>> + Send,
        max_wait: Duration,
    ) -> Vec<anyhow::Result<C::Response>> {
        let mesh = &self.node.mesh;
        let mut answers = Vec::new();
        let mut calls = Vec::new();
        let mut own_context = None;
        for region in regions {
            let name = &region.settings.name;
            let Some(known) = self.node.region_directory.members_of(region.id) else {
                answers.push(Err(anyhow!("the nodes of region {name} are not known yet")));
                continue;
            };
            for (&node, member) in &known.members {
                let context = format!("node {} in region {name}", member.name);
                if node == self.node.region.node_id() {
                    own_context = Some(context);
                    continue;
                }
                mesh.suggest_address(node, &member.addresses.peer);
                calls.push(async move { mesh.call(node, call, max_wait).await.context(context) });
            }
        }
        let own_call = async move {
            let context = own_context?;
            let answer = timeout(max_wait, own_answer).await;
            Some(answer.unwrap_or_else(|_| Err(anyhow!("it took too long"))).context(context))
        };
        let (own, others) = join(own_call, join_all(calls)).await;
        answers.extend(own.into_iter().chain(others));
        answers
    }
}
