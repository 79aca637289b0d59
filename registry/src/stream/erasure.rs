//! What the erasure of a key does to the events of a stream, and to the features that read them.

use super::{
    Stream,
    fields::{FieldExpressions, name_field},
};
use crate::{
    aggregation::{Computation, EventField},
    erasure_list::ErasureList,
    state::{Entity, Registry, View, feature_id},
};
use aggregate::Operand;
use proto::{
    id::{FeatureId, RowSetId},
    name::Name,
    reason::{ErrorReason, RequestError},
};
use std::{collections::BTreeSet, sync::Arc};

/// What erasing a key of one entity does to the events that have the key in certain fields.
#[derive(Debug, Clone)]
pub struct ErasureRule {
    pub list: Arc<ErasureList>,
    /// How the history marks the rule's notices: `customer`, or `customer(seller_id)` if the fields
    /// have other names than the join keys.
    pub label: String,
    /// The fields with the entity's join keys, in the entity's order.
    pub key_fields: Vec<FeatureId>,
    /// The stored fields that contain the key, or from which expressions compute it.
    pub key_inputs: BTreeSet<FeatureId>,
    /// The stored fields that become null: the inputs of the key, and those with `erase_with`.
    pub blanked_fields: BTreeSet<FeatureId>,
}

impl ErasureRule {
    pub fn has_computed_key(&self) -> bool {
        !self.key_fields.iter().all(|field| self.key_inputs.contains(field))
    }
}

impl View {
    /// The features whose values can change if these event fields do, given the computations of the
    /// view's first features and the expressions of its stream.
    pub fn list_features_reading(
        &self,
        fields: &BTreeSet<FeatureId>,
        computations: &[Computation],
        expressions: &FieldExpressions,
        entity: &Entity,
    ) -> BTreeSet<FeatureId> {
        let Some(events) = self.events().filter(|_| !fields.is_empty()) else {
            return BTreeSet::new();
        };
        let fields = events.with_dependents(fields, expressions);
        let changed = fields.iter().filter_map(|field| events.fields.get(usize::from(field.0)));
        let names: BTreeSet<_> = changed.map(|field| field.name.as_str()).collect();
        let loses_key = self.find_key_fields(entity).iter().flatten().any(|id| fields.contains(id));
        let schema = self.schema_of(computations).ok();
        // Lists that are lined up all skip an event in which one of their fields is null.
        let loses_entries = |feature: FeatureId| {
            let mut columns = schema.iter().flat_map(|schema| schema.list_columns(feature));
            columns.any(|column| matches!(column, Operand::Field(id) if fields.contains(&id)))
        };
        (0..computations.len())
            .map(feature_id)
            .filter(|id| {
                loses_key || loses_entries(*id) || self.reads_any_of(*id, &names, computations)
            })
            .collect()
    }

    fn reads_any_of(
        &self,
        feature: FeatureId,
        fields: &BTreeSet<&str>,
        computations: &[Computation],
    ) -> bool {
        match computations.get(usize::from(feature.0)) {
            Some(Computation::Window(computation)) => {
                let filtered = computation.filters.keys().map(Name::as_str);
                filtered.chain(computation.of.as_deref()).any(|name| fields.contains(name))
            }
            Some(Computation::Ratio(operands)) => operands
                .iter()
                .filter_map(|name| self.feature(name))
                .any(|(operand, _)| self.reads_any_of(operand, fields, computations)),
            None => false,
        }
    }
}

impl Registry {
    /// One rule for each set of fields that has the join keys of an entity of the project, and
    /// one for the stream's deletion list. The rules of one list are adjacent. A private stream has
    /// only the rules for its owner's keys.
    pub fn erasure_rules(&self, stream: &View) -> Vec<ErasureRule> {
        let Some(state) = &stream.stream else { return Vec::new() };
        if let Some(entity) = &state.owner_entity {
            return self.rules_of_private_stream(stream, state, entity);
        }
        let mut lists: Vec<_> =
            self.entity_lists().filter(|list| list.entity.project == stream.project).collect();
        if let Some(deletions) = self.deletion_list(stream) {
            // Equal rules are adjacent, as they are in a private stream.
            let of_entity = lists.iter().position(|list| list.entity.name == deletions.entity.name);
            lists.insert(of_entity.unwrap_or(0), deletions);
        }
        let mut rules = Vec::new();
        for list in lists {
            // A deletion concerns only the view whose keys have their own names.
            let sets = match list.view {
                Some(_) => Vec::from_iter(state.events.find_key_fields(&list.entity)),
                None => state.list_key_fields(&list.entity),
            };
            rules.extend(sets.into_iter().map(|fields| self.new_rule(state, list, fields)));
        }
        rules
    }

