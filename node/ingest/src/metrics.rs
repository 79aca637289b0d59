//! The metrics of the sources that this node reads.

use super::{batch::RecordResult, operator::SourceOperator, progress::SourceReport};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use std::{collections::BTreeMap, fmt, sync::Arc};

/// Encodes the metrics from the reports of this node.
pub struct SourceMetrics(pub Arc<SourceOperator>);

impl fmt::Debug for SourceMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SourceMetrics")
    }
}

impl SourceMetrics {
    /// The reports by the name of the source. Before cluster format 7, sources of the same name in
    /// several projects count together.
    fn reports(&self) -> BTreeMap<String, SourceReport> {
        let catalog = self.0.global.catalog();
        let sources = &catalog.registry().sources;
        let mut reports: BTreeMap<String, SourceReport> = BTreeMap::new();
        for (id, report) in self.0.local_reports() {
            let Some(source) = sources.get(&id) else {
                continue;
            };
            let total = reports.entry(source.kafka_name().to_owned()).or_default();
            total.lag_seconds = total.lag_seconds.max(report.lag_seconds);
            total.unserved += report.unserved;
            let ages =
                total.newest_event_age_seconds.into_iter().chain(report.newest_event_age_seconds);
            total.newest_event_age_seconds = ages.reduce(f64::min);
            for (result, count) in report.records {
                *total.records.entry(result).or_default() += count;
            }
        }
        reports
    }
}

impl Collector for SourceMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let reports = self.reports();
        let help = "Consumer lag of a source on this node: the age of the oldest record that is not written yet";
        let name = "atoll_ingest_lag_seconds";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (source, report) in &reports {
            let lag = ConstGauge::new(report.lag_seconds);
            lag.encode(family.encode_family(&[("source", source.as_str())])?)?;
        }
        let help = "Records of a source that this node has read, by result: written (also if the view has newer values), deleted, skipped (it changes nothing, or is older than max_late of the view) or refused (it cannot be used)";
        let name = "atoll_ingest_records";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (source, report) in &reports {
            for result in RecordResult::ALL {
                let count = report.records.get(&result).copied().unwrap_or(0);
                let labels = [("source", source.as_str()), ("result", result.as_str())];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "Rows of a source's written records that are not served, by reason: superseded (the view has a newer event or a later deletion), expired (older than its ttl on arrival), erased (an erasure blocks the key) or duplicate (the stream already has the event's id)";
        let name = "atoll_ingest_unserved_rows";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (source, SourceReport { unserved, .. }) in &reports {
            for (reason, count) in [
                ("superseded", unserved.superseded),
                ("expired", unserved.expired),
                ("erased", unserved.erased),
                ("duplicate", unserved.duplicates),
            ] {
                let labels = [("source", source.as_str()), ("reason", reason)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "Age of the newest event that this node has read from a source. If the producer \
             stalls, this age grows while the consumer lag stays at 0";
        let name = "atoll_ingest_newest_event_age_seconds";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (source, report) in &reports {
            if let Some(age) = report.newest_event_age_seconds {
                ConstGauge::new(age)
                    .encode(family.encode_family(&[("source", source.as_str())])?)?;
            }
        }
        Ok(())
    }
}
