//! Metrics of event streams: what this node's followers have counted, and the ids that it keeps.

use crate::node::Node;
use datapath::lookup::replicas::node_fetch::LocalReplicas as _;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use proto::time::EventTime;
use shards::event_stream::{StreamActivity, StreamFollowers};
use std::{fmt, sync::Arc};

pub struct StreamMetrics {
    pub node: Arc<Node>,
    pub followers: Arc<StreamFollowers>,
}

/// What this node knows about one stream.
struct StreamReport {
    project: String,
    name: String,
    activity: StreamActivity,
    newest_event_age_seconds: Option<f64>,
    /// This and the cutoff are set for a stream with an `event_id`.
    id_count: Option<u64>,
    cutoff: Option<EventTime>,
}

impl StreamReport {
    fn labels(&self) -> [(&str, &str); 2] {
        [("project", self.project.as_str()), ("stream", self.name.as_str())]
    }
}

impl fmt::Debug for StreamMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StreamMetrics")
    }
}

impl StreamMetrics {
    /// Includes the idle streams of the region, so that their counters begin at 0.
    fn list_reports(&self) -> Vec<StreamReport> {
        let Node { global, reader, region, store, .. } = &*self.node;
        let catalog = global.catalog();
        let now = EventTime::saturating(self.node.clock().now().wall_micros);
        let statuses = reader.replica_statuses();
        let mut activities = self.followers.activity();
        let mut reports = Vec::new();
        for stream in catalog.streams() {
            let activity = activities.remove(&stream.row_set);
            if activity.is_none() && !stream.regions.contains(&region.id()) {
                continue;
            }
            let activity = activity.unwrap_or_default();
            let definition = &stream.definition;
            // The versions of a view with inline `events` have private streams of the same name.
            let owner_id = definition.stream.as_ref().and_then(|state| state.owner);
            let owner = owner_id.and_then(|id| catalog.registry().views.get(&id));
            let id_count = definition.event_ids().map(|ids| {
                let count = |shard| store.row_set_contents(shard, ids.row_set).usage.rows;
                statuses.iter().map(|(shard, _)| count(shard)).sum::<u64>()
            });
            reports.push(StreamReport {
                project: catalog.registry().projects[&definition.project].to_string(),
                name: owner.map_or_else(|| definition.name.to_string(), |owner| owner.label()),
                newest_event_age_seconds: activity
                    .newest_event
                    .map(|time| to_seconds(now.micros().saturating_sub(time.micros()))),
                activity,
                id_count,
                cutoff: definition.id_cutoff(now),
            });
        }
        reports
    }
}

impl Collector for StreamMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let streams = self.list_reports();
        encode_counters(&streams, &mut encoder)?;
        encode_gauges(&streams, &mut encoder)
    }
}

fn encode_counters(streams: &[StreamReport], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut encode = |name, help, value: fn(&StreamActivity) -> f64| -> fmt::Result {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for stream in streams {
            let counter = ConstCounter::new(value(&stream.activity));
            counter.encode(family.encode_family(&stream.labels())?)?;
        }
        Ok(())
    };
    encode(
        "atoll_stream_events",
        "Live events of a stream that this node has counted in the stream's views",
        |activity| activity.events as f64,
    )?;
    encode(
        "atoll_stream_duplicates",
        "Events from this node's writes and Kafka sources that were dropped, because the stream \
         already had their ids",
        |activity| activity.duplicates as f64,
    )?;
    encode(
        "atoll_stream_retractions",
        "Events that this node has subtracted again, because another region had accepted the same id",
        |activity| activity.retractions as f64,
    )?;
    encode(
        "atoll_stream_lateness_seconds",
        "Total time from the event times of the counted events until Atoll accepted them. Divide its \
         rate by that of `atoll_stream_events_total` for the average",
        |activity| to_seconds(activity.lateness_micros),
    )
}

fn encode_gauges(streams: &[StreamReport], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut encode = |name, help, value: fn(&StreamReport) -> Option<f64>| -> fmt::Result {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for stream in streams {
            if let Some(value) = value(stream) {
                ConstGauge::new(value).encode(family.encode_family(&stream.labels())?)?;
            }
        }
        Ok(())
    };
    encode(
        "atoll_stream_newest_event_age_seconds",
        "Age of the newest event of a stream that this node knows of",
        |stream| stream.newest_event_age_seconds,
    )?;
    encode(
        "atoll_stream_backlog_events",
        "Events that this node has stored for a stream, and has yet to count in the stream's views",
        |stream| Some(stream.activity.backlog_events as f64),
    )?;
    encode(
        "atoll_stream_ids",
        "Event ids in this node's replicas. Each takes an entry of the index",
        |stream| stream.id_count.map(|count| count as f64),
    )?;
    encode(
        "atoll_stream_cutoff_timestamp_seconds",
        "The event time before which a stream with an `event_id` rejects live events, in seconds \
         since 1970",
        |stream| stream.cutoff.map(|time| to_seconds(time.micros())),
    )
}

fn to_seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}
