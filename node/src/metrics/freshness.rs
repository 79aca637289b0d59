//! Metrics of the views with a `freshness`.

use crate::admin::monitoring::freshness::FreshnessChecker;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use std::{fmt, sync::Arc};
use wire::v1::ViewFreshness;

pub struct FreshnessMetrics(pub Arc<FreshnessChecker>);

impl fmt::Debug for FreshnessMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FreshnessMetrics")
    }
}

impl Collector for FreshnessMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let views = self.0.check_local_freshness();
        let mut encode = |name, help, value: fn(&ViewFreshness) -> Option<f64>| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (view, value) in views.iter().filter_map(|view| Some((view, value(view)?))) {
                let labels = [("project", view.project.as_str()), ("view", view.view.as_str())];
                ConstGauge::new(value).encode(family.encode_family(&labels)?)?;
            }
            Ok(())
        };
        encode(
            "atoll_view_freshness_seconds",
            "The configured `freshness` limit of each view that sets one",
            |view| Some(view.freshness_seconds),
        )?;
        let help = "Age of a view's newest event on this node, for views that set `freshness`";
        encode("atoll_view_event_age_seconds", help, |view| view.age_seconds)
    }
}
