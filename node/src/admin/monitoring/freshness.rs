//! Compares the newest event time of each view and stream with its `freshness`.

use crate::{
    admin::{REPORT_TIMEOUT, members::Members},
    node::Node,
};
use async_trait::async_trait;
use datapath::lookup::replicas::node_fetch::LocalReplicas as _;
use futures::future::join_all;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    event_stream::StreamPartition,
    id::{NodeId, RowSetId, ShardId},
};
use serde::{Deserialize, Serialize};
use shards::event_stream::StreamFollowers;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wire::v1;

#[derive(Serialize, Deserialize)]
pub struct FindNewestEventTimes;

/// What a node has of the views and streams with a `freshness`.
#[derive(Default, Serialize, Deserialize)]
pub struct NewestEventTimes {
    /// The shards that it can read.
    shards: BTreeSet<ShardId>,
    /// By generation or stream, in microseconds since 1970.
    times: BTreeMap<RowSetId, u64>,
}

impl Call for FindNewestEventTimes {
    const NUMBER: u8 = 57;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = NewestEventTimes;
    type Encoding = Postcard;
}

type NodeReports = BTreeMap<NodeId, NewestEventTimes>;

/// Finds the views and streams whose newest event is too old, for `atoll status` and the metrics.
pub struct FreshnessChecker {
    pub node: Arc<Node>,
    pub members: Members,
    pub followers: Arc<StreamFollowers>,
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
        if self.describe_freshness(&NodeReports::new()).is_empty() {
            return Vec::new();
        }
        let mut reports = self.report_own_node();
        let others = self
            .members
            .live_nodes_with_store()
            .into_iter()
            .filter(|node| *node != self.node.region.node_id());
        let ask = |node: NodeId| async move {
            let response = self.node.mesh.call(node, &FindNewestEventTimes, REPORT_TIMEOUT).await;
            Some((node, response.ok()?))
        };
        reports.extend(join_all(others.map(ask)).await.into_iter().flatten());
        self.describe_freshness(&reports).into_iter().map(Freshness::into_message).collect()
    }

    /// By the shards of this node alone.
    pub fn check_local_freshness(&self) -> Vec<Freshness> {
        self.describe_freshness(&self.report_own_node())
    }

    fn report_own_node(&self) -> NodeReports {
        NodeReports::from([(self.node.region.node_id(), self.find_newest_event_times())])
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
        let mut times = self
            .node
            .store
            .newest_event_times(shards.iter().copied(), views.map(|view| view.row_set));
        // A stream deletes its events once they are archived, so only its followers know the newest.
        for (stream, activity) in self.followers.activity() {
            times.extend(activity.newest_event.map(|time| (stream, time)));
        }
        NewestEventTimes {
            times: times.into_iter().map(|(view, time)| (view, time.micros())).collect(),
            shards,
        }
    }

    fn describe_freshness(&self, reports: &NodeReports) -> Vec<Freshness> {
        let catalog = self.node.global.catalog();
        let placement = self.node.regional.latest();
        let now_micros = self.node.clock().now().wall_micros;
        let seconds_since = |micros: u64| now_micros.saturating_sub(micros) as f64 / 1e6;
        let has_all_shards = placement
            .shards
            .keys()
            .all(|shard| reports.values().any(|report| report.shards.contains(shard)));
        let has_all_followers = |stream: RowSetId| {
            let Ok(sharding) = catalog.sharding() else { return false };
            StreamPartition::all().all(|partition| {
                let shard = placement.shards.get(&partition.shard(stream, sharding));
                shard.is_some_and(|shard| reports.contains_key(&shard.primary.node))
            })
        };
        let held =
            catalog.current_views().filter(|view| view.regions.contains(&self.node.region.id()));
        held.filter_map(|held| {
            let view = &held.definition;
            let limit_seconds = view.settings.freshness.span()?.duration().as_secs_f64();
            let newest =
                reports.values().filter_map(|report| report.times.get(&held.row_set)).max();
            let created_at_millis =
                view.stream.as_ref().and_then(|stream| stream.fields_added_at_millis.first());
            Some(Freshness {
                project: catalog.registry().projects[&view.project].to_string(),
                name: if held.is_stream() { view.name.to_string() } else { view.label() },
                limit_seconds,
                event_age_seconds: newest.copied().map(seconds_since),
                stream_age_seconds: created_at_millis.map(|millis| seconds_since(millis * 1_000)),
                is_complete: has_all_shards
                    && (!held.is_stream() || has_all_followers(held.row_set)),
            })
        })
        .collect()
    }
}

/// What some nodes know about one view or stream with a `freshness`.
pub struct Freshness {
    pub project: String,
    /// `view@version`, or the name of a stream.
    pub name: String,
    pub limit_seconds: f64,
    event_age_seconds: Option<f64>,
    /// The time since the stream was created. `None` for a view.
    stream_age_seconds: Option<f64>,
    /// Whether all nodes that could know of a newer event have answered.
    is_complete: bool,
}

impl Freshness {
    /// The age of the newest event. A stream without events has been silent since its creation.
    pub fn silent_seconds(&self) -> Option<f64> {
        self.event_age_seconds.or(self.stream_age_seconds)
    }

    fn state(&self) -> &'static str {
        let is_late = self.silent_seconds().is_some_and(|seconds| seconds > self.limit_seconds);
        if self.event_age_seconds.is_some() && !is_late {
            "fresh"
        } else if !self.is_complete {
            "unknown"
        } else if is_late {
            "late"
        } else {
            "empty"
        }
    }

    fn into_message(self) -> v1::ViewFreshness {
        v1::ViewFreshness {
            state: self.state().into(),
            project: self.project,
            view: self.name,
            age_seconds: self.event_age_seconds,
            freshness_seconds: self.limit_seconds,
            is_stream: self.stream_age_seconds.is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_ages(event_age_seconds: Option<f64>, stream_age_seconds: Option<f64>) -> Freshness {
        Freshness {
            project: "shop".into(),
            name: "orders".into(),
            limit_seconds: 60.0,
            event_age_seconds,
            stream_age_seconds,
            is_complete: true,
        }
    }

    #[test]
    fn stream_without_events_is_late_once_it_is_older_than_its_freshness() {
        assert_eq!(with_ages(None, Some(60.0)).state(), "empty");
        assert_eq!(with_ages(None, Some(61.0)).state(), "late");
        assert_eq!(with_ages(Some(60.0), Some(900.0)).state(), "fresh");
        assert_eq!(with_ages(Some(61.0), Some(5.0)).state(), "late");
        assert_eq!(with_ages(None, None).state(), "empty");
    }

    #[test]
    fn only_a_fresh_event_is_certain_while_a_node_is_silent() {
        let state = |age| Freshness { is_complete: false, ..with_ages(age, Some(900.0)) }.state();
        assert_eq!([Some(1.0), Some(61.0), None].map(state), ["fresh", "unknown", "unknown"]);
    }
}
