//! Decides which row a tombstone or a deleted row of a table removes from a view, and when.

use super::{DescribedRow, OTHER_KEY_PROBLEM, RecordDecoder};
use crate::record::{
    IngestOutcome, KeyCheck, SkipReason, SourceRecord,
    contents::RecordError,
    debezium,
    field_value::FieldValue,
    invalid,
    mapping::{RecordFields, read_timestamp},
};
use proto::{
    key::EntityKey,
    reason::RequestError,
    source::{RecordFormat, TombstoneHandling},
    time::EventTime,
};

const FILLED_KEY_ERROR: &str = "the join key of the deleted row is not in the Kafka key, so it may be only the default of \
     its column; set REPLICA IDENTITY FULL on the table, and update any row, which shows that it is set";

impl RecordDecoder {
    pub(super) fn apply_tombstone(
        &self,
        record: &SourceRecord<'_>,
        now: EventTime,
    ) -> Result<IngestOutcome, RecordError> {
        // Debezium sends a change event for the deletion first, which has the whole row.
        if self.reader.format == RecordFormat::Debezium || self.has_change_events() {
            return Err(SkipReason::AfterDeletion.into());
        }
        // No Kafka key stands for the one row of a view without an entity.
        if self.tombstones == TombstoneHandling::Ignore || self.mapping.keys.is_empty() {
            return Err(SkipReason::Tombstone.into());
        }
        let key = self.reader.read_key(record)?;
        if self.mapping.is_key_filtered(&key) {
            return Err(SkipReason::Filtered.into());
        }
        let check = self.key_check();
        if check == KeyCheck::Different {
            return Err(invalid(OTHER_KEY_PROBLEM).into());
        }
        let is_join_key = check == KeyCheck::Same
            || self.mapping.is_keyed_by_record_key()
            || self.mapping.names_join_keys(&key);
        if !is_join_key {
            let message = "no record with a value has confirmed yet that the Kafka key is the join key, so \
                 the tombstone deletes nothing; if the two are the same, take the join key from \
                 $key in from.keys";
            return Err(RecordError::Unrelated(invalid(message)));
        }
        Ok(IngestOutcome::Delete {
            key: self.mapping.read_key_of_tombstone(&key)?,
            event_time: read_timestamp(record.timestamp_ms, now)?,
        })
    }

    /// Applies a record that has the row which it deletes.
    pub(super) fn apply_deletion(
        &self,
        record: &SourceRecord<'_>,
        fields: RecordFields<'_, '_>,
        described: &DescribedRow<'_, '_>,
        now: EventTime,
    ) -> Result<IngestOutcome, RecordError> {
        let key = self.mapping.read_key(fields)?;
        let is_zero = |path| fields.find(path).is_some_and(debezium::is_zero);
        let has_zero = self.mapping.keys.iter().any(|key| is_zero(&key.path));
        let may_be_filled = has_zero || described.may_lack_columns();
        let needs_kafka_key = may_be_filled || self.tombstones == TombstoneHandling::Delete;
        let kafka_key = match self.reader.read_key(record) {
            Err(error @ RecordError::SchemaNeeded(_)) if needs_kafka_key => return Err(error),
            kafka_key => kafka_key.ok(),
        };
        let kafka_key = kafka_key.as_ref();
        if kafka_key.is_some_and(|key| self.mapping.is_key_filtered(key)) {
            return Err(SkipReason::Filtered.into());
        }
        let is_in_kafka_key = kafka_key.is_some_and(|kafka_key| {
            self.mapping.find_join_keys(kafka_key).is_ok_and(|found| found == key)
        });
        let is_only_row = self.key_check() != KeyCheck::Different
            && kafka_key.is_some_and(|kafka_key| {
                self.mapping.read_key_of_tombstone(kafka_key).is_ok_and(|found| found == key)
            });
        if let Some(record_key) = record.key
            && may_be_filled
            && !is_in_kafka_key
            && !(is_only_row && self.key_check() == KeyCheck::Same)
        {
            let deleted_keys = &self.observations.deleted_keys;
            let is_real_key = match deleted_keys.was_written(record_key, key.as_bytes()) {
                Some(true) => true,
                Some(false) => {
                    deleted_keys.record_default(key.as_bytes());
                    false
                }
                None => {
                    !has_zero
                        && !self.has_default_key(record, fields)
                        && self.differs_from_default(&key)
                        && !self.has_only_keys(described.row, kafka_key)
                }
            };
            if !is_real_key {
                return Err(invalid(FILLED_KEY_ERROR).into());
            }
        }
        // The fields of `where` may be filled in too. So they count only if other rows can have the join key.
        if !is_only_row && self.is_deleted_row_filtered(fields) {
            return Err(SkipReason::Filtered.into());
        }
        let event_time = self.read_deletion_time(record, fields, described.event, now)?;
        Ok(IngestOutcome::Delete { key, event_time })
    }

