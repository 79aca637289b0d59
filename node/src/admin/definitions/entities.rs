//! Refuses to define an entity again, or to correct its key, in a way that would forget its erasures.
//!
//! An erasure list contains hashes, which cannot be converted for other keys or other shards. The
//! registry cannot refuse this itself, because only the shards know whether a list has entries.

use super::RegistryHandler;
use crate::admin::monitoring::view_stats::ViewStatsHandler;
use proto::{
    id::RowSetId,
    reason::{ErrorReason, RequestError},
};
use registry::{Registry, state::Entity};
use std::time::Duration;

const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

impl RegistryHandler {
    /// `next` is the draft of the registry after a change.
    pub(super) async fn refuse_forgotten_erasures(
        &self,
        present: &Registry,
        next: &Registry,
    ) -> Vec<RequestError> {
        let mut refusals = Vec::new();
        for entity in next.entities.values() {
            if !present.entities.contains_key(&entity.id) {
                refusals.extend(self.check_earlier_lists(entity, present).await.err());
            }
        }
        refusals.extend(self.view_stats.check_corrected_keys(present, next).await.err());
        refusals
    }

    async fn check_earlier_lists(
        &self,
        entity: &Entity,
        present: &Registry,
    ) -> Result<(), RequestError> {
        let own = present.erasure_list(entity).map(|list| list.row_set());
        for list in present.entity_lists() {
            let earlier = &list.entity;
            if (earlier.project, &earlier.name) != (entity.project, &entity.name)
                || Some(list.row_set()) == own
                || !self.view_stats.has_erased_keys(list.row_set()).await?
            {
                continue;
            }
            // If both definitions have erasures, one of them must remain possible.
            if let Some(own) = own
                && self.view_stats.has_erased_keys(own).await?
            {
                return Ok(());
            }
            let message = format!(
                "entity {} has erased keys, which Atoll could not recognize under other join keys, \
                 `shard_by` or `copies`; define it as before ({}), or choose another name and \
                 repeat the erasures",
                entity.name,
                earlier.describe_keys()
            );
            let object = format!("entity {}", entity.name);
            return Err(RequestError::for_field(ErrorReason::IncompatibleChange, &object, message));
        }
        Ok(())
    }
}

impl ViewStatsHandler {
    /// `next` is a draft of the registry.
    pub(crate) async fn check_corrected_keys(
        &self,
        present: &Registry,
        next: &Registry,
    ) -> Result<(), RequestError> {
        for (list, refusal) in present.list_corrected_keys(next) {
            if self.has_erased_keys(list).await? {
                return Err(refusal);
            }
        }
        Ok(())
    }

    pub(crate) async fn has_erased_keys(&self, list: RowSetId) -> Result<bool, RequestError> {
        let counts = self.count_shards(list, COUNT_TIMEOUT).await.map_err(|_| {
            let message = "a shard cannot tell whether an entity of these definitions has erased \
                           keys; see `atoll status`, and try again";
            RequestError::new(ErrorReason::NoPrimary, message)
        })?;
        Ok(counts.values().any(|(_, count)| count.rows > 0))
    }
}
