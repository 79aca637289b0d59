//! Says what a change of definitions means for streams: which views will be built, and which cannot.
//!
//! The registry cannot refuse a build itself, because only a node knows whether it has a default
//! store for its history.

use super::{RegistryHandler, responses};
use aggregate::{AggregateSchema, limits::LIST_STRING_BYTES};
use datapath::error::ApiError;
use proto::{
    id::ProjectId,
    name::Name,
    reason::{ErrorReason, RequestError},
};
use registry::{
    Registry, RegistryPlan,
    aggregation::{Computation, EventField},
    plan::shorten_list,
    state::View,
};
use std::collections::BTreeSet;
use wire::v1;

/// What to add to a plan.
#[derive(Debug, Default)]
pub(super) struct StreamReview {
    pub warnings: Vec<String>,
    pub refusals: Vec<RequestError>,
}

impl RegistryHandler {
    /// Reviews the projects that `plan` changes. `next` is the draft of the registry after the plan.
    pub(super) fn review_streams(
        &self,
        present: &Registry,
        next: &Registry,
        plan: &RegistryPlan,
    ) -> StreamReview {
        let projects: BTreeSet<_> = plan
            .changes
            .iter()
            .filter_map(|change| next.project(change.project.as_str()))
            .collect();
        self.review_projects(present, next, plan, &projects)
    }

    /// Like [`Self::review_streams`], for projects that the plan need not change.
    pub(super) fn review_projects(
        &self,
        present: &Registry,
        next: &Registry,
        plan: &RegistryPlan,
        projects: &BTreeSet<ProjectId>,
    ) -> StreamReview {
        let mut review = StreamReview::default();
        if !plan.is_possible() {
            return review;
        }
        // The draft lacks the erasure lists of its new entities.
        let mut with_lists = next.clone();
        with_lists.add_erasure_lists(present.next_ids.entity);
        for view in next.declared_views().filter(|view| projects.contains(&view.project)) {
            review.warnings.extend(describe_short_history(present, view));
            review.warnings.extend(describe_new_text_lists(present, view));
            if view.stream.is_some() && present.stored_view(view.id).is_none() {
                review.warnings.extend(describe_surviving_fields(next, view));
            }
            if let Some(region) = self.find_region_without_store(next, view) {
                review.warnings.extend(describe_slow_erasure(present, &with_lists, view, region));
            }
            // A view that is created with its stream needs no build.
            if let Some(stream) = view.stream_id().and_then(|id| present.stored_view(id)) {
                review.add_view(present, view, self.find_region_without_store(present, stream));
            }
        }
        review
    }

    /// Refuses a change that would build this view, or the views of this stream, without a history.
    pub fn check_can_build(&self, view: &View) -> Result<(), RequestError> {
        let catalog = self.catalog();
        let region = self.find_region_without_store(catalog.registry(), view);
        region.map_or(Ok(()), |region| Err(missing_store_error(view, region)))
    }

    fn find_region_without_store<'a>(
        &self,
        registry: &'a Registry,
        view: &View,
    ) -> Option<&'a Name> {
        if self.has_default_store {
            return None;
        }
        let regions = registry.residency_regions(view.residency).into_iter();
        let mut settings = regions.map(|region| &registry.regions[&region].settings);
        settings.find(|settings| settings.objects.is_none()).map(|settings| &settings.name)
    }
}

impl StreamReview {
    /// Fails if anything is refused. The error names the line in `files`.
    pub fn check(&self, files: &[v1::DefinitionFile]) -> Result<(), ApiError> {
        if self.refusals.is_empty() {
            return Ok(());
        }
        Err(responses::refusals_to_error(self.refusals.clone(), files))
    }

    fn add_view(&mut self, present: &Registry, view: &View, region_without_store: Option<&Name>) {
        let generations = present.generations.get(&view.id);
        let served = generations.and_then(|generations| generations.served_build());
        let built = served.map_or_default(|build| build.computations.as_slice());
        if !built.is_empty() && served.is_some_and(|build| view.can_be_served_by(build)) {
            return;
        }
        let defined = view.computations();
        let is_changed = present.views.get(&view.id).is_none_or(|old| {
            old.computations() != defined
                || !view.has_same_expressions(&defined, &old.expressions())
        });
        let is_corrected = !defined.starts_with(built)
            || served.is_some_and(|build| !view.has_same_expressions(built, &build.expressions));
        let label = view.label();
        let added = view.features.iter().skip(built.len());
        let added: Vec<_> = added.map(|feature| feature.name.as_str()).collect();
        if let Some(region) = region_without_store.filter(|_| is_changed) {
            if built.is_empty() {
                self.warnings.push(format!(
                    "view {label} will start empty, without the earlier events of region {region}, \
                     because that region has no object store and thus no history"
                ));
            } else if !is_corrected {
                self.warnings.push(format!(
                    "view {label} will report {} as UNAVAILABLE until its longest window has \
                     passed, because region {region} has no object store and thus no history",
                    shorten_list(&added.join(", "))
                ));
            } else {
                self.refusals.push(missing_store_error(view, region));
            }
            return;
        }

        let mut effects = Vec::new();
        if !added.is_empty() {
            effects.push(format!("report {} as UNAVAILABLE", shorten_list(&added.join(", "))));
        }
        if is_corrected {
            effects.push("return the corrected features as they were defined before".to_owned());
        }
        let verb = if is_changed { "will be" } else { "is still being" };
        self.warnings.push(format!(
            "view {label} {verb} built from its history. Until the build is done, lookups \
             {}; `atoll view builds` shows the progress",
            effects.join(", and ")
        ));
    }
}

