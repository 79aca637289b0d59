//! Metrics of the work that runs in the background, where a failure reaches no caller.

use crate::node::Node;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use runtime::workers::WorkerState;
use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

pub struct WorkerMetrics(pub Arc<Node>);

/// The state of all workers that have one name.
#[derive(Default)]
struct WorkerTotals {
    errors: u64,
    has_failed: bool,
}

impl fmt::Debug for WorkerMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WorkerMetrics")
    }
}

impl Collector for WorkerMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.encode_workers(&mut encoder)?;
        self.encode_backups(&mut encoder)?;
        self.encode_builds(&mut encoder)
    }
}

impl WorkerMetrics {
    fn encode_workers(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut workers = BTreeMap::<String, WorkerTotals>::new();
        for worker in self.0.workers.statuses() {
            let totals = workers.entry(worker.name).or_default();
            totals.errors += worker.error_count;
            totals.has_failed |= worker.state == WorkerState::Failed;
        }
        let help = "Errors of each background worker, including those after which it was restarted";
        let mut family =
            encoder.encode_descriptor("atoll_worker_errors", help, None, MetricType::Counter)?;
        for (name, totals) in &workers {
            ConstCounter::new(totals.errors)
                .encode(family.encode_family(&[("worker", name.as_str())])?)?;
        }
        let help = "1 if a background worker has ended and cannot be restarted";
        let mut family =
            encoder.encode_descriptor("atoll_worker_failed", help, None, MetricType::Gauge)?;
        for (name, totals) in &workers {
            ConstGauge::new(i64::from(totals.has_failed))
                .encode(family.encode_family(&[("worker", name.as_str())])?)?;
        }
        Ok(())
    }

    fn encode_backups(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let node = &self.0;
        let backups = node.global.catalog().registry().last_backups;
        let help = "Time since the cluster's last complete backup and its last verified backup began, by \
             state. Absent until the first backup";
        let mut family =
            encoder.encode_descriptor("atoll_backup_age_seconds", help, None, MetricType::Gauge)?;
        for (state, began_at_millis) in
            [("complete", backups.complete_millis), ("verified", backups.verified_millis)]
        {
            if let Some(millis) = began_at_millis {
                let age =
                    Duration::from_millis(node.clock().now().wall_millis().saturating_sub(millis));
                ConstGauge::new(age.as_secs_f64())
                    .encode(family.encode_family(&[("state", state)])?)?;
            }
        }
        Ok(())
    }

    fn encode_builds(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let catalog = self.0.global.catalog();
        let help = "The age of an aggregate view's running build";
        let mut family = encoder.encode_descriptor(
            "atoll_window_build_age_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;
        let now_millis = self.0.clock().now().wall_millis();
        for (id, generations) in &catalog.registry().generations {
            let view = catalog.registry().views.get(id);
            let Some((view, (_, build))) = view.zip(generations.running_build()) else { continue };
            let age = Duration::from_millis(now_millis.saturating_sub(build.began_at_millis));
            let labels = [
                ("project", catalog.registry().projects[&view.project].to_string()),
                ("view", view.label()),
            ];
            ConstGauge::new(age.as_secs_f64()).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
