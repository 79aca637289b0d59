//! Metrics of the replication between regions: the staleness of this node's shards with respect to
//! each region, and the streams of the shards whose primary is here.

use crate::{
    admin::lag::{NodeLagReport, ReportedLinkState, collector::LagCollector},
    node::Node,
};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use proto::id::RegionId;
use registry::{Catalog, Registry};
use shards::{
    maintenance::consistency_check::ConsistencyChecker,
    region_link::{RecordOutcome, ReplicationCounts},
};
use std::{collections::BTreeMap, fmt, sync::Arc};

pub struct ReplicationMetrics {
    pub node: Arc<Node>,
    pub lag_collector: LagCollector,
    pub consistency_checker: ConsistencyChecker,
}

impl fmt::Debug for ReplicationMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReplicationMetrics")
    }
}

impl Collector for ReplicationMetrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let catalog = self.node.global.catalog();
        let counts = self.node.shard_status_table.replication_counters().read();
        encode(
            &self.lag_collector.local_report(),
            &self.lag_collector.blocked_streams(),
            &counts,
            self.consistency_checker.divergent_row_count(),
            &catalog,
            self.node.region.id(),
            encoder,
        )
    }
}

fn encode(
    report: &NodeLagReport,
    blocked_streams: &BTreeMap<(RegionId, &'static str), u64>,
    counts: &ReplicationCounts,
    divergent_rows: u64,
    catalog: &Catalog,
    own_region: RegionId,
    mut encoder: DescriptorEncoder<'_>,
) -> fmt::Result {
    let registry = catalog.registry();
    encode_staleness(report, registry, &mut encoder)?;
    encode_links(report, registry, own_region, &mut encoder)?;
    encode_record_counts(counts, catalog, &mut encoder)?;
    let help = "Replication streams that make no progress, by origin region and reason, for shards whose \
         primary is this node. If origin is this node's own region, the node cannot send its \
         writes";
    let name = "atoll_replication_blocked_streams";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for ((origin, reason), streams) in blocked_streams {
        let origin = region_name(*origin, registry);
        let labels = [("origin", &*origin), ("reason", reason)];
        gauge(*streams).encode(family.encode_family(&labels)?)?;
    }
    let help = "Bytes of this region's writes that are waiting to be sent to other regions, for shards \
         whose primary is this node";
    let waiting = report.outboxes.values().map(|backlog| backlog.bytes).sum();
    let name = "atoll_replication_outbox_bytes";
    gauge(waiting).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
    let help = "Rows that differed between replicas that had applied the same log entries, as found by \
         this node's consistency checks";
    let differences = ConstCounter::new(divergent_rows);
    let name = "atoll_divergent_rows";
    differences.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)
}

