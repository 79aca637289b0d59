//! Serves clients of a node that does not belong to a cluster yet. HTTP says what the node waits
//! for, and the gRPC health service reports that it does not serve.

use super::bound_listeners::BoundListeners;
use crate::endpoints::listeners;
use gateway::{
    Readiness,
    access::AccessGuard,
    admission::{AdmissionController, RejectionMetrics},
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinHandle, time::timeout};
use transport::components::Components;

/// How long requests in progress may take once the real servers start.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The servers of a node that does not belong to a cluster yet.
pub(super) struct PreJoinServers {
    pub(super) readiness: watch::Sender<Readiness>,
    stop: watch::Sender<bool>,
    servers: [JoinHandle<()>; 2],
}

impl PreJoinServers {
    /// Starts servers on the addresses that the gateway uses later.
    pub(super) fn start(listeners: &BoundListeners, components: &Components) -> Self {
        let starting = Readiness::NotReady("the node is starting".into());
        let readiness = watch::Sender::new(starting);
        let stop = watch::Sender::new(false);
        let stopping = || {
            let mut stop = stop.subscribe();
            async move { drop(stop.wait_for(|stop| *stop).await) }
        };
        let http = listeners::HttpListener(Box::new(listeners.http.clone()));
        let router = gateway::http::not_ready_router(readiness.subscribe());
        let http = gateway::http::serve(router, http, listeners.limits.connections, stopping());
        let grpc = listeners::connections(Box::new(listeners.grpc.clone()));
        let services = gateway::grpc::not_ready_services(&readiness.subscribe());
        let clock = Arc::clone(&components.clock);
        let admission = AdmissionController::new(Arc::clone(&clock), RejectionMetrics::default());
        let grpc = gateway::grpc::serve(
            services,
            AccessGuard::new(clock),
            admission,
            grpc,
            listeners.limits.connections,
            stopping(),
        );
        let servers = [
            tokio::spawn(async move { drop(http.await) }),
            tokio::spawn(grpc),
        ];
        Self {
            readiness,
            stop,
            servers,
        }
    }

    /// Stops the servers; the addresses stay bound. Clients connect again, and streams that watch
    /// the gRPC health service end.
    pub(super) async fn stop(self) {
        drop(self.readiness);
        self.stop.send_replace(true);
        for mut server in self.servers {
            if timeout(SHUTDOWN_TIMEOUT, &mut server).await.is_err() {
                server.abort();
                // The server has now stopped accepting connections in either case.
                let _ = server.await;
            }
        }
    }
}
