//! Metrics of the views and streams with a `freshness`.

use crate::admin::monitoring::freshness::{Freshness, FreshnessChecker};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use std::{fmt, sync::Arc};

pub struct FreshnessMetrics(pub Arc<FreshnessChecker>);

impl fmt::Debug for FreshnessMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FreshnessMetrics")
    }
}

impl Collector for FreshnessMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let views = self.0.check_local_freshness();
        let mut encode = |name, help, value: fn(&Freshness) -> Option<f64>| {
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
        encode("atoll_view_event_age_seconds", help, Freshness::silent_seconds)
    }
}
