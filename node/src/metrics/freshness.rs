//! Metrics of the views and streams with a `freshness` or a `batch`.

use crate::admin::monitoring::freshness::{Freshness, FreshnessChecker};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use std::{fmt, sync::Arc, time::Duration};

pub struct FreshnessMetrics(pub Arc<FreshnessChecker>);

impl fmt::Debug for FreshnessMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FreshnessMetrics")
    }
}

impl Collector for FreshnessMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let views = self.0.check_local_freshness();
        let mut encode = |name, help, value: fn(&Freshness) -> Option<f64>| -> fmt::Result {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (view, value) in views.iter().filter_map(|view| Some((view, value(view)?))) {
                let labels = [("project", view.project.as_str()), ("view", view.name.as_str())];
                ConstGauge::new(value).encode(family.encode_family(&labels)?)?;
            }
            Ok(())
        };
        encode(
            "atoll_view_freshness_seconds",
            "The configured `freshness` limit of each view or stream that sets one",
            |view| Some(view.limit_seconds),
        )?;
        let help = "Age of the newest event on this node, for views and streams that set `freshness`. A stream without events reports its own age";
        encode("atoll_view_event_age_seconds", help, Freshness::silent_seconds)?;
        self.encode_batch_sources(encoder)
    }
}

impl FreshnessMetrics {
    fn encode_batch_sources(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let catalog = self.0.node.global.catalog();
        let registry = catalog.registry();
        let now_millis = self.0.node.clock().now().wall_millis();
        let help = "How long the oldest period of a batch source has been overdue, or has failed to reach lookups";
        let mut family = encoder.encode_descriptor(
            "atoll_batch_overdue_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;
        for view in registry.list_batch_sources().filter(|view| view.batch_schedule().is_some()) {
            let overdue = view.find_overdue_period(now_millis).map_or_default(|(_, delay)| delay);
            let failing = view.batch_progress.unserved.as_ref().filter(|one| one.problem.is_some());
            let unserved_millis =
                failing.map_or(0, |one| now_millis.saturating_sub(one.due_at_millis));
            let delay = overdue.max(Duration::from_millis(unserved_millis));
            let labels = [
                ("project", registry.projects[&view.project].to_string()),
                ("view", view.reference()),
            ];
            ConstGauge::new(delay.as_secs_f64()).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
