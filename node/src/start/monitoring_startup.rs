//! Starts feature statistics, the export of spans, and the record of the node's load.

use super::admin_startup::SharedParts;
use crate::{
    admin::calls::CallHandlers,
    monitoring::{self, span_export::SpanExporter},
    node::Node,
    start_error::StartError,
};
use datapath::admission::RejectionMetrics;
use gateway::Observers;
use runtime::{BlockingExecutor, workers::Workers};
use std::sync::Arc;

/// Returns where the gateway leaves its samples, violations and traces.
pub(super) fn start(
    node: &Arc<Node>,
    shared: &SharedParts,
    handlers: &CallHandlers,
    calls: &RejectionMetrics,
    workers: &Workers,
) -> Result<Observers, StartError> {
    let mut observers = Observers::default();
    if node.settings.statistics.enabled {
        observers.samples = Some(Arc::clone(&shared.monitor.samples));
        workers.spawn_server(
            "statistics",
            monitoring::run(
                Arc::clone(node),
                shared.members.clone(),
                Arc::clone(&shared.monitor),
                Arc::clone(&handlers.view_stats),
                Arc::clone(&handlers.statistics),
                workers.wait_for_stop(),
            ),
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
            .spawn_consumer("node-load", Arc::clone(&shared.load).run(node.clock(), calls.clone()));
    }
    Ok(observers)
}
