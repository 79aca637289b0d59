//! Metrics of models and data: drift, missing values, failed checks, and dropped traces.

use crate::{monitoring::Monitor, node::Node};
use datapath::lookup::LookupCounts;
use gateway::Observers;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use proto::name::Name;
use registry::Catalog;
use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
};

/// The share of missing values in fewer lookups would jump by chance.
const MIN_LOOKUPS: u64 = 200;

pub struct MonitoringMetrics {
    pub node: Arc<Node>,
    pub monitor: Arc<Monitor>,
    pub lookup_counts: Arc<LookupCounts>,
    pub observers: Observers,
}

impl fmt::Debug for MonitoringMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MonitoringMetrics")
    }
}

impl Collector for MonitoringMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let catalog = self.node.global.catalog();
        self.encode_drift(&catalog, &mut encoder)?;
        self.encode_missing_values(&catalog, &mut encoder)?;
        self.encode_violations(&catalog, &mut encoder)?;
        self.encode_failing_features(&catalog, &mut encoder)?;
        self.encode_unmatched_filters(&catalog, &mut encoder)?;
        let traces = self.observers.traces.as_ref();
        let dropped = traces.map_or(0, |traces| traces.dropped.load(Ordering::Relaxed));
        let help = "Sampled calls whose spans did not reach the OpenTelemetry collector";
        let metric =
            encoder.encode_descriptor("atoll_traces_dropped", help, None, MetricType::Counter)?;
        ConstCounter::new(dropped).encode(metric)
    }
}

impl MonitoringMetrics {
    fn encode_drift(&self, catalog: &Catalog, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let registry = catalog.registry();
        let findings = self.monitor.findings.lock();
        let mut judged = Vec::new();
        for (service, models) in &findings.models {
            let Some(service) = registry.services.get(service) else { continue };
            for model in models {
                let labels = [
                    ("project", registry.projects[&service.project].as_str()),
                    ("service", service.name.as_str()),
                    ("model", &model.name),
                    ("version", &model.version),
                ];
                let values = model.largest_index.map(|index| [index, model.drifted_columns.into()]);
                judged.extend(values.map(|values| (labels, values)));
            }
        }
        let metrics = [
            (
                "atoll_model_drift",
                "The largest population stability index of a model's columns in the last day. One \
                 node of a region reports it, once there are enough samples",
            ),
            (
                "atoll_model_drifted_columns",
                "How many of a model's columns have an index of 0.25 or more",
            ),
        ];
        for (index, (name, help)) in metrics.into_iter().enumerate() {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (labels, values) in &judged {
                ConstGauge::new(values[index]).encode(family.encode_family(labels)?)?;
            }
        }
        Ok(())
    }

    fn encode_missing_values(
        &self,
        catalog: &Catalog,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        let name = "atoll_service_missing_ratio";
        let help = "The share of a view's values that were null, expired or not found in a service's \
                    lookups of the last hour, if this gateway has answered at least 200";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        let now_millis = self.node.clock().now().wall_millis();
        for project in catalog.projects() {
            for service in project.services.keys().map(Name::as_str) {
                let views = self.lookup_counts.served_last_hour(project.id, service, now_millis);
                for (view, served) in views {
                    if served.lookups >= MIN_LOOKUPS && served.values > 0 {
                        let labels = [
                            ("project", project.name.as_str()),
                            ("service", service),
                            ("view", &view),
                        ];
                        let ratio = served.missing as f64 / served.values as f64;
                        ConstGauge::new(ratio).encode(family.encode_family(&labels)?)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Each declared check has a series, so that Prometheus sees its first violation as an increase.
    fn encode_violations(
        &self,
        catalog: &Catalog,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        let name = "atoll_check_violations";
        let help = "Written values and Kafka records that failed a check of their feature or field";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for view in catalog.current_views().filter(|view| view.written_columns().has_checks) {
            let definition = &view.definition;
            let label =
                if view.is_stream() { definition.name.to_string() } else { definition.label() };
            for (id, feature) in view.written_columns().iter() {
                for check in feature.checks.iter().flat_map(|checks| checks.declared.value_checks())
                {
                    let labels = [
                        ("project", catalog.registry().projects[&definition.project].as_str()),
                        ("view", &label),
                        ("feature", feature.name.as_str()),
                        ("check", check.as_str()),
                    ];
                    let count = self.observers.violations.get(definition.id, id, check);
                    ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
                }
            }
        }
        Ok(())
    }

    fn encode_unmatched_filters(
        &self,
        catalog: &Catalog,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        let name = "atoll_view_unmatched_filters";
        let help = "How many filters of an aggregate view match no event in the hourly sample of its \
                    keys, although events arrive. One node of a region reports it";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        let registry = catalog.registry();
        for (view, count) in &*self.monitor.unmatched_filters.lock() {
            let Some(view) = registry.views.get(view) else { continue };
            let labels =
                [("project", registry.projects[&view.project].as_str()), ("view", &view.label())];
            ConstGauge::new(*count as f64).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn encode_failing_features(
        &self,
        catalog: &Catalog,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        let name = "atoll_check_failing_features";
        let help = "How many features fail their checks in the hourly sample of a view's stored rows. \
                    One node of a region reports it";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        let registry = catalog.registry();
        for (view, features) in &self.monitor.findings.lock().failing_features {
            let Some(view) = registry.views.get(view) else { continue };
            let labels =
                [("project", registry.projects[&view.project].as_str()), ("view", &view.label())];
            ConstGauge::new(features.len() as f64).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