    fn new_rule(
        &self,
        stream: &Stream,
        list: &Arc<ErasureList>,
        key_fields: Vec<FeatureId>,
    ) -> ErasureRule {
        let Stream { events, ids, .. } = stream;
        let entity = &list.entity;
        // Erasing a pair such as (user, category) blanks the user's key too. A later erasure of
        // the user could not find these events, so the user's fields have to go now.
        // A field with `erase_with` can in turn be the key of another entity, such as a session.
        let loses_its_key = |field: &EventField, blanked: &BTreeSet<FeatureId>| {
            let Some(name) = &field.erase_with else { return false };
            let owner = self.entity(entity.project, name.as_str());
            let owners = owner.into_iter().chain([entity]).filter(|owner| owner.name == *name);
            let sets =
                owners.filter_map(|owner| events.find_renamed_key_fields(owner, &field.keys));
            sets.flatten().any(|key_field| blanked.contains(&key_field))
        };
        let key_inputs =
            events.list_stored_inputs(key_fields.iter().copied().collect(), &events.expressions());
        let mut blanked_fields = key_inputs.clone();
        let mut has_grown = true;
        while has_grown {
            has_grown = false;
            for (id, field) in events.stored_fields() {
                if loses_its_key(field, &blanked_fields) {
                    has_grown |= blanked_fields.insert(id);
                }
            }
        }
        // Without their id, the copies of an event would all count.
        if ids.as_ref().is_some_and(|ids| blanked_fields.contains(&ids.field)) {
            blanked_fields.extend(events.stored_fields().map(|(id, _)| id));
        }
        let label = if events.find_key_fields(entity).as_ref() == Some(&key_fields) {
            entity.name.to_string()
        } else {
            let name_of = |id: &FeatureId| events.fields[usize::from(id.0)].name.as_str();
            let names: Vec<_> = key_fields.iter().map(name_of).collect();
            format!("{}({})", entity.name, names.join(","))
        };
        ErasureRule { list: Arc::clone(list), label, key_fields, key_inputs, blanked_fields }
    }

    /// The lists whose keys an expression computes that `next` corrects, each with the refusal that
    /// is due if the list has entries. Their events could no longer be found and blanked.
    pub fn list_corrected_keys(&self, next: &Self) -> Vec<(RowSetId, RequestError)> {
        let mut found = Vec::new();
        for stream in self.views.values() {
            let Some(state) = &stream.stream else { continue };
            let expressions = state.events.expressions();
            let corrected = next
                .views
                .get(&stream.id)
                .map_or_default(|new| new.list_corrected_fields(&expressions));
            if corrected.is_empty() {
                continue;
            }
            for rule in self.erasure_rules(stream) {
                let read = state
                    .events
                    .with_inputs(rule.key_fields.iter().copied().collect(), &expressions);
                let Some(id) = read.intersection(&corrected).next() else { continue };
                let object = name_field(&state.events.fields[usize::from(id.0)].name, &stream.name);
                let message = format!(
                    "{object} gives the key of {}, which has erased keys that another expression \
                     would not find; add a field with another name",
                    rule.list.entity.name
                );
                let refusal =
                    RequestError::for_field(ErrorReason::IncompatibleChange, object, message);
                found.push((rule.list.row_set(), refusal));
            }
        }
        found
    }

    /// The erasures that reach a view only through a build, because the view reads a blanked field
    /// without being keyed by the erased key. An example is the list of an article's last readers.
    pub fn erasure_rules_needing_build(&self, view: &View) -> Vec<ErasureRule> {
        if view.private_stream_id().is_some() {
            return Vec::new();
        }
        let stream = view.stream_id().and_then(|id| self.stored_view(id));
        let Some((stream, entity)) = stream.zip(self.entities.get(&view.entity)) else {
            return Vec::new();
        };
        // After a correction, the stored totals may read fields that the definition does not.
        let generations = self.generations.get(&view.id).into_iter();
        let builds = generations.flat_map(|generations| generations.builds.values());
        let (computations, expressions) = (view.computations(), view.expressions());
        let mut variants: Vec<_> =
            builds.map(|build| (&build.computations, &build.expressions)).collect();
        variants.push((&computations, &expressions));
        variants.dedup();
        let own_list = self.erasure_list(entity);
        let deletion_lists = self.deletion_row_sets(view);
        let removes_rows = |rule: &ErasureRule| {
            let list = rule.list.row_set();
            let is_own_list = own_list
                .is_some_and(|own| own.row_set() == list || own.owner == Some(list))
                || deletion_lists.contains(&list);
            // Without its inputs, an expression may give another key, as `coalesce` does.
            is_own_list
                && !rule.has_computed_key()
                && view.find_key_fields(&rule.list.entity).as_ref() == Some(&rule.key_fields)
        };
        let is_read = |rule: &ErasureRule| {
            variants.iter().any(|(computations, expressions)| {
                let fields = &rule.blanked_fields;
                !view.list_features_reading(fields, computations, expressions, entity).is_empty()
            })
        };
        let mut rules = self.erasure_rules(stream);
        rules.retain(|rule| !removes_rows(rule) && is_read(rule));
        rules
    }
}
