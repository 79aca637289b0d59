//! The state of admission control as metrics, and the counters of calls by result.

use super::{AdmissionController, RequestClass};
use crate::api_method::ApiMethod;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric as _},
    metrics::{counter::Counter, family::Family, gauge::ConstGauge},
};
use proto::reason::ErrorReason;
use std::{fmt, sync::Arc};

/// Collects the metrics of an admission controller.
#[derive(Clone)]
pub struct AdmissionMetrics(pub Arc<AdmissionController>);

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ClassLabels {
    class: &'static str,
}

impl fmt::Debug for AdmissionMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AdmissionMetrics").finish_non_exhaustive()
    }
}

impl Collector for AdmissionMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let statuses =
            RequestClass::ALL.map(|class| (class.as_str(), self.0.concurrency_status(class)));
        let scans = ("scan", self.0.scans.status());
        let mut add_gauge = |name, help, value: fn(&super::ConcurrencyStatus) -> usize| {
            let kind = prometheus_client::metrics::MetricType::Gauge;
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for (class, status) in statuses.iter().chain([&scans]) {
                let labels = ClassLabels { class };
                let gauge = ConstGauge::new(i64::try_from(value(status)).unwrap_or(i64::MAX));
                gauge.encode(family.encode_family(&labels)?)?;
            }
            Ok(())
        };
        add_gauge(
            "atoll_admission_limit",
            "Maximum number of calls that run at the same time",
            |status| status.limit,
        )?;
        add_gauge("atoll_admission_running", "Number of running calls", |status| {
            status.running_calls
        })?;
        add_gauge(
            "atoll_admission_queued",
            "Number of calls that wait in the admission queue",
            |status| status.waiting_calls,
        )?;
        let mut add_bytes = |name, help, bytes: usize| {
            let gauge = ConstGauge::new(i64::try_from(bytes).unwrap_or(i64::MAX));
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)
        };
        add_bytes(
            "atoll_pending_request_bytes",
            "Bytes of large request bodies that the gateway is receiving or processing",
            self.0.pending_requests().bytes(),
        )?;
        add_bytes(
            "atoll_pending_response_bytes",
            "Bytes of large responses that are being built, and of responses that clients have not read yet",
            self.0.pending_responses().bytes(),
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct RequestLabels {
    method: &'static str,
    code: &'static str,
}

/// Counts calls by method and result code, wherever they end. Clones share the counters.
#[derive(Debug, Clone)]
pub struct RejectionMetrics {
    pub(crate) calls: Family<RequestLabels, Counter>,
    /// The lookups, writes and deletions that failed, for whatever reason.
    failures: Counter,
}

impl Default for RejectionMetrics {
    /// Creates the counters, with the value 0 for each usual result. Otherwise Prometheus would not
    /// see the first call of a kind as an increase.
    fn default() -> Self {
        let metrics = Self { calls: Family::default(), failures: Counter::default() };
        let access_errors = [ErrorReason::Unauthenticated, ErrorReason::Forbidden];
        for method in ApiMethod::ALL {
            let errors = method.usual_errors().iter().chain(&access_errors);
            for reason in errors {
                metrics.counter(method, reason.as_str(), |_| {});
            }
            if method != ApiMethod::Other {
                metrics.counter(method, OK, |_| {});
            }
        }
        metrics
    }
}

/// The result code of a call that succeeded.
const OK: &str = "OK";

impl RejectionMetrics {
    /// Counts a call that failed.
    pub fn record_rejection(&self, method: ApiMethod, reason: ErrorReason) {
        self.counter(method, reason.as_str(), |counter| {
            counter.inc();
        });
        if method != ApiMethod::Other {
            self.failures.inc();
        }
    }

    /// The number of lookups, writes and deletions that have failed.
    pub fn failure_count(&self) -> u64 {
        self.failures.get()
    }

    /// Counts a call that succeeded.
    pub fn record_success(&self, method: ApiMethod) {
        self.counter(method, OK, |counter| {
            counter.inc();
        });
    }

    fn counter(&self, method: ApiMethod, code: &'static str, change: impl FnOnce(&Counter)) {
        let method = method.as_str();
        change(&self.calls.get_or_create(&RequestLabels { method, code }));
    }
}
