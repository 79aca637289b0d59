//! Keeps the gateway's access guard up to date with the access tokens in the registry, and with the keys
//! of OIDC issuers.

use crate::{
    config::OidcSection, endpoints::audit_log, node::Node, start_error::StartError,
    storage::NodeStorage,
};
use gateway::access::{AccessGuard, AuditLog, TokenSnapshot};
use oidc::{Issuer, Verifier};
use proto::id::Revision;
use runtime::{
    wait_for_next_period,
    workers::{Workers, record_error},
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// How long a caller that changed the registry waits for the guard to apply the change.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the node checks whether it would learn of a revoked token.
const CONTACT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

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
    Node { global, components, settings, .. }: &Node,
    storage: &dyn NodeStorage,
    workers: &Workers,
) -> Result<(AccessGuard, Arc<AuditLog>, GuardRevision), StartError> {
    let audit_log =
        audit_log::start(storage.audit_log_directory(), settings.log, components.blocking, workers);
    let clock = Arc::clone(&components.clock);
    let guard = AccessGuard::new(clock).with_audit_log(Arc::clone(&audit_log));
    let guard = guard.with_oidc(Arc::new(start_issuers(&settings.oidc, workers)?));
    let mut catalogs = global.catalogs();
    let mut applied_catalog = Arc::clone(&catalogs.borrow_and_update());
    guard.update_tokens(TokenSnapshot::from_registry(applied_catalog.registry()));
    if applied_catalog.registry().access.authority.is_some() {
        let max_age = settings.node.trust_tokens_for.0;
        workers.spawn(
            "token-age",
            (guard.clone(), global.group().clone()),
            move |(guard, group)| {
                limit_token_age(guard, max_age, move || group.is_in_contact_with_quorum())
            },
        );
    }
    let (revision_sender, revisions) = watch::channel(applied_catalog.revision());
    let updated_guard = guard.clone();
    workers.spawn_consumer("access-tokens", async move {
        while catalogs.changed().await.is_ok() {
            let newest = Arc::clone(&catalogs.borrow_and_update());
            let before = applied_catalog.registry();
            let now = newest.registry();
            if before.access != now.access || before.cluster_settings.is_none() {
                updated_guard.update_tokens(TokenSnapshot::from_registry(now));
            }
            revision_sender.send_replace(newest.revision());
            applied_catalog = newest;
        }
    });
    Ok((guard, audit_log, GuardRevision(revisions)))
}

/// Lets the guard refuse its tokens while the node has been out of contact for longer than `max_age`.
async fn limit_token_age(guard: AccessGuard, max_age: Duration, is_in_contact: impl Fn() -> bool) {
    let mut contact_at = Instant::now();
    loop {
        if is_in_contact() {
            contact_at = Instant::now();
            guard.mark_tokens_current();
        } else if contact_at.elapsed() > max_age {
            guard.mark_tokens_outdated();
            record_error(
                "tokens are refused, because the global group has been out of reach for longer than node.trust_tokens_for",
            );
        }
        wait_for_next_period(CONTACT_CHECK_INTERVAL).await;
    }
}

fn start_issuers(sections: &[OidcSection], workers: &Workers) -> Result<Verifier, StartError> {
    let configs = OidcSection::to_issuers(sections).map_err(StartError::Setting)?;
    let issuers: Vec<_> = configs.into_iter().map(|config| Arc::new(Issuer::new(config))).collect();
    for issuer in &issuers {
        let name = format!("keys of {}", issuer.config.url);
        workers.spawn(name, Arc::clone(issuer), |issuer| async move {
            let report = |error: &str| {
                record_error(error);
                let issuer = &issuer.config.url;
                tracing::warn!(
                    issuer,
                    error,
                    "an issuer's keys cannot be fetched; the last ones stay in use"
                );
            };
            issuer.keep_keys_current(report).await;
        });
    }
    Ok(Verifier::new(issuers))
}
