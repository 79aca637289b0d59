//! Applies the erasures that may not have reached all files of a stream yet.

use super::Fields;
use crate::{
    error::Result,
    spec::ErasureRuleSpec,
    table::{Table, fill_key},
};
use proto::{key::EntityKey, name::EVENT_TIME, types::ScalarType};
use std::collections::HashMap;

/// What the notices of one entity do to events.
#[derive(Debug)]
pub(super) struct ErasureRule {
    key_fields: Vec<(usize, ScalarType)>,
    pub blanked_fields: Vec<usize>,
    /// Whether the view's own key includes the rule's, and an expression can give it even without inputs.
    pub has_computed_view_key: bool,
    /// The time through which each key is erased.
    erased: HashMap<EntityKey, i64>,
}

impl ErasureRule {
    /// Returns `None` if there is no notice of the entity.
    pub fn new(
        spec: &ErasureRuleSpec,
        fields: &Fields,
        view_key: &[usize],
        notices: Table<'_>,
    ) -> Result<Option<Self>> {
        let find = |name: &String| fields.find(name).map(|index| (index, fields.type_of(index)));
        let key_fields = spec.key_fields.iter().map(find).collect::<Result<Vec<_>>>()?;
        let open = |name: &String| notices.scalars(name, fields.type_of(fields.find(name)?));
        let columns = spec.key_fields.iter().map(open).collect::<Result<Vec<_>>>()?;
        let entities = notices.scalars("_erased_entity", ScalarType::String)?;
        let mut erased = HashMap::new();
        let mut key = EntityKey::new();
        for (row, time) in notices.times(EVENT_TIME)?.iter().enumerate() {
            let values =
                key_fields.iter().zip(&columns).map(|((_, ty), column)| (*ty, column.value(row)));
            if entities.value(row) == Some(spec.entity.as_bytes()) && fill_key(&mut key, values) {
                let through = erased.entry(key.clone()).or_insert(*time);
                *through = *time.max(through);
            }
        }
        if erased.is_empty() {
            return Ok(None);
        }
        let blanked_fields =
            spec.blanked_fields.iter().filter_map(|name| fields.position(name)).collect();
        let has_computed_view_key = key_fields.iter().all(|(field, _)| view_key.contains(field))
            && key_fields.iter().any(|(field, _)| fields.is_computed(*field));
        Ok(Some(Self { key_fields, blanked_fields, has_computed_view_key, erased }))
    }

    /// Whether the rule removes whole events, as in a view without join keys.
    pub const fn removes_events(&self) -> bool {
        self.key_fields.is_empty()
    }

    /// An erasure covers each event that was dated or accepted before it.
    pub fn covers(&self, fields: &[Option<&[u8]>], event_time: i64, known: i64) -> bool {
        let mut key = EntityKey::new();
        fill_key(&mut key, self.key_fields.iter().map(|(field, ty)| (*ty, fields[*field])))
            && self.erased.get(&key).is_some_and(|through| event_time.min(known) <= *through)
    }
}
