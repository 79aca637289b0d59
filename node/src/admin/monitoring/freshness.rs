//! Compares the newest event time of each view with its `freshness`.

use crate::{
    admin::{REPORT_TIMEOUT, members::Members},
    node::Node,
};
use async_trait::async_trait;
use datapath::lookup::replicas::node_fetch::LocalReplicas as _;
use futures::future::join_all;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::id::{NodeId, RowSetId, ShardId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wire::v1;

#[derive(Serialize, Deserialize)]
pub struct FindNewestEventTimes;

/// What a node has of the views with a `freshness`.
#[derive(Default, Serialize, Deserialize)]
pub struct NewestEventTimes {
    /// The shards that it can read.
    shards: BTreeSet<ShardId>,
    /// By generation, in microseconds since 1970.
    times: BTreeMap<RowSetId, u64>,
}

impl Call for FindNewestEventTimes {
    const NUMBER: u8 = 57;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = NewestEventTimes;
    type Encoding = Postcard;
}

/// Finds the views whose newest event is too old, for `atoll status` and the metrics.
pub struct FreshnessChecker {
    pub node: Arc<Node>,
    pub members: Members,
}

#[async_trait]
impl Handler<FindNewestEventTimes> for FreshnessChecker {
    async fn call(
        &self,
        _: NodeId,
        _: FindNewestEventTimes,
    ) -> Result<NewestEventTimes, PeerHandlerError> {
        Ok(self.find_newest_event_times())
    }
}

impl FreshnessChecker {
    /// By the shards of all nodes of the region.
    pub(crate) async fn check_freshness(&self) -> Vec<v1::ViewFreshness> {
        let local = self.find_newest_event_times();
        if self.describe_freshness(&[]).is_empty() {
            return Vec::new();
        }
        let others = self
            .members
            .live_nodes_with_store()
            .into_iter()
            .filter(|node| *node != self.node.region.node_id());
        let responses = join_all(
            others.map(|node| self.node.mesh.call(node, &FindNewestEventTimes, REPORT_TIMEOUT)),
        )
        .await;
        self.describe_freshness(&responses.into_iter().flatten().chain([local]).collect::<Vec<_>>())
    }

    /// By the shards of this node alone.
    pub fn check_local_freshness(&self) -> Vec<v1::ViewFreshness> {
        self.describe_freshness(&[self.find_newest_event_times()])
    }

    fn find_newest_event_times(&self) -> NewestEventTimes {
        let statuses = self.node.reader.replica_statuses();
        let catalog = self.node.global.catalog();
        let shards: BTreeSet<_> = statuses
            .iter()
            .filter(|(_, status)| status.is_readable)
            .map(|(shard, _)| shard)
            .collect();
        let views = catalog.current_views().filter(|view| {
            !view.is_stream() && view.definition.settings.freshness.span().is_some()
        });
        let times = self
            .node
            .store
            .newest_event_times(shards.iter().copied(), views.map(|view| view.row_set));
        NewestEventTimes {
            times: times.into_iter().map(|(view, time)| (view, time.micros())).collect(),
            shards,
        }
    }

    fn describe_freshness(&self, nodes: &[NewestEventTimes]) -> Vec<v1::ViewFreshness> {
        let catalog = self.node.global.catalog();
        let now_micros = self.node.clock().now().wall_micros;
        let is_complete = self
            .node
            .regional
            .latest()
            .shards
            .keys()
            .all(|shard| nodes.iter().any(|report| report.shards.contains(shard)));
        let held = catalog
            .current_views()
            .filter(|view| !view.is_stream() && view.regions.contains(&self.node.region.id()));
        held.filter_map(|held| {
            let view = &held.definition;
            let freshness_seconds = view.settings.freshness.span()?.duration().as_secs_f64();
            let newest = nodes.iter().filter_map(|report| report.times.get(&held.row_set)).max();
            let age_seconds = newest.map(|micros| now_micros.saturating_sub(*micros) as f64 / 1e6);
            let state = match age_seconds {
                Some(age) if age <= freshness_seconds => "fresh",
                _ if !is_complete => "unknown",
                Some(_) => "late",
                None => "empty",
            };
            let project = catalog.registry().projects[&view.project].to_string();
            Some(v1::ViewFreshness {
                project,
                view: view.label(),
                state: state.into(),
                age_seconds,
                freshness_seconds,
            })
        })
        .collect()
    }
}
