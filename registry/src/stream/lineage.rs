//! Follows the features of a view through the derived fields of its stream, for people to read.

use super::{StreamDefinition, fields::StreamField, lookups::FieldLookup};
use crate::definition::{FeatureDefinition, ViewDefinition};
use proto::name::Name;
use serde::Serialize;
use std::fmt;

/// An expression field or a lookup field, with the fields from which it is derived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DerivedField {
    pub name: Name,
    #[serde(flatten)]
    pub derivation: Derivation,
    pub inputs: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Derivation {
    Expression(String),
    Lookup(FieldLookup),
}

impl fmt::Display for DerivedField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, derivation, inputs } = self;
        match derivation {
            Derivation::Expression(text) => write!(f, "{name} = {}", text.trim()),
            Derivation::Lookup(lookup) if inputs.is_empty() => write!(f, "{name} is {lookup}"),
            Derivation::Lookup(lookup) => write!(f, "{name} is {lookup} of {}", inputs.join(", ")),
        }
    }
}

impl DerivedField {
    fn new(field: &StreamField) -> Option<Self> {
        let (derivation, names) = if let Some(text) = &field.expression {
            (Derivation::Expression(text.clone()), expression::list_names(text))
        } else {
            let key_fields = field.keys.values().map(Name::as_str).collect();
            (Derivation::Lookup(field.lookup.clone()?), key_fields)
        };
        let mut inputs = Vec::new();
        for name in names.into_iter().map(str::to_owned) {
            if !inputs.contains(&name) {
                inputs.push(name);
            }
        }
        Some(Self { name: field.name.clone(), derivation, inputs })
    }
}

impl ViewDefinition {
    /// The fields that a feature names in `of` and `where`, or that the operands of a ratio name.
    pub fn list_field_names<'a>(&'a self, feature: &'a FeatureDefinition) -> Vec<&'a str> {
        let is_operand = |other: &&FeatureDefinition| {
            let mut operands = feature.ratio.iter().flatten();
            operands.any(|name| other.name == *name || other.renamed_from.contains(name))
        };
        let parts = self.features.iter().filter(is_operand).chain([feature]);
        parts
            .flat_map(|part| {
                part.of.as_deref().into_iter().chain(part.filters.keys().map(Name::as_str))
            })
            .collect()
    }
}

impl StreamDefinition {
    /// The derived fields that some features of a view depend on, in the order of the stream. Both
    /// definitions are those of the registry, and `join_keys` are those of the view's entity.
    pub fn trace_fields<'a>(
        &self,
        view: &'a ViewDefinition,
        join_keys: impl IntoIterator<Item = &'a str>,
        features: impl IntoIterator<Item = &'a FeatureDefinition>,
    ) -> Vec<DerivedField> {
        let key_fields =
            join_keys.into_iter().map(|key| view.keys.get(key).map_or(key, Name::as_str));
        let named = features.into_iter().flat_map(|feature| view.list_field_names(feature));
        let mut unread: Vec<_> = key_fields.chain(named).map(str::to_owned).collect();
        let mut derived: Vec<_> =
            self.fields.iter().filter_map(DerivedField::new).map(|field| (field, false)).collect();
        while let Some(name) = unread.pop() {
            let found = derived.iter_mut().find(|(field, _)| field.name.as_str() == name);
            if let Some((field, is_used @ false)) = found {
                *is_used = true;
                unread.extend(field.inputs.iter().cloned());
            }
        }
        derived.into_iter().filter(|(_, is_used)| *is_used).map(|(field, _)| field).collect()
    }
}
