//! Keeps erased keys out of the training sets of a view that finds its keys in a new place.
//!
//! Notices hide an erased key only in the fields that had the entity's keys at that time. The lists
//! contain only hashes, and readers must not get those, so a build has to blank the events first.

use crate::admin::monitoring::view_stats::ViewStatsHandler;
use datapath::error::ApiError;
use proto::reason::ErrorReason;
use registry::{Catalog, catalog::CatalogView};

/// `drafted` is the catalog of a trial.
pub(super) async fn check_are_blanked(
    view_stats: &ViewStatsHandler,
    view: &CatalogView,
    applied: &Catalog,
    drafted: Option<&Catalog>,
) -> Result<(), ApiError> {
    if !drafted.unwrap_or(applied).registry().has_unblanked_keys(&view.definition) {
        return Ok(());
    }
    let registry = applied.registry();
    let entity = &view.entity;
    for name in [&entity.name].into_iter().chain(&entity.part_of) {
        let erased = registry.entity(entity.project, name.as_str());
        if let Some(list) = erased.and_then(|erased| registry.erasure_list(erased))
            && view_stats.has_erased_keys(list.row_set()).await?
        {
            let (reason, advice) = if drafted.is_none() {
                (ErrorReason::NotReady, "wait for its build with `atoll view builds --wait`")
            } else {
                (ErrorReason::InvalidRequest, "apply the definitions, and wait for its build")
            };
            let message = format!(
                "view {} takes its key from a field that earlier erasures of {name} have not \
                 reached yet; {advice}",
                view.definition.label()
            );
            return Err(ApiError::new(reason, message));
        }
    }
    Ok(())
}
