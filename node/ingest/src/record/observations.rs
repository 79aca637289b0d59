//! What the records of a topic have shown so far, which no single record says: whether the Kafka key is
//! the view's join key, and which fields their schemas have lost.

use crate::record::{
    deleted_keys::DeletedKeys,
    mapping::{CompiledMapping, MappedFeature, RecordFields, RecordPath},
};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};

/// Whether the Kafka key of a topic's records is the join key of a view. Only then does a tombstone name
/// a row. Later variants override earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyCheck {
    /// No record with a key and a value was read.
    Unknown,
    /// It was the join key in all records.
    Same,
    /// It was something else in at least one.
    Different,
}

/// The observations of one view. All readers of the source on a node share them.
#[derive(Debug)]
pub struct TopicObservations {
    key_check: AtomicU8,
    pub has_change_events: AtomicBool,
    /// Whether the last update may have left a row behind, because the keys differ.
    pub has_update_without_previous_row: AtomicBool,
    pub deleted_keys: DeletedKeys,
    /// For each feature, whether a schema had its field.
    is_seen: Vec<AtomicBool>,
    /// For each feature, whether the last schema lacked its field.
    is_missing: Vec<AtomicBool>,
    /// Whether the last schema had all fields, so that a record with all features shows nothing new.
    has_all_fields: AtomicBool,
}

impl TopicObservations {
    pub fn new(mapping: &CompiledMapping) -> Self {
        let features = mapping.features.iter();
        Self {
            key_check: AtomicU8::default(),
            has_change_events: AtomicBool::default(),
            has_update_without_previous_row: AtomicBool::default(),
            deleted_keys: DeletedKeys::default(),
            is_seen: features.clone().map(|_| AtomicBool::default()).collect(),
            is_missing: features.map(|_| AtomicBool::default()).collect(),
            has_all_fields: AtomicBool::default(),
        }
    }

    pub fn key_check(&self) -> KeyCheck {
        let all = [KeyCheck::Unknown, KeyCheck::Same, KeyCheck::Different];
        all[usize::from(self.key_check.load(Relaxed))]
    }

    pub fn record_key_check(&self, check: KeyCheck) {
        // Readers on several threads share the value, so it is written only if it changes.
        if check > self.key_check() {
            self.key_check.fetch_max(check as u8, Relaxed);
        }
    }

    /// Records which fields a record has whose schema lists all of them. It sets `cell_count` features.
    pub fn record_fields(
        &self,
        mapping: &CompiledMapping,
        fields: RecordFields<'_, '_>,
        cell_count: usize,
    ) {
        if cell_count == mapping.features.len() && self.has_all_fields.load(Relaxed) {
            return;
        }
        let mut has_all_fields = true;
        for (index, feature) in mapping.features.iter().enumerate() {
            // The rest of a path may name an entry of a map, which only some records have.
            let is_found = |path: &RecordPath| {
                let first_name = path.names.first();
                path.is_in_key || first_name.is_none_or(|name| fields.value.field(name).is_some())
            };
            let has_field = feature.paths().any(is_found);
            if has_field {
                self.is_seen[index].store(true, Relaxed);
            }
            self.is_missing[index].store(!has_field, Relaxed);
            has_all_fields &= has_field;
        }
        self.has_all_fields.store(has_all_fields, Relaxed);
    }

    pub fn seen_features(&self) -> Vec<u64> {
        let to_word = |flags: &[AtomicBool]| {
            flags.iter().rfold(0, |word, flag| word << 1 | u64::from(flag.load(Relaxed)))
        };
        self.is_seen.chunks(64).map(to_word).collect()
    }

    pub fn record_seen_features(&self, words: &[u64]) {
        for (flags, word) in self.is_seen.chunks(64).zip(words) {
            for (bit, flag) in flags.iter().enumerate() {
                flag.fetch_or(word >> bit & 1 == 1, Relaxed);
            }
        }
    }

    /// The features in use whose fields the last schema lacked, although the mapping names them or an
    /// earlier schema had them.
    pub fn lost_features<'m>(
        &self,
        mapping: &'m CompiledMapping,
    ) -> impl Iterator<Item = &'m MappedFeature> {
        let is_lost = |(index, feature): &(usize, &MappedFeature)| {
            let is_expected = feature.is_explicitly_mapped || self.is_seen[*index].load(Relaxed);
            self.is_missing[*index].load(Relaxed) && is_expected && !feature.is_deprecated
        };
        mapping.features.iter().enumerate().filter(is_lost).map(|(_, feature)| feature)
    }
}
