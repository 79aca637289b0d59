//! Lookup fields, whose values are features of other views.
//!
//! The gateway or the Kafka reader that accepts an event reads them once, and the event stores them
//! like the fields that were sent. Builds, other regions and training sets thus need not read a view.

use super::Stream;
use crate::{
    aggregation::{Computation, EventField, EventsDefinition},
    reference::{FeatureReference, ViewReference},
    state::{Entity, Registry, View, feature_id},
};
use aggregate::AggregateFunction;
use proto::{
    id::{FeatureId, ProjectId},
    name::Name,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, sync::Arc};

/// The feature that a field reads. In the registry, it always has the version of its view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct FieldLookup {
    pub view: ViewReference,
    pub feature: Name,
}

impl TryFrom<String> for FieldLookup {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.parse() {
            Ok(FeatureReference { view, feature: Some(feature), .. }) => Ok(Self { view, feature }),
            Ok(_) | Err(_) => Err(format!(
                "a `lookup` names one feature, as view:feature or view@version:feature, not {text:?}"
            )),
        }
    }
}

impl From<FieldLookup> for String {
    fn from(lookup: FieldLookup) -> Self {
        lookup.to_string()
    }
}

impl fmt::Display for FieldLookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.view, self.feature)
    }
}

/// Whose data a lookup copies into its events, besides that of the key which it reads.
#[derive(Default)]
pub(crate) struct CopiedData<'a> {
    /// The entities of which the value is the whole key. Their erasures can find it.
    pub keys_of: Vec<&'a Entity>,
    /// An entity whose erasure could not find the value.
    pub owner: Option<&'a Name>,
}

impl EventsDefinition {
    pub fn lookup_fields(&self) -> impl Iterator<Item = (FeatureId, &EventField, &FieldLookup)> {
        let fields = self.fields.iter().enumerate();
        fields.filter_map(|(index, field)| Some((feature_id(index), field, field.lookup.as_ref()?)))
    }
}

impl Stream {
    pub fn has_lookup_fields(&self) -> bool {
        self.events.lookup_fields().next().is_some()
    }
}

impl Registry {
    pub fn find_looked_up(
        &self,
        project: ProjectId,
        lookup: &FieldLookup,
    ) -> Option<(&Arc<View>, FeatureId)> {
        let view = self.view(project, lookup.view.name.as_str(), lookup.view.version)?;
        Some((view, view.feature(&lookup.feature)?.0))
    }

    /// The aggregate `last` hands on a value of one event, which may be about somebody else.
    pub(crate) fn find_copied_data<'a>(
        &'a self,
        view: &View,
        feature: FeatureId,
    ) -> Option<CopiedData<'a>> {
        let Some(Computation::Window(computation)) =
            &view.features[usize::from(feature.0)].computation
        else {
            return None;
        };
        if computation.function != AggregateFunction::Last {
            return None;
        }
        let stream = self.views.get(&view.stream_id()?)?.stream.as_ref()?;
        let events = &stream.events;
        let (copied, _) = events.find_field(computation.of.as_deref()?).ok()?;
        let inputs = events.with_inputs([copied].into(), &events.expressions());
        let own_keys = BTreeSet::from_iter(view.find_key_fields(self.entities.get(&view.entity)?)?);
        let is_foreign = |fields: &[FeatureId]| !fields.iter().all(|id| own_keys.contains(id));
        let mut data = CopiedData::default();
        for entity in self.entities.values().filter(|entity| entity.project == view.project) {
            for fields in stream.list_key_fields(entity) {
                if is_foreign(&fields) && fields == [copied] {
                    data.keys_of.push(entity);
                } else if is_foreign(&fields) && fields.iter().any(|id| inputs.contains(id)) {
                    data.owner = Some(&entity.name);
                }
            }
            for field in inputs.iter().map(|id| &events.fields[usize::from(id.0)]) {
                let key_fields = events.find_renamed_key_fields(entity, &field.keys);
                if field.erase_with.as_ref() == Some(&entity.name)
                    && key_fields.is_some_and(|fields| is_foreign(&fields))
                {
                    data.owner = Some(&entity.name);
                }
            }
        }
        Some(data)
    }
}
