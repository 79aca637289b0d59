//! Lets consistency tokens cover the switch to a view's new rows.
//!
//! A switch is a change of the registry, so no position in a shard's log shows it. Each response
//! therefore adds the revision of its project's last switch to its token. A gateway that gets a
//! token with a later revision than its own must not answer as if its rows were current.

use crate::error::ApiError;
use bytes::Bytes;
use proto::{
    id::{ProjectId, Revision},
    reason::ErrorReason,
    token::ConsistencyToken,
};
use registry::Catalog;

/// Other steps refuse a token that cannot be decoded, so it is ignored here.
fn decode(token: &[u8], catalog: &Catalog) -> Option<ConsistencyToken> {
    if token.is_empty() {
        return Some(ConsistencyToken::default());
    }
    ConsistencyToken::decode(token, catalog.cluster_settings()?.id).ok()
}

/// Adds the last switch in a project to the encoded token of a response.
pub fn record_last_switch(token: &mut Bytes, catalog: &Catalog, project: ProjectId) {
    if let Some(switch) = catalog.last_switch_in(project)
        && let Some(cluster) = catalog.cluster_settings()
        && let Some(mut decoded) = decode(token, catalog)
    {
        decoded.record_switch(switch.revision);
        *token = decoded.encode(cluster.id).into();
    }
}

/// Returns the revision of the switch that a request's token names, if `catalog` is older.
pub fn find_missed_switch(token: &[u8], catalog: &Catalog) -> Option<Revision> {
    decode(token, catalog)?.last_switch().filter(|switch| *switch > catalog.revision())
}

/// The error `STALE` for a lookup whose token names a switch that `catalog` lacks.
pub fn missed_switch_error(switch: Revision, catalog: &Catalog) -> ApiError {
    let message = format!(
        "the consistency token has seen a view switch to new rows at revision {switch} of the \
         registry, but this gateway only knows revision {}; try again or ask another gateway, or \
         use on_stale: serve",
        catalog.revision()
    );
    ApiError::new(ErrorReason::Stale, message)
}