    /// Whether a join key has the default that the record's schema gives its column. Earlier records
    /// cannot vouch for such a key, because the table may have stopped logging whole rows since.
    fn has_default_key(&self, record: &SourceRecord<'_>, fields: RecordFields<'_, '_>) -> bool {
        self.mapping.keys.iter().filter(|key| !key.path.is_in_key).any(|key| {
            let column = key.path.names.last().zip(fields.find(&key.path));
            column.is_some_and(|(name, value)| self.reader.is_default(record, name, value))
        })
    }

    /// Whether a deleted row has other columns than its keys, and all of them are blank. A table that has
    /// logged whole rows until then shows in this way that it has stopped.
    fn has_only_keys(&self, row: &FieldValue<'_>, kafka_key: Option<&FieldValue<'_>>) -> bool {
        let FieldValue::Record(columns) = row else {
            return false;
        };
        let is_key = |name: &str, value: &FieldValue<'_>| {
            kafka_key.is_some_and(|key| key == value || key.field(name).is_some())
                || self.mapping.keys.iter().any(|key| key.path.text == name)
        };
        let mut others = columns
            .iter()
            .filter(|(name, value)| !name.starts_with("__") && !is_key(name, value))
            .peekable();
        others.peek().is_some() && others.all(|(_, value)| debezium::is_blank(value))
    }

    fn differs_from_default(&self, deleted_key: &EntityKey) -> bool {
        // Keys of several columns can differ in one that the primary key has, although another is filled in.
        match self.mapping.keys.len() {
            1 => self.observations.deleted_keys.differs_from_default(deleted_key.as_bytes()),
            _ => self.has_whole_rows(),
        }
    }

    /// Whether a field of a deleted row contradicts `from.where`. Null and zero may stand for any value.
    fn is_deleted_row_filtered(&self, fields: RecordFields<'_, '_>) -> bool {
        self.mapping.filters.iter().any(|filter| {
            let field = fields.find(&filter.path).filter(|field| **field != FieldValue::Null);
            field.is_some_and(|field| !debezium::is_zero(field) && !filter.matches(field))
        })
    }

    /// Finds the event time of a deletion. The deleted row has that of its last update, or none. The
    /// deletion came later: when the database committed it, or when the record was sent.
    pub(super) fn read_deletion_time(
        &self,
        record: &SourceRecord<'_>,
        fields: RecordFields<'_, '_>,
        event: Option<&FieldValue<'_>>,
        now: EventTime,
    ) -> Result<Option<EventTime>, RequestError> {
        let timestamp = record.timestamp_ms;
        if self.mapping.event_time.is_none() {
            return read_timestamp(timestamp, now);
        }
        let row_time = self.mapping.read_event_time(fields, event, timestamp, now);
        let commit_time = event.and_then(debezium::read_commit_time);
        match row_time.ok().flatten().max(commit_time) {
            None => read_timestamp(timestamp, now),
            event_time => Ok(event_time),
        }
    }
}
