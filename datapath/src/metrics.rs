//! The gateway's metrics. Their names are an interface; see the reference documentation.

use crate::{
    admission::RejectionMetrics,
    lookup::{
        FeatureSelection,
        assemble::{StatusCounts, ValueCounts, ValueStatus},
    },
};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeLabelSet, text::encode},
    metrics::{counter::Counter, family::Family, gauge::ConstGauge, histogram::Histogram},
    registry::{Metric, Registry},
};
use proto::reason::ErrorReason;
use std::{fmt, time::Duration};
use wire::packed;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ServiceLabels {
    project: String,
    service: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StatusLabels {
    status: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ViewLabels {
    project: String,
    view: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabels {
    reason: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabels {
    result: &'static str,
}

/// The bounds of duration buckets in seconds: 50 µs to 13 s, in steps of a factor of about 1.6. The
/// error of a p99 is at most a quarter.
const DURATION_BUCKETS: [f64; 27] = {
    let mut bounds = [0.00005; 27];
    let mut i = 1;
    while i < bounds.len() {
        bounds[i] = bounds[i - 1] * 1.615;
        i += 1;
    }
    bounds
};

/// The bounds of age buckets in seconds: a second to a month.
const AGE_BUCKETS: [f64; 13] = [
    1.0,
    5.0,
    15.0,
    60.0,
    300.0,
    900.0,
    3_600.0,
    14_400.0,
    43_200.0,
    86_400.0,
    259_200.0,
    604_800.0,
    2_592_000.0,
];

const ROW_COUNT_BUCKETS: [f64; 10] =
    [0.0, 1.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1_000.0, 10_000.0];

/// A family whose labels are names of definitions, so that it has no series at first. It is exported
/// all the same, so that people and `check.sh` can find its name.
#[derive(Debug)]
struct FamilyOfDefinitions {
    name: &'static str,
    help: &'static str,
    family: Box<dyn Metric>,
}

impl Collector for FamilyOfDefinitions {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let kind = self.family.metric_type();
        let family = encoder.encode_descriptor(self.name, self.help, None, kind)?;
        self.family.encode(family)
    }
}

/// Counters and histograms of one gateway.
#[derive(Debug)]
pub struct GatewayMetrics {
    lookup_duration: Family<ServiceLabels, Histogram>,
    lookup_values: Family<StatusLabels, Counter>,
    lookup_rows: Histogram,
    lookup_defaults: Family<ViewLabels, Counter>,
    write_duration: Histogram,
    write_rows: Family<ResultLabels, Counter>,
    rejected: Family<ReasonLabels, Counter>,
    value_age: Family<ViewLabels, Histogram>,
}

impl GatewayMetrics {
    /// Registers the gateway's metrics in `registry`, which the process shares. `calls` are the
    /// counters of calls.
    pub fn register(registry: &mut Registry, calls: &RejectionMetrics) -> Self {
        let metrics = Self {
            lookup_duration: Family::new_with_constructor(|| Histogram::new(DURATION_BUCKETS)),
            lookup_values: Family::default(),
            lookup_rows: Histogram::new(ROW_COUNT_BUCKETS),
            lookup_defaults: Family::default(),
            write_duration: Histogram::new(DURATION_BUCKETS),
            write_rows: Family::default(),
            rejected: Family::default(),
            value_age: Family::new_with_constructor(|| Histogram::new(AGE_BUCKETS)),
        };
        metrics.create_series();
        // The library appends `_total` to the names of counters.
        registry.register(
            "atoll_requests",
            "API calls that this node answered, by method and result code. The method named other \
             counts only calls that access control refused",
            calls.calls.clone(),
        );
        registry.register_collector(Box::new(FamilyOfDefinitions {
            name: "atoll_lookup_duration_seconds",
            help: "Lookup latency in the gateway",
            family: Box::new(metrics.lookup_duration.clone()),
        }));
        registry.register(
            "atoll_lookup_values",
            "Values served, by status",
            metrics.lookup_values.clone(),
        );
        registry.register(
            "atoll_lookup_rows",
            "Number of rows in each lookup",
            metrics.lookup_rows.clone(),
        );
        registry.register_collector(Box::new(FamilyOfDefinitions {
            name: "atoll_lookup_defaults",
            help: "Missing values that lookups replaced with the feature's default",
            family: Box::new(metrics.lookup_defaults.clone()),
        }));
        registry.register(
            "atoll_write_duration_seconds",
            "Write latency in the gateway",
            metrics.write_duration.clone(),
        );
        registry.register(
            "atoll_write_rows",
            "Rows written, by result",
            metrics.write_rows.clone(),
        );
        registry.register(
            "atoll_write_rejections",
            "Rows of writes and deletions that were rejected, by reason",
            metrics.rejected.clone(),
        );
        registry.register_collector(Box::new(FamilyOfDefinitions {
            name: "atoll_served_value_age_seconds",
            help: "Age of served values, measured from their event time. Sampled from one row of \
                 each view in every eighth lookup",
            family: Box::new(metrics.value_age.clone()),
        }));
        let build = ConstGauge::new(1_i64);
        let version = [("version".into(), env!("CARGO_PKG_VERSION").into())];
        registry.sub_registry_with_labels(version.into_iter()).register(
            "atoll_build_info",
            "Identifies the running Atoll build in its labels",
            build,
        );
        metrics
    }

    /// Creates the series whose labels are known, with the value 0.
    fn create_series(&self) {
        for status in ValueStatus::ALL {
            let status = status.as_str();
            drop(self.lookup_values.get_or_create(&StatusLabels { status }));
        }
        for result in
            ["accepted", "superseded", "expired", "erased", "duplicate", "rejected", "unknown"]
        {
            drop(self.write_rows.get_or_create(&ResultLabels { result }));
        }
        for reason in crate::api_method::WRITE_ERRORS {
            let reason = reason.as_str();
            drop(self.rejected.get_or_create(&ReasonLabels { reason }));
        }
    }

    /// Records the duration of a lookup.
    pub fn record_lookup(&self, project: &str, service: &str, elapsed: Duration) {
        let labels = ServiceLabels { project: project.to_owned(), service: service.to_owned() };
        self.lookup_duration.get_or_create(&labels).observe(elapsed.as_secs_f64());
    }

    /// Records the rows and values of a response, and returns how many values have each status.
    pub fn record_values(
        &self,
        project: &str,
        selection: &FeatureSelection,
        row_count: usize,
        counts: &ValueCounts,
    ) -> StatusTotals {
        self.lookup_rows.observe(row_count as f64);
        for (selected, count) in selection.views.iter().zip(&counts.defaults_by_view) {
            self.record_defaults(project, selected.source.name().as_str(), *count);
        }
        for (status, count) in ValueStatus::ALL.into_iter().zip(counts.total.by_status) {
            if count > 0 {
                self.lookup_values
                    .get_or_create(&StatusLabels { status: status.as_str() })
                    .inc_by(count);
            }
        }
        StatusTotals(counts.total)
    }

    /// Records the ages of served rows, each with the index of its view in the selection.
    pub fn record_value_ages(
        &self,
        project: &str,
        selection: &FeatureSelection,
        ages: &[(usize, Duration)],
    ) {
        for (view, age) in ages {
            let view = selection.views[*view].source.name().as_str();
            let labels = ViewLabels { project: project.to_owned(), view: view.to_owned() };
            let ages = self.value_age.get_or_create(&labels);
            ages.observe(age.as_secs_f64());
        }
    }

    fn record_defaults(&self, project: &str, view: &str, count: u64) {
        if count > 0 {
            self.lookup_defaults
                .get_or_create(&ViewLabels { project: project.to_owned(), view: view.to_owned() })
                .inc_by(count);
        }
    }

    /// Records the duration of a write or deletion, and the results of its rows.
    pub fn record_write(&self, response: &packed::WriteResponse, elapsed: Duration) {
        self.write_duration.observe(elapsed.as_secs_f64());
        let without_effect =
            response.superseded + response.expired + response.erased + response.duplicates;
        let results = [
            ("accepted", response.accepted.saturating_sub(without_effect)),
            ("superseded", response.superseded),
            ("expired", response.expired),
            ("erased", response.erased),
            ("duplicate", response.duplicates),
            ("rejected", response.rejected.len() as u64),
            ("unknown", response.unknown.len() as u64),
        ];
        for (result, count) in results.into_iter().filter(|(_, count)| *count > 0) {
            self.write_rows.get_or_create(&ResultLabels { result }).inc_by(count);
        }
        let names = || ErrorReason::ALL.iter().map(|reason| reason.as_str());
        for rejected in &response.rejected {
            if let Some(reason) = names().find(|name| *name == rejected.reason) {
                self.rejected.get_or_create(&ReasonLabels { reason }).inc();
            }
        }
    }
}

/// How many values of a response have each status.
#[derive(Debug, Clone, Copy)]
pub struct StatusTotals(StatusCounts);

impl fmt::Display for StatusTotals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = ValueStatus::ALL.into_iter().zip(self.0.by_status);
        for (index, (status, count)) in counts.filter(|(_, count)| *count > 0).enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            write!(f, "{comma}{count} {}", status.as_str())?;
        }
        Ok(())
    }
}

/// Returns all metrics of the process as Prometheus text.
pub fn format_metrics(registry: &Registry) -> Result<String, fmt::Error> {
    let mut text = String::new();
    encode(&mut text, registry)?;
    Ok(text)
}
