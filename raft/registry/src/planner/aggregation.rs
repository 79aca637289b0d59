//! Aggregate views. A version accepts a new feature only if its rows already have all that the feature
//! needs, because the events themselves are not kept.

use super::{
    super::{
        aggregation::{Aggregation, Computation},
        definition::ViewDefinition,
        state::View,
    },
    draft::PlanDraft,
};
use aggregate::limits::PARTIAL_BYTES;
use proto::{id::ViewId, limits::MAX_FUTURE, reason::ErrorReason, version::OrderBy};
use std::time::Duration;

impl PlanDraft {
    /// Makes a new view an aggregate view, if its definition has events.
    pub(super) fn add_aggregation(
        &mut self,
        view: &mut View,
        definition: &ViewDefinition,
        object: &str,
    ) {
        let Some(events) = definition.events.clone() else {
            return;
        };
        let overlay = self.registry.next_ids.view;
        self.registry.next_ids.view = ViewId(overlay.0 + 1);
        view.order_by = OrderBy::WriteTime;
        view.aggregation = Some(Aggregation { events, overlay, retention: Duration::ZERO });
        let schema = view.aggregate_schema().ok().flatten().expect("the file was validated");
        let settings = self.registry.cluster_settings.as_ref();
        let max_future =
            settings.map_or(MAX_FUTURE, |it| Duration::from_millis(it.max_future_millis));
        view.aggregation.iter_mut().for_each(|it| it.retention = schema.retention(max_future));
        let bytes = schema.max_partial_bytes(max_future);
        if bytes > PARTIAL_BYTES {
            let message = format!(
                "{object}: what one region stores for a key could grow to {bytes} bytes, and the limit is {PARTIAL_BYTES}; \
                 move lists or long windows to a view of their own, or lower `n`"
            );
            self.refuse(ErrorReason::InvalidDefinition, object, message);
        }
    }

    /// Refuses to change the events of a view, or how its present features are computed. Returns whether
    /// they are the same.
    pub(super) fn check_same_computations(
        &mut self,
        present: &View,
        definition: &ViewDefinition,
        object: &str,
    ) -> bool {
        let events = present.aggregation.as_ref().map(|it| &it.events);
        if events != definition.events.as_ref() {
            self.require_new_version(present, object, "its `events` cannot change".into());
            return false;
        }
        let Some(events) = events else {
            return true;
        };
        let changed = definition.features.iter().find_map(|feature| {
            let mut names = [&feature.name].into_iter().chain(&feature.renamed_from);
            let old: Computation = names.find_map(|name| present.find_computation(name))?;
            let new = definition.find_computation(&feature.name)?;
            let is_same = events.resolve(&old, |name| present.find_computation(name))
                == events.resolve(&new, |name| definition.find_computation(name));
            (!is_same).then(|| format!("{} is {old}, and cannot become {new}", feature.name))
        });
        changed.map(|reason| self.require_new_version(present, object, reason)).is_none()
    }

    /// Refuses new features that the rows of a view cannot provide.
    pub(super) fn check_same_state(&mut self, present: &View, view: &View, object: &str) {
        if let (Ok(Some(before)), Ok(Some(after))) =
            (present.aggregate_schema(), view.aggregate_schema())
            && !before.has_same_state(&after)
        {
            let reason =
                "a new feature needs a total, window or list that the view has not kept so far";
            self.require_new_version(present, object, reason.into());
        }
    }
}
