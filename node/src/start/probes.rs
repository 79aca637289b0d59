//! Answers the probes of an orchestrator on `listen.probes`, through all stages of the start.

use crate::{
    components::Components,
    config::NodeConfig,
    start_error::{StartError, io},
};
use gateway::{Readiness, listeners::SharedListener};
use parking_lot::Mutex;
use runtime::workers::Workers;
use std::sync::Arc;
use tokio::sync::watch;

const MAX_CONNECTIONS: usize = 64;

/// The source of the readiness that the probes report.
#[derive(Clone)]
pub(super) struct Probes(Arc<Mutex<watch::Receiver<Readiness>>>);

impl Probes {
    pub(super) async fn start(
        settings: &NodeConfig,
        components: &Components,
        workers: &Workers,
    ) -> Result<Self, StartError> {
        let probes = Self(Arc::new(Mutex::new(not_ready("the node opens its data directory"))));
        if let Some(address) = settings.listen.probes {
            let listener = components.network.listen(address).await.and_then(SharedListener::new);
            let operation =
                format!("listen on {address}, the address in the setting listen.probes");
            let source = probes.clone();
            let router = gateway::http::probe_router(move || source.0.lock().borrow().clone());
            let stop = workers.wait_for_stop();
            let listener = listener.map_err(io(operation))?;
            let idle_timeout = gateway::http::DEFAULT_IDLE_TIMEOUT;
            let server = listener.serve_http(router, MAX_CONNECTIONS, idle_timeout, stop);
            workers.spawn_server("probe-server", server);
        }
        Ok(probes)
    }

    pub(super) fn follow(&self, readiness: watch::Receiver<Readiness>) {
        *self.0.lock() = readiness;
    }

    pub(super) fn report_waiting(&self, reason: &str) {
        self.follow(not_ready(reason));
    }
}

fn not_ready(reason: &str) -> watch::Receiver<Readiness> {
    watch::channel(Readiness::NotReady(reason.into())).1
}
