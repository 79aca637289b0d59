//! Keeps the gateway's access guard up to date with the access tokens in the registry.

use crate::{components::Components, endpoints::audit_log, storage::NodeStorage};
use gateway::access::{AccessGuard, AuditLog, TokenSnapshot};
use metadata::registry_client::RegistryClient;
use proto::id::Revision;
use runtime::workers::Workers;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// How long a caller that changed the registry waits for the guard to apply the change.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The registry revision that the guard has applied.
pub struct GuardRevision(watch::Receiver<Revision>);

impl GuardRevision {
    /// Waits until the guard checks callers against `revision` or a newer one.
    pub async fn wait_for_revision(&self, revision: Revision) {
        let mut revisions = self.0.clone();
        let applied = revisions.wait_for(|applied| *applied >= revision);
        // The change is committed in any case; a node that lags behind applies it a little later.
        let _ = timeout(APPLY_TIMEOUT, applied).await;
    }
}

/// Starts a guard that follows the registry until the node stops. Returns it with the audit log
/// that it writes and the revision that it has applied.
pub fn start(
    global: &RegistryClient,
    components: &Components,
    storage: &dyn NodeStorage,
    workers: &Workers,
) -> (AccessGuard, Arc<AuditLog>, GuardRevision) {
    let audit_log = audit_log::start(storage.audit_log_directory(), components.blocking, workers);
    let clock = Arc::clone(&components.clock);
    let guard = AccessGuard::new(clock).with_audit_log(Arc::clone(&audit_log));
    let mut catalogs = global.catalogs();
    let mut applied_catalog = Arc::clone(&catalogs.borrow_and_update());
    guard.update_tokens(TokenSnapshot::from_registry(applied_catalog.registry()));
    let (revision_sender, revisions) = watch::channel(applied_catalog.revision());
    let updated_guard = guard.clone();
    workers.spawn_consumer("access-tokens", async move {
        while catalogs.changed().await.is_ok() {
            let newest = Arc::clone(&catalogs.borrow_and_update());
            let (before, now) = (applied_catalog.registry(), newest.registry());
            if before.access != now.access || before.cluster_settings.is_none() {
                updated_guard.update_tokens(TokenSnapshot::from_registry(now));
            }
            revision_sender.send_replace(newest.revision());
            applied_catalog = newest;
        }
    });
    (guard, audit_log, GuardRevision(revisions))
}
