//! Reads the users' Kafka topics into feature views.
//!
//! Each partition of a topic belongs to a shard of the region, and the primary of that shard reads it
//! (`assignment`). A supervisor for each source starts and stops the readers of this node
//! (`supervisor`). A reader fetches records (`topic`), decodes them (`record`, `decoder`), writes their rows (`batch`, `reader`) and
//! advances a checkpoint, which is stored in the region's metadata.
//! `docs/internals/streams.md` explains why a second reader does no harm.

mod assignment;
mod batch;
mod connector;
mod decoder;
mod delayed_deletions;
mod first_offsets;
mod losses;
mod mapping_check;
mod metrics;
mod operator;
mod progress;
mod reader;
pub mod record;
mod sample;
mod supervisor;
mod takeover;
pub mod topic;
mod upsert_order;
mod watermarks;

#[cfg(test)]
mod simulation;

use assignment::plan_sources;
use async_trait::async_trait;
pub use connector::SourceConnector;
use datapath::error::ApiError;
pub use first_offsets::wait_for_first_offsets;
pub use losses::FoundLosses;
pub use mapping_check::check_mappings;
use metadata::{group::MetadataGroup, registry_client::RegistryClient};
pub use metrics::SourceMetrics;
pub use operator::SourceOperator;
pub use progress::SourceProgressTable;
use proto::id::{RegionId, SourceId};
use raft::{
    group::ProposeError,
    placement::{Placement, PlacementCommand, source::SourceCommand},
};
pub use reader::{MAX_IN_FLIGHT_KIB, ReaderEnvironment};
use registry::{Catalog, RegistryRequest, source::positions::TopicFact};
use replication::PrimaryId;
use runtime::{
    Jobs,
    workers::{Workers, record_error},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use supervisor::supervise_source;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval},
};
pub use watermarks::{WatermarkPoller, WatermarkReporter};

/// How often checkpoints are stored. After a change of the reader, this much is written again.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// How long a proposal waits for a quorum.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Proposes changes of the region's placement, which also has the checkpoints of sources.
#[async_trait]
pub trait PlacementProposer: Send + Sync {
    async fn propose(&self, command: &PlacementCommand) -> Result<(), ProposeError>;
}

#[async_trait]
impl PlacementProposer for MetadataGroup<Placement> {
    async fn propose(&self, command: &PlacementCommand) -> Result<(), ProposeError> {
        Self::propose(self, command, PROPOSE_TIMEOUT).await.map(drop)
    }
}

/// Stores facts about the topics of sources in the registry.
#[async_trait]
pub trait FactRecorder: Send + Sync {
    async fn record(
        &self,
        source: SourceId,
        topic_id: String,
        fact: TopicFact,
    ) -> Result<(), ApiError>;
}

#[async_trait]
impl FactRecorder for RegistryClient {
    async fn record(
        &self,
        source: SourceId,
        topic_id: String,
        fact: TopicFact,
    ) -> Result<(), ApiError> {
        let request = RegistryRequest::RecordTopicFact { source, topic_id, fact };
        self.change("atoll", None, request).await.map(drop)
    }
}

/// Reads the sources of this node's region.
pub struct IngestService {
    pub region: RegionId,
    /// This node and its process run.
    pub own_id: PrimaryId,
    /// The newest state of the region's Raft group.
    pub placements: watch::Receiver<Arc<Placement>>,
    /// Changes that state.
    pub proposer: Arc<dyn PlacementProposer>,
    pub facts: Arc<dyn FactRecorder>,
    pub connector: SourceConnector,
    pub environment: Arc<ReaderEnvironment>,
    pub table: SourceProgressTable,
}

impl IngestService {
    /// Starts the tasks that read sources. They run until the node stops.
    pub fn start(self: &Arc<Self>, workers: &Workers) {
        workers.spawn_consumer("sources", Arc::clone(self).follow_definitions());
        workers.spawn("source-checkpoints", Arc::clone(self), Self::save_checkpoints_regularly);
    }

    /// Starts, changes and stops sources as the definitions say. Each source keeps its supervisor, so
    /// that one that returns is not read before its last readers have ended.
    async fn follow_definitions(self: Arc<Self>) {
        let mut catalogs = self.environment.catalogs.clone();
        let mut supervisors = Jobs::default();
        let mut sources = BTreeSet::<SourceId>::new();
        loop {
            let catalog = Arc::clone(&catalogs.borrow_and_update());
            let plans = plan_sources(&catalog, self.region, self.environment.injected_bug);
            let plans: BTreeMap<_, _> =
                plans.into_iter().map(|(id, plan)| (id, Arc::new(plan))).collect();
            sources.extend(plans.keys());
            supervisors.update_with_state(sources.iter().copied(), |id| {
                let (sender, receiver) = watch::channel(plans.get(id).cloned());
                (sender, supervise_source(Arc::clone(&self), receiver))
            });
            for (id, sender) in supervisors.states() {
                let new_plan = plans.get(id).cloned();
                sender.send_if_modified(|present| {
                    let is_new = *present != new_plan;
                    *present = new_plan;
                    is_new
                });
            }
            self.table.retain(|id| plans.contains_key(&id));
            self.forget_removed_sources(&catalog).await;
            if catalogs.changed().await.is_err() {
                return;
            }
        }
    }

    /// Removes the state of sources that no longer exist. Every node may do so.
    async fn forget_removed_sources(&self, catalog: &Catalog) {
        let registry = catalog.registry();
        let placement = self.placement();
        // A source with a higher id is newer than this node's definitions.
        let is_removed =
            |id: &SourceId| *id < registry.next_ids.source && !registry.sources.contains_key(id);
        for source in placement.sources.keys().copied().filter(is_removed) {
            let command = PlacementCommand::ChangeSource { source, command: SourceCommand::Forget };
            if let Err(error) = self.proposer.propose(&command).await {
                // The next change of definitions tries again.
                tracing::debug!(%source, error = error.to_string(), "the state of a removed source stays for now");
            }
        }
    }

    async fn save_checkpoints_regularly(self: Arc<Self>) {
        let mut ticks = interval(CHECKPOINT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {}
                () = self.table.save_requests.notified() => {}
            }
            self.save_checkpoints().await;
        }
    }

    /// Stores the checkpoints that have changed. Those that cannot be stored are tried again later.
    async fn save_checkpoints(&self) {
        let checkpoints = self.table.unsaved_checkpoints();
        if checkpoints.is_empty() {
            return;
        }
        let command = PlacementCommand::SaveCheckpoints { checkpoints: checkpoints.clone() };
        match self.proposer.propose(&command).await {
            Ok(()) => self.table.mark_saved(&checkpoints),
            Err(error) => {
                tracing::debug!(
                    error = error.to_string(),
                    "the checkpoints of sources were not stored; trying again"
                );
                record_error(error);
            }
        }
    }

    /// The newest placement that this node has received.
    fn placement(&self) -> Arc<Placement> {
        Arc::clone(&self.placements.borrow())
    }
}
