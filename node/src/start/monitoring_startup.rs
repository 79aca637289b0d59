//! Starts feature statistics, the export of spans, and the record of the node's load.

use crate::{
    admin::{
        AdminHandler, AdminPeerHandler,
        monitoring::{
            activity::{ReportActivity, ReportLoad},
            drift::ReadMeasuredDrift,
        },
    },
    monitoring::{self, AddSummaries, ReadSummaries, span_export::SpanExporter},
    start_error::StartError,
};
use datapath::admission::RejectionMetrics;
use gateway::Observers;
use runtime::{BlockingExecutor, workers::Workers};
use std::sync::Arc;

/// Returns where the gateway leaves its samples, violations and traces.
pub(super) fn start(
    admin: &Arc<AdminHandler>,
    calls: &RejectionMetrics,
    workers: &Workers,
) -> Result<Observers, StartError> {
    let node = &admin.node;
    node.peers.register::<AddSummaries>(AdminPeerHandler(Arc::downgrade(admin)));
    node.peers.register::<ReadSummaries>(AdminPeerHandler(Arc::downgrade(admin)));
    node.peers.register::<ReadMeasuredDrift>(AdminPeerHandler(Arc::downgrade(admin)));
    node.peers.register::<ReportActivity>(AdminPeerHandler(Arc::downgrade(admin)));
    node.peers.register::<ReportLoad>(AdminPeerHandler(Arc::downgrade(admin)));

    let mut observers = Observers::default();
    if node.settings.statistics.enabled {
        observers.samples = Some(Arc::clone(&admin.monitor.samples));
        workers.spawn_server(
            "statistics",
            monitoring::run(Arc::clone(admin), workers.wait_for_stop()),
        );
    }
    if let Some(settings) = &node.settings.tracing {
        let exporter = SpanExporter::new(node, settings).map_err(StartError::Setting)?;
        observers.traces = Some(Arc::clone(&exporter.traces));
        workers.spawn_server("span-export", exporter.run(workers.wait_for_stop()));
    }
    // A simulated node has no process of its own.
    if node.components.blocking == BlockingExecutor::Threads {
        workers
            .spawn_consumer("node-load", Arc::clone(&admin.load).run(node.clock(), calls.clone()));
    }
    Ok(observers)
}
