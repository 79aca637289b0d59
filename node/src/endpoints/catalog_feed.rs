//! Passes the newest definitions to the gateway. The node's shards receive them first, so that no
//! write reaches a primary in this process with a schema that the primary does not know.

use datapath::error::ApiError;
use metadata::registry_client::RegistryClient;
use proto::id::Revision;
use registry::Catalog;
use runtime::workers::Workers;
use shards::shard::LogThreadEvent;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

/// How long a caller that changed definitions waits until this node uses them.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The newest definitions, once the node's shards have been given them.
pub struct CatalogFeed(watch::Receiver<Arc<Catalog>>);

impl CatalogFeed {
    /// Starts a task that passes each newer catalog of `global` to the shards and then to the
    /// gateway.
    pub fn start(
        global: &RegistryClient,
        shard_events: mpsc::Sender<LogThreadEvent>,
        workers: &Workers,
    ) -> Result<Arc<Self>, ApiError> {
        let mut catalogs = global.catalogs();
        let first = Arc::clone(&catalogs.borrow_and_update());
        // No request could be routed before the cluster exists.
        first.sharding()?;
        let (sender, receiver) = watch::channel(first);
        workers.spawn_consumer("catalog-feed", async move {
            while catalogs.changed().await.is_ok() {
                let newest = Arc::clone(&catalogs.borrow_and_update());
                if shard_events.send(LogThreadEvent::Catalog(Arc::clone(&newest))).await.is_err() {
                    return;
                }
                sender.send_replace(newest);
            }
        });
        Ok(Arc::new(Self(receiver)))
    }

    /// Subscribes to the newest definitions.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Catalog>> {
        self.0.clone()
    }

    /// The newest definitions.
    pub fn current(&self) -> Arc<Catalog> {
        Arc::clone(&self.0.borrow())
    }

    /// Waits until this process answers requests with `revision` or a newer one.
    pub async fn wait_for_revision(&self, revision: Revision) {
        let mut catalogs = self.0.clone();
        let newer = catalogs.wait_for(|catalog| catalog.revision() >= revision);
        // The change is committed in any case; a node that lags behind uses it a little later.
        let _ = timeout(APPLY_TIMEOUT, newer).await;
    }
}