/// Warns of a new window that reaches further back than its stream has kept events.
fn describe_short_history(present: &Registry, view: &View) -> Option<String> {
    let stream = present.stored_view(view.stream_id()?)?;
    let feature = view.features.iter().find(|feature| match &feature.computation {
        Some(Computation::Window(computed)) => Some(computed.window.duration()) > stream.history(),
        Some(Computation::Ratio(_)) | None => false,
    })?;
    Some(format!(
        "view {} has kept its events for only {}, so {} may undercount until its window has \
         filled; add the earlier events with `atoll load`",
        view.label(),
        stream.settings.history,
        feature.name
    ))
}

/// Warns of the lists that begin to depend on the length of a text.
fn describe_new_text_lists(present: &Registry, view: &View) -> Option<String> {
    let find_text_lists = |view: &View| -> BTreeSet<_> {
        let schema = view.aggregate_schema().ok().flatten();
        schema.iter().flat_map(AggregateSchema::text_lists).collect()
    };
    let known = present.views.get(&view.id).map(|before| find_text_lists(before));
    let added = &find_text_lists(view) - &known.unwrap_or_default();
    let names: Vec<_> =
        added.iter().map(|id| view.features[usize::from(id.0)].name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "view {} will leave an event out of {} if its text has more than the \
             {LIST_STRING_BYTES} bytes that a list keeps; other features still count the event",
            view.label(),
            shorten_list(&names.join(", "))
        )
    })
}

fn missing_store_error(view: &View, region: &Name) -> RequestError {
    let object = view.object_name();
    let message = format!(
        "{object}: this change needs a build from the history, but region {region} has no \
         object store, so the present totals would be lost; define a new view, which starts empty. \
         To keep a history from now on, run `atoll region set-object-store`"
    );
    RequestError::for_field(ErrorReason::IncompatibleChange, &object, message)
}

/// Warns of a view that begins to depend on builds for erasures, although a region has no history.
fn describe_slow_erasure(
    present: &Registry,
    next: &Registry,
    view: &View,
    region: &Name,
) -> Option<String> {
    let rules = next.erasure_rules_needing_build(view);
    let before = present.views.get(&view.id);
    let known_count = before.map_or(0, |before| present.erasure_rules_needing_build(before).len());
    let mut entities: Vec<_> = rules.iter().map(|rule| rule.list.entity.name.as_str()).collect();
    entities.dedup();
    (rules.len() > known_count).then(|| {
        format!(
            "view {} loses the values of an erased {} only with a build, which takes as long as \
             its longest window, because region {region} has no object store. If that is more than \
             a third of `store.erase_within`, each erasure can make features UNAVAILABLE until \
             then; run `atoll region set-object-store`",
            view.label(),
            entities.join(" or ")
        )
    })
}

/// A time and an item can still identify a person, so the author should check what remains.
fn describe_surviving_fields(registry: &Registry, stream: &View) -> Vec<String> {
    let fields = stream.events().map_or_default(|events| events.fields.as_slice());
    let names: BTreeSet<_> = fields.iter().filter_map(|field| field.erase_with.as_ref()).collect();
    let describe = |name: &Name| {
        let keys = &registry.entity(stream.project, name.as_str())?.keys;
        let is_erased_with = |field: &&EventField| field.erase_with.as_ref() == Some(name);
        let is_key = |field: &Name| {
            fields.iter().filter(is_erased_with).any(|erased| {
                keys.iter().any(|key| erased.keys.get(&key.name).unwrap_or(&key.name) == field)
            })
        };
        let surviving = fields.iter().filter(|field| {
            field.expression.is_none() && !is_erased_with(field) && !is_key(&field.name)
        });
        let surviving: Vec<_> =
            ["event_time"].into_iter().chain(surviving.map(|field| field.name.as_str())).collect();
        Some(format!(
            "in stream {}, the events of an erased {name} keep {}",
            stream.name,
            surviving.join(", ")
        ))
    };
    names.into_iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use registry::{OmittedObjects, parse_yaml, testing::catalog_with};

    const NEWS: &str = "
project: news
entities: [{ name: user, keys: [{ name: id, type: int64 }] }]
streams: [{ name: activity, fields: [{ name: id, type: int64 }] }]
views:
  - name: visits
    entity: user
    stream: activity
    features: [{ name: total, aggregate: count, window: 1h }]
";

    fn review_without_store(yaml: &str) -> StreamReview {
        let catalog = catalog_with(&["eu"], NEWS);
        let files = parse_yaml("news.yaml", yaml).unwrap();
        let (_, next) = catalog.registry().draft(&files, OmittedObjects::Keep);
        let view = next.views.values().next_back().unwrap();
        let mut review = StreamReview::default();
        review.add_view(catalog.registry(), view, Some(&Name::new("eu").unwrap()));
        review
    }

    #[test]
    fn without_an_object_store_a_new_view_starts_empty_and_a_correction_is_refused() {
        let added = review_without_store(&NEWS.replace("visits", "views"));
        assert!(added.refusals.is_empty() && added.warnings[0].contains("will start empty"));
        let corrected = review_without_store(&NEWS.replace("1h", "2h"));
        assert!(corrected.refusals[0].message.contains("region eu has no object store"));
        let ratio = review_without_store(
            &NEWS.replace("1h }", "1h }, { name: one, ratio: [total, total] }"),
        );
        assert!(ratio.refusals.is_empty() && ratio.warnings.is_empty(), "{ratio:?}");
    }
}
