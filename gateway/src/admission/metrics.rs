//! The state of admission control as metrics.

use super::{AdmissionController, RequestClass};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric as _},
    metrics::gauge::ConstGauge,
};
use std::{fmt, sync::Arc};

/// Collects the metrics of an admission controller.
#[derive(Clone)]
pub(crate) struct AdmissionMetrics(pub Arc<AdmissionController>);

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
        let statuses = RequestClass::ALL.map(|class| (class, self.0.concurrency_status(class)));
        let mut add_gauge = |name, help, value: fn(&super::ConcurrencyStatus) -> usize| {
            let kind = prometheus_client::metrics::MetricType::Gauge;
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for (class, status) in &statuses {
                let labels = ClassLabels {
                    class: class.as_str(),
                };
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
        add_gauge(
            "atoll_admission_running",
            "Number of running calls",
            |status| status.running_calls,
        )?;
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
            "Bytes of large request bodies that the gateway receives or works on",
            self.0.pending_requests().bytes(),
        )?;
        add_bytes(
            "atoll_pending_response_bytes",
            "Bytes of responses that clients have not read yet",
            self.0.pending_responses().bytes(),
        )
    }
}
