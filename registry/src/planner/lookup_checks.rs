//! Checks each lookup field against its view, after both have got their changes.

use super::{draft::PlanDraft, lookup_types::describe_cycle};
use crate::{
    aggregation::EventField,
    state::{Registry, View},
    stream::{fields::name_field, lookups::FieldLookup},
};
use proto::{
    id::{FeatureId, ViewId},
    reason::ErrorReason,
    types::FeatureType,
};
use std::collections::{BTreeSet, VecDeque};

impl PlanDraft {
    pub(super) fn check_lookup_fields(&mut self) {
        // A view that was refused would only cause further errors here.
        if !self.plan.is_possible() {
            return;
        }
        let registry = self.registry.clone();
        for stream in registry.views.values() {
            let Some(state) = &stream.stream else { continue };
            for (id, field, lookup) in state.events.lookup_fields() {
                if let Some(problem) = describe_problem(&registry, stream, id, field, lookup) {
                    let object = name_field(&field.name, &stream.name);
                    let message = format!("{object}: {problem}");
                    self.refuse(ErrorReason::InvalidDefinition, &object, message);
                }
            }
        }
    }
}

fn describe_problem(
    registry: &Registry,
    stream: &View,
    id: FeatureId,
    field: &EventField,
    lookup: &FieldLookup,
) -> Option<String> {
    const RELEASE: &str = "let it look up another feature, or remove its `lookup` and give it the \
                           `type`, `erase_with` and `keys` that `atoll registry show` prints";
    let Some((view, feature)) = registry.find_looked_up(stream.project, lookup) else {
        return Some(format!("it looks up {lookup}, which therefore cannot be removed; {RELEASE}"));
    };
    let ty = view.features[usize::from(feature.0)].ty();
    if ty != FeatureType::Scalar(field.ty) {
        return Some(format!(
            "it stores {lookup} as {}, so that feature cannot become {ty}; {RELEASE}",
            field.ty.as_str()
        ));
    }
    let fields = &stream.events()?.fields;
    let is_key = |other: &&EventField| field.keys.values().any(|name| *name == other.name);
    if let Some(key_field) = fields.iter().filter(is_key).find(|other| other.is_derived()) {
        return Some(format!(
            "its join key is the derived field {}, but a lookup can use only fields that writers send",
            key_field.name
        ));
    }
    let [needed, held] = [stream, view].map(|own| registry.residencies.get(&own.residency));
    if held.is_some_and(|held| needed.is_none_or(|needed| !needed.is_subset(held))) {
        return Some(format!(
            "the stream would copy {lookup} into regions that do not hold that view; give the view \
             all `regions` of the stream"
        ));
    }
    if let Some(owner) = registry.find_copied_data(view, feature).and_then(|data| data.owner) {
        return Some(format!(
            "{lookup} can be a value of any {owner}, whose erasure could not find the copy; look up \
             a count, a sum or the key of that {owner} instead"
        ));
    }
    describe_feedback(registry, stream, id)
}

/// A load fills the fields that read the stream's own views in a second pass. Those views must
/// therefore be complete after the first one.
fn describe_feedback(registry: &Registry, stream: &View, start: FeatureId) -> Option<String> {
    let field_of = |(stream, id): (ViewId, FeatureId)| {
        Some(&registry.views.get(&stream)?.events()?.fields[usize::from(id.0)])
    };
    let find_feature =
        |place| registry.find_looked_up(stream.project, field_of(place)?.lookup.as_ref()?);
    let origin = (stream.id, start);
    let mut seen = BTreeSet::new();
    let mut paths = VecDeque::from([(origin, vec![field_of(origin)?.name.as_str()])]);
    while let Some((place, path)) = paths.pop_front() {
        let Some((view, feature)) = find_feature(place) else { continue };
        for next in list_lookups_read_by(registry, view, feature) {
            let name = field_of(next)?.name.as_str();
            let path = [&path[..], &[name]].concat();
            if next == origin {
                return Some(describe_cycle(&path));
            }
            if next.0 == stream.id
                && find_feature(next).is_some_and(|(view, _)| view.stream_id() == Some(stream.id))
            {
                return Some(format!(
                    "its feature depends on the field {name}, which looks up a view of the same \
                     stream, so no load could fill both; look up a feature that does not read {name}"
                ));
            }
            if seen.insert(next) {
                paths.push_back((next, path));
            }
        }
    }
    None
}

/// The stream and the id of each lookup field on which a feature depends.
fn list_lookups_read_by(
    registry: &Registry,
    view: &View,
    feature: FeatureId,
) -> Vec<(ViewId, FeatureId)> {
    let Some((stream, events)) = view.stream_id().zip(view.events()) else { return Vec::new() };
    let (computations, expressions) = (view.computations(), view.expressions());
    let entity = &registry.entities[&view.entity];
    let is_read = |id: &FeatureId| {
        view.list_features_reading(&[*id].into(), &computations, &expressions, entity)
            .contains(&feature)
    };
    events.lookup_fields().map(|(id, ..)| id).filter(is_read).map(|id| (stream, id)).collect()
}
