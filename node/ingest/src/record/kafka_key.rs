//! What the Kafka key of a record says about the row of a view. A tombstone has nothing else.

use crate::record::{
    field_value::FieldValue,
    invalid,
    mapping::{CompiledMapping, MappedKey, RecordPath},
};
use proto::{key::EntityKey, reason::RequestError, types::ScalarType};

impl CompiledMapping {
    /// Whether all join keys are taken from the record's key.
    pub fn is_keyed_by_record_key(&self) -> bool {
        self.keys.iter().all(|key| key.path.is_in_key)
    }

    /// Whether a Kafka key has each join key under the name of the key or of its field.
    pub fn names_join_keys(&self, key: &FieldValue<'_>) -> bool {
        let is_named =
            |mapped: &MappedKey| mapped.path.find_in(key).or(key.field(&mapped.name)).is_some();
        matches!(key, FieldValue::Record(_)) && self.keys.iter().all(is_named)
    }

    /// Whether the join keys are this one integer.
    pub fn is_key_of_number(&self, key: &EntityKey, number: i64) -> bool {
        let mut expected = EntityKey::new();
        matches!(&self.keys[..], [only] if only.ty == ScalarType::Int64)
            && expected.push_number(number).is_ok()
            && expected == *key
    }

    /// Finds the join keys in a Kafka key. A scalar one is the join key, if the entity has exactly one.
    pub fn find_join_keys(&self, key: &FieldValue<'_>) -> Result<EntityKey, RequestError> {
        self.build_key(|mapped| match key {
            FieldValue::Record(_) => mapped
                .path
                .find_in(key)
                .or_else(|| key.field(&mapped.name))
                .or_else(|| find_in_key(&mapped.path, key)),
            key => (self.keys.len() == 1).then_some(key),
        })
    }

    /// Like [`Self::find_join_keys`], but refuses a key that has more. Several Kafka keys then share a row,
    /// which may have the values of another one.
    pub fn read_key_of_tombstone(&self, key: &FieldValue<'_>) -> Result<EntityKey, RequestError> {
        let join_keys = self.find_join_keys(key)?;
        let mut used = Vec::new();
        let mut others = Vec::new();
        self.split_fields(key, &mut used, &mut others);
        // Avro has a field under each of its aliases too.
        match others.into_iter().find(|(_, value)| !used.contains(value)) {
            None => Ok(join_keys),
            Some((name, _)) => Err(invalid(format!(
                "the Kafka key has the field {name} besides the join keys, so a tombstone does not say that their row is deleted; \
                 give the field one value in from.where, or set from.tombstones: ignore"
            ))),
        }
    }

    /// Sorts the fields of a Kafka key: those that are join keys or have one value in `where`, and the others.
    fn split_fields<'v, 'a>(
        &self,
        key: &'v FieldValue<'a>,
        used: &mut Vec<&'v FieldValue<'a>>,
        others: &mut Vec<(&'v str, &'v FieldValue<'a>)>,
    ) {
        let FieldValue::Record(fields) = key else {
            return;
        };
        for (name, value) in fields {
            let ends_with_name = |path: &RecordPath| {
                path.text == *name || path.names.last().is_some_and(|last| last == name)
            };
            let is_used =
                self.keys.iter().any(|key| key.name == *name || ends_with_name(&key.path))
                    || self
                        .filters
                        .iter()
                        .any(|filter| filter.values.len() == 1 && ends_with_name(&filter.path));
            match value {
                _ if is_used => used.push(value),
                FieldValue::Null => {}
                FieldValue::Record(_) => self.split_fields(value, used, others),
                _ => others.push((name, value)),
            }
        }
    }

    /// Whether a Kafka key shows that the view does not take its records.
    pub fn is_key_filtered(&self, key: &FieldValue<'_>) -> bool {
        self.filters.iter().any(|filter| {
            let is_in_key = filter.path.is_in_key
                || matches!(key, FieldValue::Record(_)) && !filter.path.names.is_empty();
            is_in_key && find_in_key(&filter.path, key).is_some_and(|field| !filter.matches(field))
        })
    }
}

/// Finds a field of the value in the key, where it may stand without its parents.
fn find_in_key<'v, 'a>(path: &RecordPath, key: &'v FieldValue<'a>) -> Option<&'v FieldValue<'a>> {
    path.find_in(key).or_else(|| key.field(path.names.last()?))
}