/// NaN stands for unknown. A shard of unknown staleness makes the maximum unknown.
fn encode_staleness(
    report: &NodeLagReport,
    registry: &Registry,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let help = "Upper bound on the replication lag from the origin region: every write that it \
         acknowledged longer ago than this has reached all shards on this node. NaN while unknown";
    let name = "atoll_replication_staleness_seconds";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    if report.readable.is_empty() {
        return Ok(());
    }
    for (region, staleness) in &report.staleness_by_region {
        let seconds = staleness.map_or(f64::NAN, |staleness| staleness.as_secs_f64());
        let labels = [("origin", region_name(*region, registry))];
        ConstGauge::new(seconds).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

/// Encodes the number of shards in each link state. It includes all states, so that a state without
/// shards has the value 0.
fn encode_links(
    report: &NodeLagReport,
    registry: &Registry,
    own_region: RegionId,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let help = "Shards whose primary is this node, by the state of their link to another region";
    let name = "atoll_replication_link_state";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for region in report.staleness_by_region.keys().filter(|region| **region != own_region) {
        let origin = region_name(*region, registry);
        let counts = report.link_counts(*region);
        for (state, shards) in ReportedLinkState::STATE_NAMES.into_iter().zip(counts) {
            let labels = [("origin", origin.clone()), ("state", state.to_owned())];
            gauge(shards).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

fn encode_record_counts(
    counts: &ReplicationCounts,
    catalog: &Catalog,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let help = "Log entries replicated between regions, by origin region, for shards whose primary is \
         this node. Each entry that a region sends is applied in every other region. Duplicates \
         are counted separately";
    let name = "atoll_replication_records";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    // A cluster with one region has no streams. Otherwise a count begins at 0.
    let mut all_records: BTreeMap<_, u64> = catalog
        .registry()
        .regions
        .keys()
        .filter(|_| catalog.registry().regions.len() > 1)
        .flat_map(|region| RecordOutcome::ALL.map(|outcome| ((*region, outcome), 0)))
        .collect();
    all_records.extend(&counts.records);
    for ((origin, outcome), records) in all_records {
        let (direction, result) = outcome.labels();
        let origin = region_name(origin, catalog.registry());
        let labels = [("origin", &*origin), ("direction", direction), ("result", result)];
        ConstCounter::new(records).encode(family.encode_family(&labels)?)?;
    }
    let help = "Write conflicts: feature values received from another region that conflicted with a \
         value from this or a third region. One of the two values was dropped";
    let mut family =
        encoder.encode_descriptor("atoll_merge_conflicts", help, None, MetricType::Counter)?;
    let mut all_conflicts: BTreeMap<_, u64> = catalog
        .views()
        .filter(|view| !view.is_erasure_list() && !view.is_stream() && !view.is_id_set())
        .map(|view| view.definition.label())
        .filter(|_| catalog.registry().regions.len() > 1)
        .map(|view| (view, 0))
        .collect();
    for (view, cells) in &counts.conflicts {
        let catalog_view = catalog.view_or_successor(*view);
        let label = catalog_view
            .map_or_else(|| view.to_string(), |catalog_view| catalog_view.definition.label());
        *all_conflicts.entry(label).or_default() += cells;
    }
    for (label, cells) in all_conflicts {
        ConstCounter::new(cells).encode(family.encode_family(&[("view", label)])?)?;
    }
    Ok(())
}

fn region_name(id: RegionId, registry: &Registry) -> String {
    let region = registry.regions.get(&id);
    region.map_or_else(|| id.to_string(), |region| region.settings.name.to_string())
}

fn gauge(value: u64) -> ConstGauge<i64> {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::lag::OutboxBacklog;
    use prometheus_client::{encoding::text, registry::Registry as Metrics};
    use proto::id::{ResidencyId, RowSetId, ShardId};
    use std::time::Duration;

    #[derive(Debug)]
    struct ReplicationSample(NodeLagReport, ReplicationCounts);

    impl Collector for ReplicationSample {
        fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
            encode(
                &self.0,
                &[((RegionId(2), "clock_ahead"), 1)].into(),
                &self.1,
                6,
                &Catalog::default(),
                RegionId(1),
                encoder,
            )
        }
    }

    fn encode_to_text(report: NodeLagReport) -> String {
        let mut metrics = Metrics::default();
        let counts = ReplicationCounts {
            records: [((RegionId(2), RecordOutcome::Duplicate), 3)].into(),
            conflicts: [(RowSetId(7), 5)].into(),
        };
        metrics.register_collector(Box::new(ReplicationSample(report, counts)));
        let mut text = String::new();
        text::encode(&mut text, &metrics).unwrap();
        text
    }

    #[test]
    fn unknown_staleness_is_nan_and_link_states_without_shards_are_zero() {
        let own_region = RegionId(1);
        let other_region = RegionId(2);
        let backlog = |bytes| OutboxBacklog { entries: Some(1), bytes };
        let text = encode_to_text(NodeLagReport {
            readable: [ShardId(0)].into(),
            staleness_by_region: [
                (own_region, Some(Duration::from_millis(250))),
                (other_region, None),
            ]
            .into(),
            primaries: [ShardId(0), ShardId(1)].into(),
            links: [
                ((ShardId(0), other_region), ReportedLinkState::Live),
                ((ShardId(1), other_region), ReportedLinkState::Blocked("wait".into())),
            ]
            .into(),
            outboxes: [
                ((ShardId(0), ResidencyId(0)), backlog(40)),
                ((ShardId(1), ResidencyId(0)), backlog(2)),
            ]
            .into(),
            ..NodeLagReport::default()
        });
        for line in [
            "atoll_replication_staleness_seconds{origin=\"1\"} 0.25",
            "atoll_replication_staleness_seconds{origin=\"2\"} NaN",
            "atoll_replication_link_state{origin=\"2\",state=\"live\"} 1",
            "atoll_replication_link_state{origin=\"2\",state=\"blocked\"} 1",
            "atoll_replication_link_state{origin=\"2\",state=\"gap\"} 0",
            "atoll_replication_link_state{origin=\"2\",state=\"unknown\"} 0",
            "atoll_replication_blocked_streams{origin=\"2\",reason=\"clock_ahead\"} 1",
            "atoll_replication_outbox_bytes 42",
            "atoll_replication_records_total{origin=\"2\",direction=\"in\",result=\"duplicate\"} 3",
            "atoll_merge_conflicts_total{view=\"7\"} 5",
            "atoll_divergent_rows_total 6",
        ] {
            assert!(text.lines().any(|encoded| encoded == line), "{line}\n{text}");
        }
    }

    #[test]
    fn node_without_shards_has_no_staleness_and_a_link_without_report_is_unknown() {
        let other_region = RegionId(2);
        let text = encode_to_text(NodeLagReport {
            staleness_by_region: [(RegionId(1), None), (other_region, None)].into(),
            primaries: [ShardId(0)].into(),
            ..NodeLagReport::default()
        });
        assert!(!text.contains("staleness_seconds{"), "{text}");
        let unknown = "atoll_replication_link_state{origin=\"2\",state=\"unknown\"} 1";
        assert!(text.contains(unknown), "{text}");
        assert!(!text.contains("link_state{origin=\"1\""), "{text}");
    }
}
