//! Reads the newest committed registry on this node, and proposes changes to it.

use super::group::MetadataGroup;
use datapath::error::ApiError;
use proto::{
    environment::Clock, id::Revision, reason::ErrorReason, request::RequestId,
    state_machine::IdempotencyKey,
};
use raft::group::ProposeError;
use registry::{Catalog, Registry, RegistryCommand, RegistryOutcome, RegistryRequest};
use runtime::workers::Workers;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

/// How long a change of definitions waits for a quorum.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Gives access to the registry: the newest catalog and proposals.
pub struct RegistryClient {
    group: MetadataGroup<Registry>,
    catalogs: watch::Receiver<Arc<Catalog>>,
    clock: Arc<dyn Clock>,
}

impl RegistryClient {
    /// The catalog does not change while `hold` is true.
    pub fn new(
        group: MetadataGroup<Registry>,
        clock: Arc<dyn Clock>,
        hold: Option<watch::Receiver<bool>>,
        workers: &Workers,
    ) -> Self {
        let first = Catalog::from_registry(&group.latest(), &Catalog::default());
        let (sender, catalogs) = watch::channel(Arc::new(first));
        workers.spawn("catalog", (group.clone(), sender, hold), |(group, sender, hold)| {
            follow_registry(group, sender, hold)
        });
        Self { group, catalogs, clock }
    }

    /// The global metadata group.
    pub fn group(&self) -> &MetadataGroup<Registry> {
        &self.group
    }

    /// The newest definitions that this node has received.
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalogs.borrow())
    }

    /// This node's wall clock, in milliseconds since 1970.
    pub fn wall_millis(&self) -> u64 {
        self.clock.now().wall_millis()
    }

    /// Returns a receiver that follows the newest definitions.
    pub fn catalogs(&self) -> watch::Receiver<Arc<Catalog>> {
        self.catalogs.clone()
    }

    /// Proposes a client's change like [`Self::propose`]. Returns its revision, or the first reason
    /// of its refusal.
    pub async fn change(
        &self,
        author: &str,
        key: Option<IdempotencyKey>,
        request: RegistryRequest,
    ) -> Result<Revision, ApiError> {
        outcome_to_revision(self.propose(author, key, request).await?)
    }

    /// The result of [`Self::change`] for a request that an earlier attempt has carried out. A
    /// handler whose checks depend on a catalog calls this after it has read the catalog: the checks
    /// could refuse a repeated request because of its own change.
    pub fn find_change(&self, key: Option<IdempotencyKey>) -> Result<Option<Revision>, ApiError> {
        let outcome = key.and_then(|key| self.catalog().registry().find_outcome(key));
        outcome.map(outcome_to_revision).transpose()
    }

    /// Proposes a change, and waits until this node has applied it, so that the caller can read it.
    /// If a client may repeat the request, `key` identifies it.
    pub async fn propose(
        &self,
        author: &str,
        key: Option<IdempotencyKey>,
        request: RegistryRequest,
    ) -> Result<RegistryOutcome, ApiError> {
        let at_millis = self.clock.now().wall_millis();
        let command =
            RegistryCommand { idempotency_key: key, author: author.to_owned(), at_millis, request };
        let applied = self.group.propose(&command, PROPOSE_TIMEOUT).await.map_err(api_error)?;
        if let RegistryOutcome::Done { revision, .. } = &applied.outcome {
            let mut catalogs = self.catalogs.clone();
            let applied = catalogs.wait_for(|catalog| catalog.revision() >= *revision);
            // The change is committed in any case; a node that lags behind applies it a little
            // later.
            let _ = tokio::time::timeout(PROPOSE_TIMEOUT, applied).await;
        }
        Ok(applied.outcome)
    }
}

async fn follow_registry(
    group: MetadataGroup<Registry>,
    catalogs: watch::Sender<Arc<Catalog>>,
    mut hold: Option<watch::Receiver<bool>>,
) {
    let mut states = group.watch();
    loop {
        if let Some(hold) = &mut hold {
            // A hold also ends when its sender is dropped.
            let _ = hold.wait_for(|is_held| !is_held).await;
        }
        let state = Arc::clone(&states.borrow_and_update());
        let previous = Arc::clone(&catalogs.borrow());
        if state.revision != previous.revision() || previous.cluster_settings().is_none() {
            catalogs.send_replace(Arc::new(Catalog::from_registry(&state, &previous)));
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// Identifies a client's request by its `request_id` and content. `None` if the client gave no id:
/// then each attempt is a request of its own.
pub fn idempotency_key(
    request_id: &[u8],
    request: &impl prost::Message,
) -> Result<Option<IdempotencyKey>, ApiError> {
    if request_id.is_empty() {
        return Ok(None);
    }
    let request_id = RequestId::from_bytes(request_id).map_err(|error| {
        ApiError::for_field(ErrorReason::InvalidRequest, "request_id", error.to_string())
    })?;
    Ok(Some(IdempotencyKey { request_id, digest: xxh3_64(&request.encode_to_vec()) }))
}

pub fn outcome_to_revision(outcome: RegistryOutcome) -> Result<Revision, ApiError> {
    match outcome {
        RegistryOutcome::Done { revision, .. } => Ok(revision),
        RegistryOutcome::Refused { refusals, .. } => {
            let first = refusals.into_iter().next();
            Err(first.map_or_else(
                || ApiError::internal("the registry refused without a reason"),
                ApiError::from,
            ))
        }
    }
}

fn api_error(error: ProposeError) -> ApiError {
    match error {
        ProposeError::TooLarge { .. } => ApiError::new(ErrorReason::TooLarge, error.to_string()),
        ProposeError::NeedsFormat(_) => {
            ApiError::new(ErrorReason::IncompatibleChange, error.to_string())
        }
        ProposeError::NoLeader | ProposeError::OutcomeUnknown => {
            ApiError::new(ErrorReason::NoGlobalQuorum, error.to_string())
        }
        ProposeError::Stopped(_) | ProposeError::InvalidResponse(_) => {
            ApiError::internal(error.to_string())
        }
    }
}
