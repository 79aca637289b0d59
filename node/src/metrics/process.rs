//! Metrics of the process, under the names that all Prometheus clients use, and the expiry of the
//! node's certificate.

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use rustix::process::{Resource, getrlimit};
use std::{fmt, fs};
use transport::{components::Clock, security::PeerSecurity};

/// Encodes the metrics from the state of the process.
pub struct ProcessMetrics {
    start_seconds: f64,
    security: PeerSecurity,
}

impl fmt::Debug for ProcessMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProcessMetrics")
    }
}

impl ProcessMetrics {
    /// Creates the metrics of a node that starts now.
    pub fn new(clock: &dyn Clock, security: PeerSecurity) -> Self {
        Self {
            start_seconds: clock.now().wall_millis() as f64 / 1e3,
            security,
        }
    }
}

impl Collector for ProcessMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encode = |name, help, value: Option<f64>| {
            let family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            value.map_or(Ok(()), |value| ConstGauge::new(value).encode(family))
        };
        encode(
            "process_start_time_seconds",
            "When the node started, in seconds since 1970",
            Some(self.start_seconds),
        )?;
        encode(
            "process_open_fds",
            "Open file descriptors: files, connections and listeners",
            count_open_descriptors(),
        )?;
        encode(
            "process_max_fds",
            "The maximum number of open file descriptors",
            getrlimit(Resource::Nofile)
                .current
                .map(|limit| limit as f64),
        )?;
        encode(
            "atoll_certificate_expiry_timestamp_seconds",
            "When the node's certificate expires, in seconds since 1970; absent in an insecure cluster",
            self.security
                .certificate_expiry_millis()
                .map(|millis| millis as f64 / 1e3),
        )
    }
}

/// Returns `None` on a system without `/proc`.
fn count_open_descriptors() -> Option<f64> {
    let descriptors = fs::read_dir("/proc/self/fd").ok()?.count();
    // Reading the directory needs a descriptor too.
    Some(descriptors.saturating_sub(1) as f64)
}
