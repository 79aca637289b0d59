//! The fields of a stream: those that events store, and those that expressions compute.
//!
//! An expression field has an id like any other, but no event stores its value. So a
//! corrected expression changes the past too, and each generation of a view keeps the expressions
//! that it was built with.

use super::lookups::FieldLookup;
use crate::{
    aggregation::{Computation, EventField, EventsDefinition},
    checks::Checks,
    schema,
    state::{View, feature_id},
};
use expression::{EventProgram, FieldError, FieldSource};
use proto::{id::FeatureId, name::Name, types::ScalarType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// One field of events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "EventField", extend("anyOf" = [{ "required": ["type"] }, { "required": ["expression"] }, { "required": ["lookup"] }]))]
pub struct StreamField {
    /// The name of the field.
    #[schemars(schema_with = "schema::name")]
    pub name: Name,
    /// The type, such as `int64` or `string`. Lists and vectors are not possible. An expression field or a lookup field needs none.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::scalar_type")]
    pub ty: Option<ScalarType>,
    /// In a stream: computes the field from `event_time` and the other fields, as in `quantity * price`. Writers do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expression: Option<String>,
    /// In a stream: the feature that Atoll reads for each event that it accepts, as in `article:department`. Writers do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub lookup: Option<FieldLookup>,
    /// The field of a record, such as `stats.dwell_ms`; the field of the same name by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// In a stream: the entity whose erasure also blanks this field, such as the user who owns a device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::optional_name")]
    pub erase_with: Option<Name>,
    /// The field for each join key of `erase_with` or `lookup`; the field of the same name by default.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::fields")]
    pub keys: BTreeMap<Name, Name>,
    /// In a stream: what its values must be like. A load that fails the checks is refused; `{}` removes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checks: Option<Checks>,
}

/// How a refusal names a field, so that its line in the file can be found.
pub(crate) fn name_field(field: &Name, stream: &Name) -> String {
    format!("field {field} of stream {stream}")
}

impl StreamField {
    pub(crate) fn object_name(&self, stream: &Name) -> String {
        name_field(&self.name, stream)
    }

    pub(crate) fn with_type(self, ty: ScalarType) -> EventField {
        let Self { name, expression, lookup, field, erase_with, keys, checks, .. } = self;
        EventField { name, ty, expression, lookup, field, erase_with, keys, checks }
    }
}

impl From<EventField> for StreamField {
    fn from(stored: EventField) -> Self {
        let EventField { name, ty, expression, lookup, field, erase_with, keys, checks } = stored;
        Self { name, ty: Some(ty), expression, lookup, field, erase_with, keys, checks }
    }
}

impl EventField {
    /// Whether Atoll supplies the values of live events, so that writers do not send them.
    pub const fn is_derived(&self) -> bool {
        self.expression.is_some() || self.lookup.is_some()
    }
}

/// The text of each expression field at some time.
pub type FieldExpressions = BTreeMap<FeatureId, String>;

impl EventsDefinition {
    fn fields_with_ids(&self) -> impl Iterator<Item = (FeatureId, &EventField)> {
        self.fields.iter().enumerate().map(|(index, field)| (feature_id(index), field))
    }

    /// The fields that events store: those that writers send, and the lookup fields.
    pub fn stored_fields(&self) -> impl Iterator<Item = (FeatureId, &EventField)> {
        self.fields_with_ids().filter(|(_, field)| field.expression.is_none())
    }

    pub fn is_computed(&self, field: FeatureId) -> bool {
        self.fields[usize::from(field.0)].expression.is_some()
    }

    /// The expressions as they are defined now.
    pub fn expressions(&self) -> FieldExpressions {
        let fields = self.fields_with_ids();
        fields.filter_map(|(id, field)| Some((id, field.expression.clone()?))).collect()
    }

    /// Returns `None` if there is nothing to compute.
    pub fn compile(
        &self,
        expressions: &FieldExpressions,
    ) -> Result<Option<Arc<EventProgram>>, FieldError> {
        if expressions.is_empty() {
            return Ok(None);
        }
        let sources = self.fields_with_ids().filter_map(|(id, field)| {
            let source = match field.expression {
                Some(_) => FieldSource::Expression(expressions.get(&id)?),
                None => FieldSource::Stored(field.ty),
            };
            Some((id, field.name.as_str(), source))
        });
        Ok(Some(Arc::new(EventProgram::compile(&sources.collect::<Vec<_>>())?)))
    }

    /// The fields that an expression names.
    pub fn list_inputs(&self, expression: &str) -> BTreeSet<FeatureId> {
        let names = expression::list_names(expression);
        let named =
            self.fields_with_ids().filter(|(_, field)| names.contains(&field.name.as_str()));
        named.map(|(id, _)| id).collect()
    }

    /// Adds all fields from which these are computed, also indirectly.
    pub fn with_inputs(
        &self,
        mut fields: BTreeSet<FeatureId>,
        expressions: &FieldExpressions,
    ) -> BTreeSet<FeatureId> {
        let mut unread: Vec<_> = fields.iter().copied().collect();
        while let Some(field) = unread.pop() {
            if let Some(text) = expressions.get(&field) {
                let inputs = self.list_inputs(text).into_iter();
                unread.extend(inputs.filter(|input| fields.insert(*input)));
            }
        }
        fields
    }

    /// The stored fields that must be read to get the values of these fields.
    pub fn list_stored_inputs(
        &self,
        fields: BTreeSet<FeatureId>,
        expressions: &FieldExpressions,
    ) -> BTreeSet<FeatureId> {
        let mut inputs = self.with_inputs(fields, expressions);
        inputs.retain(|field| !self.is_computed(*field));
        inputs
    }

    /// Adds all fields that are computed from these, also indirectly.
    pub(crate) fn with_dependents(
        &self,
        fields: &BTreeSet<FeatureId>,
        expressions: &FieldExpressions,
    ) -> BTreeSet<FeatureId> {
        let depends =
            |id: &&FeatureId| !self.with_inputs([**id].into(), expressions).is_disjoint(fields);
        expressions.keys().filter(depends).chain(fields).copied().collect()
    }
}

impl View {
    /// The expressions of a stream, or of a view's stream, as they are defined now.
    pub fn expressions(&self) -> FieldExpressions {
        self.events().map_or_default(EventsDefinition::expressions)
    }

    /// Whether features with these computations, and the view's keys, read no field that has been
    /// corrected since the stream had the `earlier` expressions.
    pub fn has_same_expressions(
        &self,
        computations: &[Computation],
        earlier: &FieldExpressions,
    ) -> bool {
        let corrected = self.list_corrected_fields(earlier);
        if corrected.is_empty() {
            return true;
        }
        let Some(events) = self.events() else { return true };
        let mut read = self.schema_of(computations).map_or_default(|schema| schema.used_fields());
        let key_fields = self.key_sources().values();
        read.extend(key_fields.filter_map(|name| Some(events.find_field(name.as_str()).ok()?.0)));
        events.with_inputs(read, earlier).is_disjoint(&corrected)
    }

    /// The fields that have another expression now.
    pub(crate) fn list_corrected_fields(&self, earlier: &FieldExpressions) -> BTreeSet<FeatureId> {
        let text_of =
            |id: FeatureId| self.events()?.fields.get(usize::from(id.0))?.expression.as_ref();
        earlier.iter().filter(|(id, text)| text_of(**id) != Some(text)).map(|(id, _)| *id).collect()
    }
}
